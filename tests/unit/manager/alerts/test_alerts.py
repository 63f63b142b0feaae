"""Tests of receivers and the alert loop, over a real store and a fake HTTP client."""

from __future__ import annotations

import asyncio
import itertools
import json
import os

import pytest
from msgspec.structs import replace

from swarmpy.api.v1 import alerts_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.guarded_store import GuardedStore
from swarmpy.manager.alerts.delivery import AlertDelivery
from swarmpy.manager.alerts.failed_loops import AuxiliaryLoop
from swarmpy.manager.alerts.loop import AlertLoop
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.alerts.transport import DeliveryError
from swarmpy.manager.api.alerts import AlertsServicer
from swarmpy.manager.leadership.control_loops import RECOVERY_S, AuxiliaryLoops
from swarmpy.manager.store.tables import ALERTS, CLUSTERS, NODES, SERVICES, TASKS
from swarmpy.model import features
from swarmpy.model.alerts.receivers import MAX_QUEUED_MESSAGES, MAX_RECEIVERS
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Node, NodeSpec
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import NodeState, TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from tests.support.clock import FakeClock, settle
from tests.support.cluster import run_control_loops
from tests.support.store import FakeProposer, put, running_store
from tests.unit.manager.alerts.test_issues import disk_report

URL = "http://127.0.0.1/secret-token"
UP = Node(id="n1", spec=NodeSpec(name="node1"), state=NodeState.READY, boot_id="boot")
DOWN = replace(UP, state=NodeState.DOWN, message="missed heartbeats")


class Rig:
    """A leader's alert loop and API. It is also the loop's sender: `failures` and `hanging` control the outcome."""

    def __init__(self, store, log):
        self.store, self.log, self.clock = store, log, FakeClock()
        self.attempts, self.failures, self.hanging, self.disks, self.has_quorum = [], [], set(), {}, True
        self.loops, self.endpoints = {}, {}
        self.delivery = AlertDelivery(store, self.clock, self, self._read_barrier, self.loops)
        self.loop = AlertLoop(store, self.clock, os.urandom, self._observe, self.loops)
        self.api = AlertsServicer(GuardedStore(store, (), ()), self.clock, os.urandom, self, self.delivery.last_outcome)

    def _observe(self):
        reports = {node_id: disk_report(ratio) for node_id, ratio in self.disks.items()}
        errors = self.delivery.errors()
        return Observations(
            self.store.view(), self.clock.now(), reports, loop_failures=self.loops, delivery_errors=errors
        )

    async def send(self, endpoint, message):
        url = endpoint.url
        self.endpoints[url] = endpoint
        self.attempts.append((self.clock.monotonic(), url, message and json.loads(message.body)))
        if url in self.hanging:
            await asyncio.Event().wait()
        if self.failures:
            raise self.failures.pop(0)
        return "HTTP status 200"

    async def _read_barrier(self):
        if not self.has_quorum:
            raise SwarmError(Code.UNAVAILABLE, "no leader")

    def sent(self, field="status", url=URL):
        return [body[field] for _, to, body in self.attempts if to == url]

    async def add(self, url=URL, kind="json", name="", **options):
        request = pb.AddReceiverRequest(request_id=os.urandom(8).hex(), url=url, kind=kind, name=name, **options)
        return (await self.api.AddReceiver(request, None)).name

    async def status(self):
        return (await self.api.ListReceivers(pb.ListReceiversRequest(), None)).receivers[0]

    async def set_node(self, node, *, for_s):
        await put(self.store, NODES, node)
        await self.clock.advance(for_s)

    def leading(self):
        loops = {AuxiliaryLoop.ALERTS: lambda: self.loop, AuxiliaryLoop.ALERT_DELIVERY: lambda: self.delivery}
        return run_control_loops(AuxiliaryLoops(loops, self.loops, "n1", self.clock))


@pytest.fixture
async def rig():
    log = FakeProposer()
    async with running_store(log) as store:
        await put(store, CLUSTERS, Cluster(id="c", feature_level=features.LEVEL))
        yield Rig(store, log)


async def test_one_message_at_the_start_and_one_at_the_end_across_leaders(rig):
    async with rig.leading():
        await rig.add()
        await rig.set_node(DOWN, for_s=20)
    async with rig.leading():
        await rig.clock.advance(20)
        await rig.set_node(UP, for_s=3)
    async with rig.leading():
        await rig.clock.advance(20)
    alert_id = rig.sent("alert_id")[0]
    assert rig.sent("id") == [f"{alert_id}-firing", f"{alert_id}-resolved"]
    assert rig.sent("summary") == ["node node1 is down"] * 2
    assert not rig.store.view().all(ALERTS)


async def test_a_message_in_flight_is_repeated_by_the_next_leader_with_the_same_body(rig):
    await rig.add()
    rig.hanging.add(URL)
    async with rig.leading():
        await rig.set_node(DOWN, for_s=4)
    rig.hanging.clear()
    async with rig.leading():
        await rig.clock.advance(20)
    first, second = (body for _, _, body in rig.attempts)
    assert first == second


