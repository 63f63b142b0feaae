"""Tests of the validation of network specs and attachments."""

from __future__ import annotations

import msgspec
import pytest

from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.node import Capability
from swarmpy.model.networking.endpoints import ENCODER, EndpointsUpdate, Neighbour
from swarmpy.model.networking.network import NetworkAddress, NetworkSpec, requested_mtu
from swarmpy.model.placement.required_capabilities import needed_capabilities
from swarmpy.model.spec.container import ContainerConfig, PortBinding
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    EndpointSpec,
    NetworkAttachment,
    PortSpec,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.states import NetworkDriver, Runtime
from swarmpy.model.validate import (
    validate_cluster_spec,
    validate_container,
    validate_local_network,
    validate_network_spec,
    validate_service,
)


def one(problems: list[tuple[str, str]]) -> tuple[str, str]:
    assert len(problems) == 1, problems
    return problems[0]


@pytest.mark.parametrize(
    "spec",
    [
        NetworkSpec(name="web"),
        NetworkSpec(name="shop_default", options={"mtu": "1400"}, internal=True, attachable=True),
        NetworkSpec(name="hidden", options={"encrypted": ""}),
        NetworkSpec(name="hidden2", options={"encrypted": "true", "mtu": "1300"}),
        NetworkSpec(name="a.b-c", subnet="10.1.0.0/16", gateway="10.1.255.254", ip_range="10.1.3.0/24"),
        NetworkSpec(name="lan", driver=NetworkDriver.MACVLAN, options={"parent": "eth0.50", "macvlan_mode": "vepa"}),
        NetworkSpec(name="nodes-know", driver=NetworkDriver.MACVLAN, config_from="lan-config"),
        NetworkSpec(name="kept", subnet="10.1.0.0/24", aux_addresses={"router": "10.1.0.9"}),
        NetworkSpec(name="small", subnet="192.168.5.248/29", options={"com.docker.network.driver.mtu": "9000"}),
    ],
    ids=lambda spec: spec.name,
)
def test_valid_network_has_no_problems(spec: NetworkSpec) -> None:
    assert validate_network_spec(spec) == []


@pytest.mark.parametrize(
    ("change", "path", "words"),
    [
        ({"name": ""}, "name", "is missing"),
        ({"name": "a/b"}, "name", "is not a network name"),
        ({"name": "Host"}, "name", "predefined on every node"),
        ({"name": "ingress"}, "name", "predefined on every node"),
        ({"subnet": "10.1.0.0"}, "subnet", "write ADDRESS/BITS"),
        ({"subnet": "10.1.0.0/255.255.255.0"}, "subnet", "write ADDRESS/BITS"),
        ({"subnet": "10.1.0.3/24"}, "subnet", "did you mean 10.1.0.0/24?"),
        ({"subnet": "fd00::/64"}, "subnet", "IPv6"),
        ({"subnet": "10.1.0.0/30"}, "subnet", "use /8 to /29"),
        ({"subnet": "0.0.0.0/0"}, "subnet", "use /8 to /29"),
        ({"subnet": "127.1.0.0/24"}, "subnet", "cannot be used"),
        ({"subnet": "224.1.0.0/24"}, "subnet", "cannot be used"),
        ({"gateway": "10.1.0.1"}, "gateway", "requires a subnet"),
        ({"ip_range": "10.1.0.0/25"}, "ip_range", "requires a subnet"),
        ({"subnet": "10.1.0.0/24", "gateway": "10.2.0.1"}, "gateway", "not a host address in 10.1.0.0/24"),
        ({"subnet": "10.1.0.0/24", "gateway": "10.1.0.255"}, "gateway", "not a host address"),
        ({"subnet": "10.1.0.0/24", "gateway": "router"}, "gateway", "not an IPv4 address"),
        ({"subnet": "10.1.0.0/24", "ip_range": "10.2.0.0/25"}, "ip_range", "not within 10.1.0.0/24"),
        ({"subnet": "10.1.0.0/24", "ip_range": "all"}, "ip_range", "write ADDRESS/BITS"),
        ({"subnet": "10.1.0.0/24", "aux_addresses": {"a": "10.2.0.9"}}, "aux_addresses['a']", "not an address in"),
        ({"driver": NetworkDriver.MACVLAN}, "options", "set one, such as parent=eth0"),
        ({"driver": NetworkDriver.MACVLAN, "options": {"parent": "a/b"}}, "options['parent']", "not an interface name"),
        (
            {"driver": NetworkDriver.MACVLAN, "options": {"parent": "eth0", "macvlan_mode": "l2"}},
            "options['macvlan_mode']",
            "use one of bridge, private",
        ),
        ({"options": {"parent": "eth0"}}, "options['parent']", "applies only to the macvlan driver"),
        ({"config_only": True}, "config_only", "create it on each node"),
        ({"options": {"mtu": "100"}}, "options['mtu']", "is not a valid MTU"),
        ({"options": {"mtu": "1400", "com.docker.network.driver.mtu": "1400"}}, "options", "the same"),
        ({"options": {"encrypted": "no"}}, "options['encrypted']", "'no' is not true: use true or no value"),
        (
            {"options": {"encrypted": ""}, "driver": NetworkDriver.BRIDGE},
            "options['encrypted']",
            "applies only to overlay networks",
        ),
        ({"options": {"colour": "red"}}, "options['colour']", "use mtu"),
        ({"labels": {" ": "x"}}, "labels", "label key"),
    ],
)
def test_invalid_network_specs_are_rejected(change: dict[str, object], path: str, words: str) -> None:
    problem = one(list(validate_network_spec(msgspec.structs.replace(NetworkSpec(name="web"), **change))))
    assert problem[0] == path
    assert words in problem[1]


