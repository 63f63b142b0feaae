"""Reboots on the simulated cluster of `production/`: a real manager, simulated nodes and virtual time."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.reboots.plan import ORDER_TIMEOUT_S
from swarmpy.manager.store.tables import CLUSTERS, NODES, UPGRADES
from swarmpy.manager.upgrades import requests
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.cluster.node import Capability, Node
from swarmpy.model.cluster.reboot import REBOOT_STUCK_S, RebootStep
from swarmpy.model.cluster.upgrade import UPGRADE_ID, Upgrade, UpgradeArchive
from swarmpy.model.features import LAST_RELEASE
from swarmpy.model.spec.service_spec import Placement, ServiceMode
from swarmpy.model.states import Availability, ModeKind, NodeState
from swarmpy.model.workload.rollout_status import RolloutStage
from tests.sim.production import model as shop
from tests.sim.production.cluster import MANAGER, NODE_NAMES
from tests.sim.production.model import ADMIN, DATABASE, DEPLOYER, OPERATOR, QUORUM, WEB
from tests.sim.production.shop import Shop, scenario


@scenario
async def test_all_nodes_reboot_once_while_services_keep_their_data_and_quorum(world: Shop) -> None:
    await world.create(shop.initial_spec(WEB), "agent", mode=ServiceMode(kind=ModeKind.GLOBAL))
    homes = world.nodes_of(DATABASE), world.nodes_of(QUORUM)
    await world.reboot(*NODE_NAMES)

    def is_available() -> bool:
        away = [worker for worker in world.cluster.workers.values() if not worker.is_reachable]
        counts = [len(world.nodes_of(name)) for name in (WEB, QUORUM, "agent")]
        return len(away) <= 1 and counts[0] >= 2 and counts[1] >= 2 and counts[2] >= 3

    await world.finish(is_available)
    assert world.rebooted() == dict.fromkeys(NODE_NAMES, 1)
    assert (world.nodes_of(DATABASE), world.nodes_of(QUORUM)) == homes
    assert world.nodes_of("agent") == sorted(NODE_NAMES)
    assert await world.conditions() == set()


@pytest.mark.parametrize("step", [RebootStep.QUEUED, RebootStep.REBOOTING, RebootStep.RECOVERING])
@scenario
async def test_a_new_leader_continues_without_a_second_reboot(world: Shop, step: RebootStep) -> None:
    (home,) = world.nodes_of(DATABASE)
    await world.reboot(home)
    await world.until(lambda: world.step(home) is step)
    await world.cluster.elect_leader()
    await world.reboot(home)  # the user's laptop is back, too
    await world.finish()
    assert (world.rebooted(), world.nodes_of(DATABASE)) == ({home: 1}, [home])


@scenario
async def test_the_impact_names_what_cannot_move(world: Shop) -> None:
    (home,) = world.nodes_of(DATABASE)
    spec = shop.initial_spec(WEB)
    pinned = replace(spec.task, placement=Placement(constraints=(f"node.id=={home}",)))
    await world.create(spec, "pinned", task=pinned)
    impact = await world.impact(home)
    assert f"pinned will be down while node {home} reboots, because no other node can take it" in impact
    assert f"{DATABASE} will be down while node {home} reboots, because its data (shop_data) is there" in impact
    assert not any(WEB in line for line in impact)
    await world.reboot(home)
    await world.finish()
    assert world.nodes_of("pinned") == [home, home]


@scenario
async def test_a_node_that_never_returns_holds_the_queue_until_it_is_removed(world: Shop) -> None:
    first, second = "w1", "w2"
    await world.cluster.call(ADMIN, "RemoveService", ref=QUORUM)
    world.cluster.workers[first].boot_time_s = float("inf")
    await world.reboot(first)
    await world.until(lambda: world.cluster.node(first).state is NodeState.DOWN)
    await world.reboot(second)
    assert Condition.NODE_DOWN not in await world.conditions()
    await world.cluster.wait(REBOOT_STUCK_S)
    assert {Condition.NODE_DOWN, Condition.REBOOT_STUCK} <= await world.conditions()
    assert world.step(second) is RebootStep.QUEUED
    world.model.excused.add("shop_data")
    await world.cluster.call(ADMIN, "RemoveNode", ref=first)
    await world.finish()
    assert world.rebooted() == {first: 1, second: 1}


@scenario
async def test_after_a_cancel_the_database_still_waits_for_its_node(world: Shop) -> None:
    (home,) = world.nodes_of(DATABASE)
    world.cluster.workers[home].boot_time_s = 100.0
    await world.reboot(home)
    await world.until(lambda: not world.cluster.workers[home].is_reachable)
    await world.reboot(next(name for name in NODE_NAMES if name != home))
    await world.cancel()
    await world.finish()
    await world.until(lambda: world.nodes_of(DATABASE))
    assert (world.rebooted(), world.nodes_of(DATABASE)) == ({home: 1}, [home])


@scenario
async def test_after_a_cancel_a_renamed_database_still_waits_for_its_node(world: Shop) -> None:
    (home,), spec = world.nodes_of(DATABASE), world.cluster.service(DATABASE).spec
    world.cluster.workers[home].boot_time_s = 100.0
    await world.reboot(home)
    await world.until(lambda: not world.cluster.workers[home].is_reachable)
    await world.cluster.call(ADMIN, "RemoveService", ref=DATABASE)
    await world.create(spec, "shop_postgres")
    await world.cancel()
    await world.until(lambda: world.nodes_of("shop_postgres"))
    assert world.nodes_of("shop_postgres") == [home]


@scenario
async def test_a_replica_that_cannot_start_elsewhere_keeps_serving_and_a_cancel_changes_nothing(world: Shop) -> None:
    node = world.nodes_of(WEB)[0]
    for name, worker in world.cluster.workers.items():
        worker.fails_new_tasks = name != node
    before = {process.id for name in (WEB, DATABASE, QUORUM) for process in world.cluster.serving(name)}
    await world.reboot(node)
    await world.cluster.wait(120)
    assert (world.step(node), world.message(node)) == ("draining", f"waits for {WEB} to be ready on other nodes")
    await world.cancel()
    await world.cluster.wait(5)
    assert {process.id for name in (WEB, DATABASE, QUORUM) for process in world.cluster.serving(name)} == before
    assert (world.step(node), world.rebooted()) == (None, {})


@pytest.mark.parametrize("is_ignored", [False, True], ids=["refused", "ignored"])
@scenario
async def test_a_node_that_does_not_reboot_gets_its_tasks_back_and_pauses_the_rest(
    world: Shop, is_ignored: bool
) -> None:
    (home,) = world.nodes_of(DATABASE)
    other, worker = next(name for name in NODE_NAMES if name != home), world.cluster.workers[home]
    worker.ignores_reboots, worker.reboot_refusal = is_ignored, "" if is_ignored else "inhibited"
    await world.reboot(home)
    await world.until(lambda: world.step(home) is not RebootStep.QUEUED)
    await world.reboot(other)
    await world.cluster.wait(10 + is_ignored * ORDER_TIMEOUT_S)
    assert (world.step(home), world.step(other), world.nodes_of(DATABASE)) == ("failed", "queued", [home])
    assert ("did not reboot" if is_ignored else "inhibited") in world.message(home)
    assert await world.conditions() == {Condition.REBOOT_STUCK}
    worker.ignores_reboots, worker.reboot_refusal = False, ""
    await world.reboot(home)
    await world.finish()
    assert world.rebooted() == {home: 1, other: 1}


@scenario
async def test_no_member_stops_while_another_is_missing_unless_forced(world: Shop) -> None:
    lost, node, _ = sorted(world.nodes_of(QUORUM), key=lambda name: name in world.nodes_of(DATABASE))
    world.cluster.workers[lost].disconnect(loses_power=False)
    await world.until(lambda: world.cluster.node(lost).state is NodeState.DOWN)
    await world.reboot(node)
    await world.cluster.wait(60)
    assert world.step(node) is RebootStep.WAITING
    assert f"waits for {QUORUM}." in world.message(node)
    hidden = (await world.cluster.call(OPERATOR, "GetNode", ref=node)).node.reboot
    assert (hidden.step, hidden.message) == ("waiting", "")
    assert not world.model.violations
    await world.reboot(node, force=True)
    await world.finish()
    assert world.rebooted() == {node: 1}
    world.model.violations.clear()


@scenario
async def test_a_node_with_two_members_is_refused(world: Shop) -> None:
    spec = shop.initial_spec(QUORUM)
    mounts = (replace(spec.task.container.mounts[0], source="wide{{.Task.Slot}}"),)
    task = replace(spec.task, container=replace(spec.task.container, mounts=mounts))
    await world.create(spec, "wide", task=task, mode=ServiceMode(replicas=5))
    (node,) = {name for name in NODE_NAMES if world.nodes_of("wide").count(name) > 1}
    with pytest.raises(SwarmError, match=r"has the members wide.\d, wide.\d.*--force"):
        await world.reboot(*NODE_NAMES)
    assert not any(map(world.step, NODE_NAMES))
    await world.reboot(node, force=True)
    await world.finish()
    assert world.nodes_of("wide").count(node) == 2


@pytest.mark.parametrize("availability", [Availability.PAUSE, Availability.DRAIN])
@scenario
async def test_the_users_availability_is_kept_and_does_not_undo_the_drain(world: Shop, availability) -> None:
    for name in (DATABASE, QUORUM):
        await world.cluster.call(ADMIN, "RemoveService", ref=name)
    node = world.nodes_of(WEB)[0]
    await world.set_availability(node, availability)
    await world.reboot(node)
    await world.until(lambda: world.cluster.node(node).is_cordoned)
    await world.set_availability(node, Availability.ACTIVE)
    await world.until(world.rebooted, lambda: len(world.nodes_of(WEB)) >= 2)
    await world.set_availability(node, availability)
    await world.finish()
    assert world.cluster.node(node).spec.availability is availability


@scenario
async def test_a_paused_node_with_data_is_refused(world: Shop) -> None:
    (home,) = world.nodes_of(DATABASE)
    await world.set_availability(home, Availability.PAUSE)
    with pytest.raises(SwarmError, match="could not return to its data"):
        await world.reboot(home)


@scenario
async def test_a_canary_survives_the_reboot_of_its_node(world: Shop) -> None:
    await world.start_canary()
    await world.reboot(*NODE_NAMES)
    await world.finish()
    assert world.cluster.service(WEB).release.stage is RolloutStage.AWAITING_PROMOTION
    assert sorted(process.image for process in world.cluster.serving(WEB)) == [shop.image(0)] * 2 + [shop.image(1)]


@scenario
async def test_a_node_that_is_down_at_its_turn_is_skipped(world: Shop) -> None:
    await world.cluster.call(ADMIN, "RemoveService", ref=QUORUM)
    world.model.excused.add("shop_data")
    await world.reboot("w1", "w2", "w3")
    world.cluster.workers["w2"].disconnect(loses_power=False)
    await world.finish()
    assert world.rebooted() == {"w1": 1, "w3": 1}


@scenario
async def test_managers_go_last_and_only_while_all_are_reachable(world: Shop) -> None:
    await world.make_managers(MANAGER, "w1", "w2")
    await world.reboot(*NODE_NAMES)
    await world.until(world.rebooted)
    world.cluster.raft.silent.add(3)
    await world.cluster.wait(60)
    assert (world.rebooted(), world.message("w3")) == ({"w3": 1}, "waits for manager w2 to be reachable")
    world.cluster.raft.silent.clear()
    await world.until(lambda: world.cluster.raft.handed_over)
    await world.cluster.wait(10)
    assert world.rebooted().keys() == {"w1", "w2", "w3"}  # the fake group never changes its leader
    assert world.step(MANAGER) is RebootStep.DRAINING


@scenario
async def test_one_autolocked_manager_needs_the_key_and_is_warned_about(world: Shop) -> None:
    await world.make_managers(MANAGER)
    spec = replace(world.cluster.store.view().get(CLUSTERS, "c").spec, autolock=True)
    await world.change(CLUSTERS, "c", spec=spec, unlock_key="key")
    assert [line[:16] for line in (await world.impact(MANAGER))[:2]] == ["with one manager", "each manager wil"]
    with pytest.raises(SwarmError, match="will need the unlock key"):
        await world.reboot(MANAGER, unlock_key="wrong")
    await world.reboot(MANAGER, unlock_key="key")
    await world.until(lambda: "swarmpy swarm unlock" in world.message(MANAGER))
    await world.finish()
    assert (world.rebooted(), world.cluster.raft.handed_over) == ({MANAGER: 1}, 0)


@scenario
async def test_refusals_queue_nothing(world: Shop) -> None:
    for caller in (DEPLOYER, OPERATOR):
        with pytest.raises(SwarmError) as refused:
            await world.cluster.call(caller, "RebootNodes", refs=["w1"])
        assert refused.value.code is Code.PERMISSION_DENIED
    node: Node = world.cluster.node("w2")
    for version, cause in (("0.7.0", "it runs release 0.7.0"), (LAST_RELEASE, "managed = false")):
        description = replace(node.description, capabilities=(Capability.CONTAINER,), engine_version=version)
        await world.change(NODES, "w2", description=description)
        with pytest.raises(SwarmError, match=f"node w2 cannot be rebooted: .*{cause}"):
            await world.reboot("w1", "w2")
    assert not any(map(world.step, NODE_NAMES))


@scenario
async def test_reboots_and_upgrades_exclude_each_other(world: Shop) -> None:
    await world.reboot("w1")
    with pytest.raises(SwarmError, match=r"the reboot of node w1 has not ended .*node reboot --cancel"):
        requests.start(world.cluster.store.view(), [UpgradeArchive("9.0.0", "x86_64", "0" * 64)], "", 0.0)
    await world.cancel()
    await world.cluster.store.update(lambda tx: tx.create(UPGRADES, Upgrade(UPGRADE_ID, release_version="9.0.0")))
    with pytest.raises(SwarmError, match=r"the upgrade to 9\.0\.0 has not ended"):
        await world.reboot("w2")