async def test_a_failed_test_shows_until_a_message_is_delivered(rig):
    async with rig.leading():
        name = await rig.add()
        rig.failures.append(DeliveryError("HTTP status 404"))
        with pytest.raises(SwarmError, match="HTTP status 404"):
            await rig.api.TestReceiver(pb.TestReceiverRequest(ref=name), None)
        assert (await rig.status()).last_error == "its test failed: HTTP status 404"
        await rig.set_node(DOWN, for_s=20)
        assert (await rig.status()).last_error == ""


async def test_a_short_recovery_does_not_end_an_alert(rig):
    await rig.add()
    async with rig.leading():
        for node in (DOWN, UP, DOWN, UP, DOWN):
            await rig.set_node(node, for_s=4)
    assert rig.sent() == ["firing"]


async def test_missing_replicas_alert_after_two_minutes(rig):
    await rig.add()
    await put(rig.store, SERVICES, Service(id="s", spec=ServiceSpec(name="web")))
    pending = Task(id="t", service_id="s", spec_version=1, slot=1, state=TaskState.PENDING, pending_reason="no node")
    await put(rig.store, TASKS, pending)
    async with rig.leading():
        await rig.clock.advance(119)
        assert rig.sent() == []
        await rig.clock.advance(2)
    assert rig.sent("summary") == ["service web has 0 of 1 replicas ready"]


async def test_replacing_a_task_that_never_gets_ready_does_not_postpone_the_alert(rig):
    await rig.add()
    await put(rig.store, SERVICES, Service(id="s", spec=ServiceSpec(name="web")))
    unready = Task(id="t", service_id="s", spec_version=1, slot=1, node_id="n1", state=TaskState.RUNNING, restarts=1)
    async with rig.leading():
        for _ in range(2):  # a health check with the default settings fails after 90 s
            await put(rig.store, TASKS, replace(unready, created_at=rig.clock.now()))
            await rig.clock.advance(90)
    assert rig.sent("summary") == ["service web has 0 of 1 replicas ready"]


async def test_a_disk_alert_ends_only_when_usage_is_known_to_be_low(rig):
    await rig.add()
    async with rig.leading():
        for rig.disks in ({"n1": 0.9}, {}, {"n1": 0.84}, {"n1": 0.9}):
            await rig.set_node(UP, for_s=10)
        assert rig.sent() == ["firing"]
        rig.disks = {"n1": 0.5}
        await rig.clock.advance(10)
    assert rig.sent() == ["firing", "resolved"]


async def test_failures_are_retried_with_backoff_and_messages_stay_in_order(rig):
    await rig.add()
    rig.failures = [DeliveryError("HTTP status 503")] * 8
    async with rig.leading():
        for node in (DOWN, UP, DOWN):
            await rig.set_node(node, for_s=10)
        status = await rig.status()
        assert (status.firing, status.queued, status.last_error) == (1, 3, "HTTP status 503")
        await rig.clock.advance(160)
        assert ((await rig.status()).queued, (await rig.status()).last_error) == (0, "")
    times = [at for at, _, _ in rig.attempts]
    assert [later - at for at, later in itertools.pairwise(times[:9])] == [1, 2, 4, 8, 16, 32, 60, 60]
    assert rig.sent()[8:] == ["firing", "resolved", "firing"]


async def test_slack_gets_a_message_a_second_and_the_pause_that_it_asks_for(rig):
    await rig.add(kind="slack")
    rig.failures = [DeliveryError("HTTP status 429", retry_after_s=delay_s) for delay_s in (30, 1e9)]
    await put(rig.store, NODES, *(replace(DOWN, id=f"n{n}") for n in range(3)))
    async with rig.leading():
        await rig.clock.advance(400)
    assert [later[0] - first[0] for first, later in itertools.pairwise(rig.attempts)] == [30, 300, 1, 1]


async def test_quoted_text_mentions_no_one_in_a_chat(rig):
    await rig.add(kind="slack")
    async with rig.leading():
        await rig.set_node(replace(DOWN, message="@channel a@everyone _@anna web@sha256"), for_s=10)
    assert "@|channel a@|everyone _@|anna web@sha256" in rig.sent("text")[0].replace("\N{ZERO WIDTH SPACE}", "|")


async def test_a_rejected_message_does_not_block_the_next(rig):
    await rig.add()
    rig.failures = [DeliveryError("HTTP status 400", is_permanent=True)]
    async with rig.leading():
        await rig.set_node(DOWN, for_s=10)
        assert "was dropped" in (await rig.status()).last_error
        await rig.set_node(UP, for_s=10)
    assert rig.sent() == ["firing", "resolved"]