def joining(*networks: NetworkAttachment, ports: tuple[PortSpec, ...] = ()) -> ServiceSpec:
    task = TaskSpec(runtime=Runtime.PROCESS, container=ContainerSpec(args=("true",)), networks=networks)
    return ServiceSpec(name="web", task=task, endpoint=EndpointSpec(ports=ports))


def test_local_network_may_have_a_long_name() -> None:
    """Such as `act-build-yml-test-` and 64 digits: runners of pipelines make one for each job."""
    spec = NetworkSpec(name="job-" + 96 * "a")
    assert [problem.path for problem in validate_network_spec(spec)] == ["name"]
    assert validate_local_network(spec) == []


def on(target: str, *aliases: str) -> NetworkAttachment:
    return NetworkAttachment(target=target, aliases=aliases)


def test_several_networks_and_aliases_are_accepted() -> None:
    assert (
        validate_service(joining(on("front", "www", "web-1", "xmpp.example.org"), on("back", "www"), on("bridge")))
        == []
    )
    assert validate_service(joining(on("host"), ports=(PortSpec(target=80),))) == []


@pytest.mark.parametrize(
    ("spec", "path", "words"),
    [
        (joining(on("")), "task.networks[0]", "has no network"),
        (joining(on("ingress")), "task.networks[0]", "cannot be joined"),
        (joining(on("a"), on("a", "x")), "task.networks[1]", "listed twice"),
        (joining(on("a"), on("host")), "task.networks[1]", "cannot be combined with other networks"),
        (joining(on("bridge", "x")), "task.networks[0].aliases", "does not support aliases"),
        (joining(on("a", "tasks")), "task.networks[0].aliases", "reserved"),
        (joining(on("a", "-x")), "task.networks[0].aliases", "is not a service name"),
        (joining(on("a", "x..y")), "task.networks[0].aliases", "is not a host name"),
        (joining(on("none"), ports=(PortSpec(target=80),)), "task.networks", "ports are unreachable"),
        (joining(on("container:db")), "task.networks[0]", "only for standalone containers"),
        (
            joining(NetworkAttachment(target="a", address="10.1.0.9")),
            "task.networks[0]",
            "only for standalone containers",
        ),
    ],
)
def test_invalid_attachments_are_rejected(spec: ServiceSpec, path: str, words: str) -> None:
    problem = one(list(validate_service(spec)))
    assert problem[0] == path
    assert words in problem[1]


