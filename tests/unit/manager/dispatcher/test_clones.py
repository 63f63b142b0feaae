"""Tests of the verdict on two machines with one identity, over real gRPC streams."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from scripts.cluster import until
from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.alerts.clones import clone_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.dispatcher.clones import HANDOVER_S, MAX_PROBE_WAIT_S, LeaderMachine
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.model import features
from swarmpy.model.cluster.clones import MAX_CLONES, keep_machine, machine_ref, with_clone
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import CloneState, ManagerStatus, Node, NodeClone
from swarmpy.reasons import Reason
from tests.support.dispatcher_harness import DispatcherHarness, ScriptedWorker, run_dispatcher
from tests.support.store import put

CLONED = Node("n1", addr="10.0.0.1", boot_id="a", clones=(NodeClone("b", "10.0.0.2"),))


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncIterator[DispatcherHarness]:
    async with run_dispatcher(tmp_path) as harness:
        await put(harness.store, CLUSTERS, Cluster(id="c", feature_level=features.LEVEL))
        yield harness


async def connect(harness: DispatcherHarness, boot_id: str, **hello: str) -> ScriptedWorker:
    worker = ScriptedWorker(harness.session())
    await worker.hello(boot_id=boot_id, welcome=False, answers_probes=True, **hello)
    return worker


async def reply(worker: ScriptedWorker) -> None:
    await worker.send(probe_reply=pb.ProbeReply(id=(await worker.next("probe")).id))


def refused(harness: DispatcherHarness) -> list[str]:
    return [clone.id for clone in harness.node().clones]


async def test_clone_is_recorded_and_stays_refused_without_its_original(harness: DispatcherHarness) -> None:
    async with harness.worker(boot_id="a") as original:
        clone = await connect(harness, "b")
        await reply(original)
        await reply(clone)
        assert (await clone.next("refusal")).clone_id == "b"
        assert (await clone.wait_for_end()).reason is Reason.NODE_CLONED
        await original.sync(1)
    await harness.clock.advance(60.0)
    rebooted = await connect(harness, "c", clone_id="b")
    assert (await rebooted.next("refusal")).clone_id == "b"
    assert (refused(harness), harness.node().boot_id) == (["b"], "a")


async def test_late_message_from_before_a_reboot_makes_no_clone(harness: DispatcherHarness) -> None:
    async with harness.worker(boot_id="a") as dead:
        rebooted = await connect(harness, "b")
        await dead.next("probe")
        await dead.sync(1)
        await harness.clock.advance(MAX_PROBE_WAIT_S)
        await rebooted.next("welcome")
    assert (refused(harness), harness.node().former_boot_ids) == ([], ("a",))


async def test_late_hello_from_before_a_reboot_displaces_nothing(harness: DispatcherHarness) -> None:
    async with harness.worker(boot_id="a"):
        pass
    await until(lambda: not harness.dispatcher.connected_nodes())
    async with harness.worker(boot_id="b") as current:
        dead = await connect(harness, "a")
        await dead.next("probe")
        await dead.call.done_writing()
        assert "did not reply" in (await dead.wait_for_end()).message
        await current.sync(1)
    assert refused(harness) == []


async def test_returning_original_displaces_its_clone(harness: DispatcherHarness) -> None:
    async with harness.worker(boot_id="a"):
        pass
    await until(lambda: not harness.dispatcher.connected_nodes())
    async with harness.worker(boot_id="b") as clone:
        original = await connect(harness, "a")
        await reply(original)
        await original.next("welcome")
        await clone.wait_for_end()
    assert (await (await connect(harness, "b")).next("refusal")).clone_id == "b"
    assert (refused(harness), harness.node().boot_id) == (["b"], "a")
    assert len(list(clone_issues(Observations(harness.store.view(), 0.0)))) == 1


async def test_refusal_that_the_managers_have_forgotten_is_recorded_again(harness: DispatcherHarness) -> None:
    await (await connect(harness, "c", clone_id="b")).next("refusal")
    assert refused(harness) == ["b"]


async def test_kept_clone_waits_until_the_original_has_stopped(harness: DispatcherHarness) -> None:
    await put(
        harness.store, NODES, keep_machine(replace(CLONED, version=harness.node().version), "b", harness.clock.now())
    )
    assert (
        "once the other one has stopped" in (await (await connect(harness, "c", clone_id="b")).wait_for_end()).message
    )
    await (await connect(harness, "a")).next("refusal")
    await harness.clock.advance(HANDOVER_S)
    await (await connect(harness, "c", clone_id="b")).next("welcome")


@pytest.mark.parametrize(
    ("node", "ref", "code"),
    [
        (replace(CLONED, clones=()), "10.0.0.1", Code.FAILED_PRECONDITION),
        (CLONED, "10.0.0.3", Code.NOT_FOUND),
        (replace(CLONED, addr="10.0.0.2"), "10.0.0.2", Code.INVALID_ARGUMENT),
        (replace(CLONED, manager=ManagerStatus()), "10.0.0.2", Code.FAILED_PRECONDITION),
    ],
)
def test_impossible_choice_is_refused(node: Node, ref: str, code: Code) -> None:
    with pytest.raises(SwarmError) as raised:
        keep_machine(node, ref, 0.0)
    assert raised.value.code is code


def test_machines_with_one_address_are_named_by_id() -> None:
    assert machine_ref(CLONED, "b", "10.0.0.2") == "10.0.0.2"
    assert machine_ref(replace(CLONED, addr="10.0.0.2"), "b", "10.0.0.2") == "b"


def test_list_of_clones_is_bounded() -> None:
    full = replace(CLONED, clones=tuple(NodeClone(str(number)) for number in range(MAX_CLONES)))
    assert with_clone(full, NodeClone("new")) == full
    clones = with_clone(keep_machine(full, "a", 0.0), NodeClone("new")).clones
    assert (len(clones), clones[-1].state) == (MAX_CLONES, CloneState.UNDECIDED)


async def test_return_to_an_earlier_boot_makes_no_clone_of_a_machine_that_stays_silent(
    harness: DispatcherHarness,
) -> None:
    """A snapshot with the machine's memory is restored after a reboot."""
    for boot_id in "ab":
        async with harness.worker(boot_id=boot_id):
            pass
        await until(lambda: not harness.dispatcher.connected_nodes())
    restored = await connect(harness, "a")
    await reply(restored)
    await restored.next("welcome")
    assert list(clone_issues(Observations(harness.store.view(), 0.0))) == []
    assert machine_ref(harness.node(), "a", harness.node().addr) == harness.node().addr


async def test_clone_of_the_leader_is_refused_even_if_it_connects_before_the_original(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path, leader=LeaderMachine("n1", "a")) as harness:
        await put(harness.store, CLUSTERS, Cluster(id="c", feature_level=features.LEVEL))
        clone = await connect(harness, "b")
        await reply(clone)
        assert (await clone.next("refusal")).clone_id == "b"
        await (await connect(harness, "a")).next("welcome")
        assert (refused(harness), harness.node().boot_id) == (["b"], "a")