async def test_a_failed_write_does_not_repeat_the_message(rig):
    await rig.add()
    rig.failures = [DeliveryError("HTTP status 503")]
    await put(rig.store, NODES, DOWN)
    async with rig.leading():
        rig.log.hold = True
        for _ in range(3):
            await rig.clock.advance(1)
            rig.log.fail()
        rig.log.release()
        await rig.clock.advance(10)
        assert (len(rig.attempts), (await rig.status()).queued) == (2, 0)


async def test_a_hanging_receiver_has_a_bounded_queue_and_delays_no_other(rig):
    await rig.add(f"{URL}/slow", name="a-slow")
    await rig.add()
    rig.hanging.add(f"{URL}/slow")
    await put(rig.store, NODES, *(replace(DOWN, id=f"n{n}") for n in range(MAX_QUEUED_MESSAGES + 1)))
    async with rig.leading():
        for _ in range(3):
            await settle()
            await rig.clock.advance(2)
        assert len(rig.sent()) == MAX_QUEUED_MESSAGES + 1
        assert (await rig.status()).queued == MAX_QUEUED_MESSAGES
        await rig.api.RemoveReceiver(pb.RemoveReceiverRequest(request_id="r", ref="a-slow"), None)
        await rig.clock.advance(2)
    assert len(rig.store.view().all(ALERTS)) == MAX_QUEUED_MESSAGES + 1


async def test_heartbeats_need_a_quorum_and_carry_no_alerts(rig):
    await rig.add(kind="heartbeat")
    async with rig.leading():
        await rig.set_node(DOWN, for_s=61)
        rig.has_quorum = False
        await rig.clock.advance(120)
    assert rig.attempts == [(1000, URL, None), (1060, URL, None)]


async def test_slack_messages_escape_mentions_and_links(rig):
    await rig.add(kind="slack")
    async with rig.leading():
        await rig.set_node(replace(DOWN, message="<!channel> & <http://x|*y*>"), for_s=4)
    (text,) = rig.sent("text")
    assert text.startswith("[CRITICAL] node node1 is down\nCause: &lt;!channel&gt; &amp; &lt;http://x|*y*&gt;\n")
    assert rig.sent("mrkdwn") == [False]


async def test_the_url_is_encrypted_and_survives_a_snapshot(rig):
    await rig.add()
    chunks = list(rig.store.snapshot())
    assert b"secret-token" not in b"".join([*chunks, *rig.log.log])
    async with running_store() as store:
        await store.restore(chunks)
        restored = Rig(store, None)
        await restored.api.TestReceiver(pb.TestReceiverRequest(ref="webhook"), None)
    assert restored.sent() == ["test"]


@pytest.mark.parametrize(
    "url", ["", "token", "ftp://h/token", "http:///token", "http://h:x/token", "http://h/token\n", "http://[/token"]
)
async def test_a_bad_url_is_rejected_without_being_quoted(rig, url):
    with pytest.raises(SwarmError) as caught:
        await rig.add(url)
    assert caught.value.code is Code.INVALID_ARGUMENT
    assert "token" not in caught.value.message


async def test_names_are_unique_and_the_number_of_receivers_is_limited(rig):
    assert [await rig.add(), await rig.add()] == ["webhook", "webhook-2"]
    with pytest.raises(SwarmError, match="already exists"):
        await rig.add(name="WEBHOOK")
    for _ in range(MAX_RECEIVERS - 2):
        await rig.add()
    with pytest.raises(SwarmError, match="remove one first"):
        await rig.add()


async def test_a_bug_in_finding_issues_is_listed_and_alerted_once_across_leaders(rig):
    await rig.add()
    await put(rig.store, NODES, UP)
    rig.disks = None
    async with rig.leading():
        await rig.clock.advance(100)
        (issue,) = rig.loop.list_issues()
        assert (issue.key, issue.object_id, issue.severity) == ("control_loop_failed/alerts", "n1", "critical")
        assert issue.cause.startswith("it failed 8 times, most recently with AttributeError; while it is down")
        assert rig.sent("summary") == ["node node1 has a failing control loop: alerts"]
    rig.disks = {}
    async with rig.leading():
        await rig.clock.advance(RECOVERY_S - 10)
        assert (rig.sent(), rig.loop.list_issues()) == (["firing"], [])
        await rig.clock.advance(20)
        assert rig.sent() == ["firing", "resolved"]


async def test_listing_issues_hides_no_error_that_is_not_reported_as_an_issue(rig):
    await put(rig.store, NODES, UP)
    rig.disks = None
    with pytest.raises(AttributeError):
        rig.loop.list_issues()


async def test_heartbeats_stop_while_delivery_keeps_failing(rig):
    await rig.add(kind="heartbeat")
    rig.failures = [KeyError("a bug"), KeyError("a bug")]
    async with rig.leading():
        await rig.clock.advance(RECOVERY_S)
        assert len(rig.attempts) == 2
        assert (await rig.status()).last_error == "not sent, because the alert delivery loop keeps failing"
        assert [issue.key for issue in rig.loop.list_issues()] == ["control_loop_failed/alert_delivery"]
        await rig.clock.advance(70)
        assert len(rig.attempts) > 2
