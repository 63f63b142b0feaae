"""Tests of who gets which alert: receivers' scopes, mutes, and alerts that cover others."""

from __future__ import annotations

import os

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import alerts_pb2 as pb
from swarmpy.errors import SwarmError
from swarmpy.manager.store.tables import ALERT_MUTES, ALERT_RECEIVERS, NODES, SERVICES, TASKS, TOKENS
from swarmpy.model.access.users import Token, TokenKind
from swarmpy.model.cluster.node import NodeSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, Placement, ServiceSpec, TaskSpec
from swarmpy.model.states import Availability, TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from tests.support.store import put
from tests.unit.manager.alerts.test_alerts import DOWN, UP, URL, rig

__all__ = ["rig"]

DRAINED = replace(DOWN, spec=NodeSpec(name="node1", availability=Availability.DRAIN))
OTHER = replace(UP, id="n2", spec=NodeSpec(name="node2"))
ON_NODE = {"node_id": "n1", "state": TaskState.RUNNING, "ready": True}
PENDING = {"state": TaskState.PENDING, "pending_reason": "no suitable node"}
DAY_S = 86400


async def add_service(rig, name, constraint="node.id==n1", **task):
    template = TaskSpec(placement=Placement(constraints=(constraint,)))
    spec = ServiceSpec(name=name, labels={STACK_LABEL: name.partition("_")[0]}, task=template)
    await put(rig.store, SERVICES, Service(id=name, spec=spec))
    await put(rig.store, TASKS, Task(id=f"{name}.1", service_id=name, spec_version=1, slot=1, **task))


async def mute(rig, kind, name="", duration_s=300, **fields):
    request = pb.MuteRequest(request_id=os.urandom(8).hex(), kind=kind, name=name, duration_s=duration_s, **fields)
    return (await rig.api.Mute(request, None)).mute


async def test_a_down_node_causes_one_alert_with_the_services_that_each_receiver_may_know(rig):
    await put(rig.store, NODES, OTHER)
    await add_service(rig, "shop_db", **ON_NODE)
    await add_service(rig, "blog_db", **PENDING)
    await rig.add()
    await rig.add(f"{URL}/slack", "slack")
    await rig.add(f"{URL}/shop", stacks=["sh*"])
    await rig.add(f"{URL}/wiki", stacks=["wiki"])
    async with rig.leading():
        await rig.set_node(DOWN, for_s=130)
    async with rig.leading():
        await rig.clock.advance(130)
    assert rig.sent("services") == [["blog_db", "shop_db"]]
    assert "\nAffects: blog_db, shop_db\n" in rig.sent("text", f"{URL}/slack")[0]
    assert rig.sent("services", f"{URL}/shop") == [["shop_db"]]
    assert rig.sent(url=f"{URL}/wiki") == []


async def test_a_service_that_a_nodes_alert_did_not_name_gets_its_own(rig):
    await put(rig.store, NODES, OTHER)
    await rig.add()
    async with rig.leading():
        await rig.set_node(DRAINED, for_s=4)
        await add_service(rig, "shop_db", **PENDING)
        await add_service(rig, "shop_gpu", "node.labels.gpu==yes", **PENDING)
        await rig.clock.advance(130)
    assert rig.sent("severity") == ["warning", "critical", "critical"]
    assert rig.sent("cause")[1].endswith("the only node that can run it, node1, is down")
    assert rig.sent("fix")[1].startswith("have an admin bring back node node1 and run `swarmpy node update")
    assert "node1" not in rig.sent("cause")[2]


async def test_a_receiver_gets_only_its_severities_and_stacks(rig):
    await add_service(rig, "shop_db", "node.id==none", **PENDING)
    await rig.add(severities=["warning"])
    await rig.add(f"{URL}/critical", severities=["critical"], stacks=["shop"])
    await rig.add(f"{URL}/blog", stacks=["blog"])
    rig.disks = {"n1": 0.9}
    async with rig.leading():
        await rig.set_node(UP, for_s=130)
    assert rig.sent("condition") == ["disk_usage"]
    assert rig.sent("stack", f"{URL}/critical") == ["shop"]
    assert rig.sent(url=f"{URL}/blog") == []


@pytest.mark.parametrize(("kind", "name"), [("cluster", ""), ("node", "node1")])
async def test_what_is_still_wrong_is_sent_when_a_mute_ends_under_another_leader(rig, kind, name):
    await put(rig.store, NODES, UP)
    await add_service(rig, "shop_db", **PENDING)
    await rig.add()
    await mute(rig, kind, name)
    async with rig.leading():
        await rig.set_node(DRAINED, for_s=200)
        assert [bool(issue.muted_until) for issue in rig.loop.list_issues()] == [True, True]
    async with rig.leading():
        await rig.clock.advance(98)
        assert rig.sent() == []
        await rig.clock.advance(130)
    assert (rig.sent("services"), rig.sent("severity")) == ([["shop_db"]], ["critical"])
    assert not rig.store.view().all(ALERT_MUTES)


