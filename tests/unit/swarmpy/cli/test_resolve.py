"""`swarmpy resolve`: name matching and expected DNS responses, computed from cluster state."""

from __future__ import annotations

import dnslib
import msgspec
import pytest

from swarmpy.cli.resolve.explanation import DnsClusterView, DnsLookupResponse, explain_response
from swarmpy.cli.resolve.matching import DnsQueryOrigin, expected_addresses, match_name, matches_expected
from swarmpy.cli.resolve.targets import DnsTarget, DnsTargetContainer, container_target, service_target
from swarmpy.model.cluster.node import Node, NodeSpec
from swarmpy.model.networking.network import NetworkAddress
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.service_spec import ContainerSpec, NetworkAttachment, ServiceSpec, TaskSpec
from swarmpy.model.states import NodeState, TaskState
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.model.workload.rollout_status import RolloutStatus
from swarmpy.model.workload.service import Endpoint, Service
from swarmpy.model.workload.task import Task

NODES = {
    name: Node(id=name, spec=NodeSpec(name=name), data_addr=f"10.9.0.{number}", state=NodeState.READY)
    for number, name in enumerate("ab", 1)
}
NETWORKS = {"f": "front", "b": "back"}


def member(name: str, network: str, address: str, node: str = "a", flaw: str = "") -> DnsTargetContainer:
    return DnsTargetContainer(name, frozenset({name.partition(".")[2]}), NODES[node], {network: address}, flaw)


WEB = DnsTarget(
    "service",
    "web",
    {"f": frozenset({"web", "shop"})},
    vips={"f": "10.0.1.2"},
    vip_index=300,
    members=(
        member("web.1", "f", "10.0.1.5"),
        member("web.2", "f", "10.0.1.6", "b"),
        member("web.3", "f", "10.0.1.7", "b", flaw="it is stopping"),
    ),
)
DB = DnsTarget(
    "service",
    "st_db",
    {"b": frozenset({"st_db"})},
    stack="st",
    members=(member("st_db.1", "b", "10.0.2.5", "b")._replace(hostname="db-main"),),
)
SUBJECTS = (WEB, DB)


@pytest.mark.parametrize(
    ("name", "networks", "addresses"),
    [
        ("web", "f", {"10.0.1.2"}),
        ("WEB.swarm.", "f", {"10.0.1.2"}),
        ("shop", "f", {"10.0.1.2"}),
        ("web.front", "f", {"10.0.1.2"}),
        ("tasks.web", "f", {"10.0.1.5", "10.0.1.6"}),
        ("2.shop", "f", {"10.0.1.6"}),
        ("3.web", "f", set()),
        ("web.any.2.front", "f", {"10.0.1.6"}),
        ("web", "b", None),
        ("web.back", "fb", None),
        ("db.st", "b", {"10.0.2.5"}),
        ("1.db.st.swarm", "b", {"10.0.2.5"}),
        ("web.swarm", "", {"127.*.1.44"}),
        ("tasks.web.swarm", "", {"10.9.0.1", "10.9.0.2"}),
        ("shop.swarm", "", None),
        ("db.st.swarm", "", {"10.9.0.2"}),
        ("_80._tcp.web.swarm", "", {"127.*.1.44"}),
        ("nothing", "fb", None),
        ("DB-main", "b", {"10.0.2.5"}),
        ("db-main", "f", None),
    ],
)
def test_expected_addresses_for_a_name(name: str, networks: str, addresses: set[str] | None) -> None:
    found = match_name(name, SUBJECTS, frozenset(networks), NETWORKS)
    assert (found is None) == (addresses is None)
    if found is not None:
        asker = DnsQueryOrigin("api.1", "a", frozenset(networks))
        assert set(expected_addresses(found, asker, ())[0].addresses) == addresses