@pytest.mark.parametrize(
    ("joined", "path", "words"),
    [
        (NetworkAttachment(target="a", address="10.1.0.x"), "task.networks[0].address", "is not an IPv4 address"),
        (
            NetworkAttachment(target="bridge", address="10.1.0.9"),
            "task.networks[0]",
            "does not support a static address",
        ),
        (NetworkAttachment(target="host", links=("db:store",)), "task.networks[0]", "does not support links"),
        (
            NetworkAttachment(target="a", mac_address="03:42:0a:00:00:05"),
            "task.networks[0].mac_address",
            "not a unicast MAC address",
        ),
        (NetworkAttachment(target="a", links=("db",)), "task.networks[0].links", "CONTAINER:NAME"),
        (NetworkAttachment(target="container:db"), "", "publish them on that container"),
    ],
)
def test_invalid_standalone_container_attachments_are_rejected(
    joined: NetworkAttachment, path: str, words: str
) -> None:
    task = TaskSpec(container=ContainerSpec(image="box"), networks=(joined,))
    problem = one(list(validate_container(ContainerConfig(task=task, ports=(PortBinding(target=80),)))))
    assert problem[0] == path
    assert words in problem[1]


@pytest.mark.parametrize(
    ("pools", "mask", "path", "words"),
    [
        (("10.0.0.3/8",), 24, "default_addr_pools[0]", "did you mean 10.0.0.0/8?"),
        (("10.0.0.0/8", "10.3.0.0/16"), 24, "default_addr_pools[1]", "overlaps 10.0.0.0/8"),
        (("10.0.0.0/25",), 24, "default_addr_pools[0]", "too small for a /24 subnet"),
        ((), 30, "default_addr_mask", "out of range"),
    ],
)
def test_invalid_address_pools_are_rejected(pools: tuple[str, ...], mask: int, path: str, words: str) -> None:
    problem = one(list(validate_cluster_spec(ClusterSpec(default_addr_pools=pools, default_addr_mask=mask))))
    assert problem[0] == path
    assert words in problem[1]
    assert validate_cluster_spec(ClusterSpec(default_addr_pools=("10.0.0.0/9", "10.128.0.0/9"))) == []


@pytest.mark.parametrize(
    ("runtime", "target", "needed"),
    [
        (Runtime.PROCESS, "host", False),
        (Runtime.PROCESS, "none", True),
        (Runtime.PROCESS, "bridge", True),
        (Runtime.PROCESS, "front", True),
        (Runtime.CONTAINER, "host", False),
        (Runtime.CONTAINER, "none", False),
        (Runtime.CONTAINER, "bridge", False),
        (Runtime.CONTAINER, "front", True),
    ],
)
def test_attachments_require_the_network_capability(runtime: Runtime, target: str, needed: bool) -> None:
    task = TaskSpec(runtime=runtime, networks=(on(target),))
    assert (Capability.NETWORK in needed_capabilities(task)) is needed
    assert Capability.NETWORK not in needed_capabilities(TaskSpec(runtime=runtime))


def test_an_encrypted_network_needs_a_node_that_can_encrypt() -> None:
    task = TaskSpec(runtime=Runtime.CONTAINER, networks=(on("n1"),))
    assert Capability.ENCRYPTION in needed_capabilities(
        task, {"n1": Capability.ENCRYPTION, "n2": Capability.ENCRYPTION}
    )
    assert Capability.ENCRYPTION not in needed_capabilities(task, {"n2": Capability.ENCRYPTION})


def test_dockers_mtu_option_is_recognized() -> None:
    assert requested_mtu(NetworkSpec(options={"com.docker.network.driver.mtu": "1400"})) == 1400
    assert requested_mtu(NetworkSpec()) == 0


class OlderUpdate(msgspec.Struct, kw_only=True):
    """What a data plane of the release before networks reads."""

    revision: int
    complete: bool = False
    removed_backends: tuple[str, ...] = ()


def test_older_data_plane_ignores_unknown_fields() -> None:
    beside = Neighbour(
        task_id="t",
        service_id="s",
        slot=1,
        node_id="n",
        node_addr="127.0.0.1",
        addresses=(NetworkAddress(network_id="net", address="10.0.0.2"),),
    )
    update = EndpointsUpdate(revision=7, removed_backends=("b",), neighbours=(beside,), removed_networks=("x",))
    read = msgspec.msgpack.decode(ENCODER.encode(update), type=OlderUpdate)
    assert (read.revision, read.removed_backends) == (7, ("b",))