@pytest.mark.parametrize(("kind", "name"), [("stack", "shop"), ("service", "shop_db")])
async def test_a_mute_covers_only_its_object_and_can_be_ended_early(rig, kind, name):
    for service in ("shop_db", "blog_db"):
        await add_service(rig, service, **PENDING)
    await rig.add()
    await mute(rig, kind, name, 10)
    await mute(rig, kind, name, 3600)
    async with rig.leading():
        await rig.clock.advance(130)
        assert rig.sent("name") == ["blog_db"]
        await rig.api.Unmute(pb.UnmuteRequest(request_id="r", kind=kind, name=name), None)
        await rig.clock.advance(2)
    assert rig.sent("name") == ["blog_db", "shop_db"]


async def test_an_alert_from_before_a_mute_is_still_resolved_and_not_repeated(rig):
    await rig.add()
    async with rig.leading():
        await rig.set_node(DOWN, for_s=4)
        await mute(rig, "cluster", duration_s=60)
        await rig.clock.advance(20)
        assert rig.sent() == ["firing"]
        for node in (UP, DOWN, UP):
            await rig.set_node(node, for_s=15)
    assert rig.sent() == ["firing", "resolved"]


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"kind": "rack"}, "unknown kind"),
        ({"kind": "node", "name": "typo"}, "typo"),
        ({"kind": "stack", "name": "typo"}, "stack typo not found"),
        ({"kind": "stack"}, "name of the stack is empty"),
        ({"kind": "cluster", "duration_s": float("nan")}, "30 days"),
        ({"kind": "cluster", "duration_s": 31 * DAY_S}, "30 days"),
        ({"kind": "cluster", "comment": "a\nb"}, "one line"),
    ],
)
async def test_an_invalid_mute_is_refused(rig, fields, message):
    with pytest.raises(SwarmError, match=message):
        await mute(rig, **fields)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"headers": {"X-Key": "hunter2\r\nHost: other"}}, "printable ASCII"),
        ({"headers": {"Bearer hunter2": "x"}}, "name is not valid"),
        ({"headers": {"Content-Length": "1"}}, "set by the manager"),
        ({"headers": {"a": "1", "A": "2"}}, "given twice"),
        ({"stacks": ["a b"]}, "invalid stack pattern"),
        ({"severities": ["fatal"]}, "unknown severity"),
        ({"kind": "heartbeat", "stacks": ["shop"]}, "gets no alerts"),
        ({"ca_pem": "text"}, "plain HTTP"),
        ({"url": "https://127.0.0.1/", "ca_pem": "t\N{EURO SIGN}xt"}, "PEM format"),
    ],
)
async def test_invalid_options_of_a_receiver_are_refused(rig, options, message):
    with pytest.raises(SwarmError, match=message) as caught:
        await rig.add(**options)
    assert "hunter2" not in caught.value.message


async def test_headers_are_encrypted_and_sent(rig):
    await rig.add(headers={"Authorization": "Bearer hunter2"})
    async with rig.leading():
        await rig.set_node(DOWN, for_s=4)
    assert rig.endpoints[URL].headers == {"Authorization": "Bearer hunter2"}
    assert (await rig.status()).header_names == ["Authorization"]
    assert "hunter2" not in f"{list(rig.store.view().all(ALERT_RECEIVERS))} {await rig.status()} {rig.endpoints}"


async def test_a_token_alerts_before_it_expires_and_until_it_is_revoked(rig):
    now = rig.clock.now()
    token = Token(id="t", name="ci", digest="t", created_at=now - 90 * DAY_S, expires_at=now + 60)
    quiet = (
        replace(token, id="later", digest="later", expires_at=now + 15 * DAY_S),
        replace(token, id="new", digest="new", created_at=now, expires_at=now + 3600),
        replace(token, id="forever", digest="forever", expires_at=0.0),
        replace(token, id="session", digest="session", kind=TokenKind.SESSION),
    )
    for row in (token, *quiet):
        await put(rig.store, TOKENS, row)
    await rig.add()
    async with rig.leading():
        await rig.clock.advance(100)
        assert rig.sent("summary") == ["token ci expires soon"]
        assert [issue.summary for issue in rig.loop.list_issues()] == ["token ci has expired"]
        await rig.store.update(lambda tx: tx.delete(TOKENS, "t"))
        await rig.clock.advance(10)
    assert rig.sent() == ["firing", "resolved"]


async def test_markdown_in_a_cause_stays_text(rig):
    await rig.add(kind="slack")
    async with rig.leading():
        await rig.set_node(replace(DOWN, message="` [click](http://x)"), for_s=4)
    assert "\nCause: `' [click](http://x)`\n" in rig.sent("text")[0]


async def test_a_nodes_mute_covers_a_service_that_fits_nowhere_else_after_a_drain(rig):
    await put(rig.store, NODES, OTHER)
    evicted = {"state": TaskState.SHUTDOWN, "desired_state": TaskState.SHUTDOWN, "desired_reason": "node is drained"}
    await add_service(rig, "shop_web", "node.id!=none", node_id="n1", **evicted)
    await put(rig.store, TASKS, Task(id="next", service_id="shop_web", spec_version=1, slot=1, created_at=1, **PENDING))
    await put(rig.store, NODES, replace(UP, spec=DRAINED.spec))
    created = await mute(rig, "node", "node1")
    (issue,) = rig.loop.list_issues()
    assert issue.cause.endswith("it waits for node node1, which is set to drain")
    assert issue.muted_until == created.expires_at