@pytest.mark.parametrize(
    ("release", "name", "addresses"),
    [
        (RolloutStatus(unpromoted_versions=(2,)), "canary.web", {"10.9.0.2"}),
        (RolloutStatus(unpromoted_versions=(2,)), "tasks.web", {"10.9.0.1"}),
        (RolloutStatus(min_serving_version=2), "tasks.web", {"10.9.0.2"}),
    ],
)
def test_expected_addresses_during_a_blue_green_release(release, name, addresses) -> None:
    spec = ServiceSpec(name="web", task=TaskSpec(), release=RolloutPolicy(canary_ratio=1))
    tasks = [
        Task(node, "s", number, 1, node, state=TaskState.RUNNING, ready=True) for number, node in enumerate("ab", 1)
    ]
    found = match_name(
        name, [service_target(Service("s", spec, spec_version=2, release=release), tasks, NODES)], (), {}
    )
    assert expected_addresses(found, DnsQueryOrigin("this node", "a"), ())[0].addresses == addresses


def test_node_local_vip_is_matched_by_suffix() -> None:
    found = match_name("web", SUBJECTS, (), NETWORKS)
    assert found is not None
    vip, nodes = expected_addresses(found, DnsQueryOrigin("this node", "a"), ())
    assert matches_expected(["127.93.1.44"], vip)
    assert not matches_expected(["127.93.1.45"], vip)
    assert not matches_expected([], vip)
    assert matches_expected(["10.9.0.2", "10.9.0.1"], nodes), "where no range could be had"


def test_remote_tasks_are_unreachable_on_a_node_local_network() -> None:
    found = match_name("tasks.web", SUBJECTS, "f", NETWORKS)
    assert found is not None
    assert expected_addresses(found, DnsQueryOrigin("api.1", "a", frozenset("f")), "f")[0].addresses == {"10.0.1.5"}


def test_stale_dns_response_is_reported() -> None:
    asker = DnsQueryOrigin("api.1", "a", frozenset("f"))
    swarm = DnsClusterView(SUBJECTS, NETWORKS)
    assert (
        explain_response("tasks.web", DnsLookupResponse("NOERROR", ("10.0.1.5", "10.0.1.6")), asker, swarm).difference
        == ""
    )
    assert (
        "10.0.1.5, 10.0.1.6"
        in explain_response("tasks.web", DnsLookupResponse("NOERROR", ("10.0.1.7",)), asker, swarm).difference
    )
    assert explain_response("3.web", DnsLookupResponse("NXDOMAIN"), asker, swarm).difference == "", (
        "nobody ready has it"
    )


def test_own_name_of_a_task_that_is_not_ready_is_expected_to_resolve() -> None:
    container = ContainerSpec(hostname="m-{{.Task.Slot}}")
    spec = ServiceSpec(name="m", task=TaskSpec(container=container, networks=(NetworkAttachment(target="f"),)))
    here = (NetworkAddress(network_id="f", address="10.0.1.5"),)
    task = Task(id="t1", service_id="s", spec_version=1, slot=1, node_id="a", state=TaskState.STARTING, networks=here)
    swarm = DnsClusterView([service_target(Service(id="s", spec=spec), [task], NODES)], NETWORKS)
    asker, response = DnsQueryOrigin("m.1", "a", frozenset("f")), DnsLookupResponse("NOERROR", ("10.0.1.5",))
    for name in ("m-1", "1.m"):
        explained = explain_response(name, response, asker, swarm)
        assert (explained.difference, "even though it is not ready" in explained.lines[0]) == ("", True)
    assert explain_response("tasks.m", response, asker, swarm).difference


def test_dns_targets_are_built_from_services_and_containers() -> None:
    joined = (NetworkAttachment(target="f", aliases=("Shop",)), NetworkAttachment(target="host"))
    service = Service(
        id="s",
        spec=ServiceSpec(name="web", task=TaskSpec(networks=joined)),
        endpoint=Endpoint(vip_index=1, vips=(NetworkAddress(network_id="f", address="10.0.1.2"),)),
    )
    here = (NetworkAddress(network_id="f", address="10.0.1.5"),)
    running = Task(id="t1", service_id="s", spec_version=1, slot=1, node_id="a", state=TaskState.RUNNING, networks=here)
    waiting = Task(id="t2", service_id="s", spec_version=1, slot=2, state=TaskState.PENDING, pending_reason="no node")
    ended = Task(id="t3", service_id="s", spec_version=1, slot=1, node_id="a", state=TaskState.FAILED)
    found = service_target(service, [waiting, running, ended], NODES)
    assert (found.names, found.vips) == ({"f": frozenset({"web", "shop"})}, {"f": "10.0.1.2"})
    assert [(one.name, one.flaw) for one in found.members] == [
        ("web.1", "it is not ready"),
        ("web.2", "it is pending: no node"),
    ]
    row = ContainerAttachment(id="c" * 64, node_id="a", name="store", networks=joined[:1], running=True, addresses=here)
    container = container_target(row, NODES)
    assert container.names["f"] == {"store", "shop", "c" * 12, "c" * 64}
    assert container.members[0].flaw == ""


@pytest.mark.parametrize("name", ["db", "tasks.db", "1.db", "db.back", "db-main"])
def test_a_short_name_matches_the_service_of_the_same_stack(name: str) -> None:
    subjects = [DB._replace(name=f"{one}_db", stack=one, names={"b": frozenset({"db"})}) for one in ("st", "other")]
    for stack, expected in {"st": ["st_db"], "third": ["st_db", "other_db"]}.items():
        found = match_name(name, subjects, "b", NETWORKS, stack)
        assert found is not None
        assert [subject.name for subject, _ in found.subjects] == expected


def test_hostname_of_a_missing_member_does_not_match_another_stack() -> None:
    other = DB._replace(first_hostname="db-main")
    own = other._replace(name="staging_db", stack="staging", members=())
    origin = DnsQueryOrigin("task staging_web.1", "a", frozenset("b"), stack="staging")
    swarm = DnsClusterView((other, own), NETWORKS, frozenset())
    assert match_name("db-main", (other,), "b", NETWORKS, "staging") is not None
    assert explain_response("db-main", DnsLookupResponse("NXDOMAIN"), origin, swarm).lines == (
        "The stack staging uses that hostname itself, but has no task with it now. "
        "It does not resolve to the service st_db instead.",
    )


def test_a_host_with_only_ipv6_addresses_is_named_as_the_cause(manager, cluster, monkeypatch) -> None:
    async def name_server(_self, _task_id, query):
        reply = dnslib.DNSRecord.parse(query).reply()
        if reply.q.qtype == dnslib.QTYPE.AAAA:
            reply.add_answer(*dnslib.RR.fromZone("db.test. AAAA 2001:db8::5"))
        return reply.pack(), "127.0.0.11:53"

    monkeypatch.setattr("swarmpy.client.tasks.Tasks.ask_name_server", name_server)
    manager("swarmpy service create -d --name web --process sleep 9")
    task = cluster.run_task(cluster.find(cluster.services, "web", "service"), 1)
    outcome = manager(f"swarmpy resolve db.test --from {task.id}")
    assert outcome.status == 1
    assert outcome.out.startswith("db.test: only IPv6 addresses (2001:db8::5)\nTo let web.1 connect to this host, set")

    network = manager("swarmpy network create --ipv6 outside").out.strip()
    cluster.put(msgspec.structs.replace(task, networks=(NetworkAddress(network, "10.0.1.2"),)))
    outcome = manager(f"swarmpy resolve db.test --from {task.id}")
    assert (outcome.status, outcome.out.splitlines()[1]) == (0, "web.1 connects to this host through its node's IPv6.")


@pytest.mark.parametrize(("servers", "named"), [(("192.0.2.53",), "at 192.0.2.53,"), ((), "/etc/resolv.conf")])
@pytest.mark.parametrize("code", ["SERVFAIL", "REFUSED", "NXDOMAIN"])
def test_a_failing_upstream_server_is_named(servers: tuple[str, ...], named: str, code: str) -> None:
    origin = DnsQueryOrigin("web.1", "a", frozenset("f"), is_near=False, dns_servers=servers)
    explanation = explain_response("example.org", DnsLookupResponse(code), origin, DnsClusterView(SUBJECTS, NETWORKS))
    assert (named in explanation.sentences[0]) == (code != "NXDOMAIN")
