"""The mesh on the simulated cluster of `production/`: a real manager, simulated nodes and virtual time."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.alerts.mesh import TURN_STUCK_S, mesh_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.mesh.conversion_loop import GRACE_S
from swarmpy.manager.store.tables import CLUSTERS, NETWORKS, NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Capability, Node, NodeSpec
from swarmpy.model.cluster.reboot import RebootStep
from swarmpy.model.networking.endpoints import Transport
from swarmpy.model.networking.mesh import MeshDriver, MeshImpact, MeshPhase, MeshSpec, MeshStatus
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.networking.ping import PingResult, PingStatus
from swarmpy.model.spec.service_spec import EndpointSpec, Placement, PortSpec, ServiceMode
from swarmpy.model.states import ModeKind, NodeRole, NodeState
from swarmpy.model.workload.rollout_status import RolloutStage
from swarmpy.rpc.convert import from_proto, to_proto
from tests.sim.production import model as shop
from tests.sim.production.cluster import MANAGER, NODE_NAMES
from tests.sim.production.mesh import key_of
from tests.sim.production.model import ADMIN, DATABASE, OPERATOR, QUORUM, WEB
from tests.sim.production.shop import Shop, scenario
from tests.sim.production.worker import Worker


def stored(world: Shop) -> Cluster:
    return get_cluster(world.cluster.store.view())


def all_tasks(world: Shop) -> set[str]:
    return {process.id for service in (WEB, DATABASE, QUORUM) for process in world.cluster.serving(service)}


def step_of(world: Shop, name: str) -> RebootStep | None:
    return world.cluster.node(name).maintenance_step


async def start(world: Shop, *, force: bool = False, **settings) -> None:
    await world.cluster.call(ADMIN, "ConvertToMesh", mesh=to_proto(MeshSpec(**settings)), force=force)


async def decline(world: Shop, user=ADMIN) -> None:
    await world.cluster.call(user, "UpdateCluster", decline_mesh=True)


async def finish(world: Shop, always: Callable[[], object] = lambda: True) -> None:
    await world.until(lambda: stored(world).mesh_status.phase is MeshPhase.ACTIVE, always)
    await world.cluster.wait(1)


async def convert(world: Shop, **settings) -> None:
    await start(world, **settings)
    await finish(world)


async def join(world: Shop, name: str, prepare: Callable[[Worker], object] = lambda worker: None) -> Worker:
    node = Node(id=name, spec=NodeSpec(name=name), created_at=world.cluster.clock.now())
    await world.cluster.store.update(lambda tx: tx.create(NODES, node))
    worker = world.cluster.add_worker(name)
    prepare(worker)
    await world.cluster.wait(5)
    return worker


async def remove(world: Shop, name: str) -> None:
    world.cluster.workers[name].disconnect(loses_power=True)
    await world.cluster.call(ADMIN, "RemoveNode", ref=name, force=True)
    await world.cluster.wait(1)


@scenario
async def test_conversion_replaces_every_task_while_services_keep_their_data_and_quorum(world: Shop) -> None:
    await world.create(shop.initial_spec(WEB), "agent", mode=ServiceMode(kind=ModeKind.GLOBAL))
    homes, before = (world.nodes_of(DATABASE), world.nodes_of(QUORUM)), all_tasks(world)
    impact = from_proto(await world.cluster.call(ADMIN, "GetMeshImpact"), MeshImpact)
    assert impact.spec == MeshSpec("10.253.0.0/20") and stored(world).spec.mesh is None
    assert sum(count for node in impact.nodes for count in node.tasks.values()) == len(before) + len(NODE_NAMES)
    assert f"{DATABASE} will be down while node {homes[0][0]} switches, because its data" in "".join(impact.warnings)

    await start(world)
    await finish(world, lambda: min(len(world.nodes_of(name)) for name in (WEB, QUORUM, "agent")) >= 2)

    assert all(world.cluster.node(name).is_on_mesh for name in NODE_NAMES)
    assert (world.nodes_of(DATABASE), world.nodes_of(QUORUM)) == homes
    assert all_tasks(world).isdisjoint(before) and world.nodes_of("agent") == sorted(NODE_NAMES)
    assert not any("reboot" in task.desired_reason for name in (WEB, DATABASE) for task in world.tasks_of(name))
    backends = world.cluster.backends(world.cluster.service(WEB).id)
    assert [backend.address[:9] for backend in backends] == ["10.253.0."] * 2
    device = world.cluster.workers["w1"].mesh
    assert not device.config.is_converting and not any(peer.former_address for peer in device.peers.values())
    assert await world.conditions() == set()


@scenario
async def test_no_member_stops_while_another_is_missing_unless_forced(world: Shop) -> None:
    lost = world.nodes_of(QUORUM)[-1]
    world.cluster.workers[lost].disconnect(loses_power=True)
    await world.until(lambda: world.cluster.node(lost).state is NodeState.DOWN)
    await start(world)
    await world.cluster.wait(120)
    assert len(world.nodes_of(QUORUM)) == 2 and stored(world).mesh_status.phase is MeshPhase.SWITCHING
    assert any("service proceed" in world.cluster.node(name).mesh_message for name in NODE_NAMES)

    await start(world, force=True)
    await finish(world)
    world.model.violations[:] = [one for one in world.model.violations if not one.startswith("rule 3")]  # as forced


@scenario
async def test_a_canary_that_awaits_promotion_survives_the_conversion(world: Shop) -> None:
    await world.start_canary()
    await convert(world)
    assert world.cluster.service(WEB).release.stage is RolloutStage.AWAITING_PROMOTION
    assert sorted(process.image for process in world.cluster.serving(WEB)) == [shop.image(0)] * 2 + [shop.image(1)]


@scenario
async def test_a_broken_pair_stops_the_conversion_before_any_task_is_touched(world: Shop) -> None:
    await world.make_managers(MANAGER)
    await world.change(NODES, MANAGER, manager=replace(world.cluster.node(MANAGER).manager, leader=True))
    before = all_tasks(world)
    world.cluster.broken_pairs = [
        PingResult(one, one, PingStatus.UNREACHABLE, other, other, cause="no answer", fix="open the port")
        for one, other in (("w1", "w2"), ("w2", "w1"))
    ]
    await start(world)
    await world.cluster.wait(GRACE_S / 2)
    assert stored(world).mesh_status.problems == ()
    await world.cluster.wait(GRACE_S)
    assert stored(world).mesh_status.problems == ("no answer: open the port",)
    assert all_tasks(world) == before
    assert await world.conditions() == {Condition.MESH_CONVERSION_STUCK}

    await start(world, address_range="10.99.0.0/24", port=5000)
    await world.cluster.wait(5)
    assert stored(world).mesh_status.problems == ()
    world.cluster.broken_pairs = []
    await finish(world)
    assert all(world.cluster.node(name).data_addr.startswith("10.99.0.") for name in NODE_NAMES)


@scenario
async def test_a_repeated_request_does_not_get_the_result_of_an_earlier_test(world: Shop) -> None:
    broken = PingResult("w1", "w1", PingStatus.UNREACHABLE, "w2", "w2", cause="no answer", fix="open the port")
    world.cluster.broken_pairs, world.cluster.pair_test_s = [broken], 10.0
    await start(world)
    await world.cluster.wait(GRACE_S / 2 + 5)
    world.cluster.broken_pairs = [replace(broken, cause="still no answer")]
    await world.cluster.wait(GRACE_S / 2)  # the first problem is stored, and another test is under way
    assert stored(world).mesh_status.problems == ("no answer: open the port",)

    world.cluster.broken_pairs = []
    await start(world)
    await finish(world, lambda: not stored(world).mesh_status.problems)


@scenario
async def test_requests_that_cannot_succeed_are_refused_and_change_nothing(world: Shop) -> None:
    await world.cluster.call(ADMIN, "CreateNetwork", spec=to_proto(NetworkSpec(name="lan", subnet="10.253.1.0/24")))
    with pytest.raises(SwarmError, match=r"overlaps the subnet 10\.253\.1\.0/24 of network lan"):
        await start(world, address_range="10.253.0.0/16")
    with pytest.raises(SwarmError, match="would hide public addresses"):
        await start(world, address_range="8.8.0.0/16")
    vpn = EndpointSpec(ports=(PortSpec(target=51820, published=51820, transport=Transport.UDP),))
    await world.create(shop.initial_spec(WEB), "vpn", endpoint=vpn)
    with pytest.raises(SwarmError, match="service vpn publishes port 51820/udp"):
        await start(world, port=51820)
    with pytest.raises(SwarmError) as refused:
        await world.cluster.call(OPERATOR, "ConvertToMesh")
    assert refused.value.code is Code.PERMISSION_DENIED
    with pytest.raises(SwarmError, match="cannot change the mesh"):
        spec = to_proto(replace(stored(world).spec, mesh=MeshSpec()))
        await world.cluster.call(ADMIN, "UpdateCluster", version=stored(world).version, spec=spec)
    world.cluster.workers["w1"].downgrade()
    await world.cluster.wait(2)
    with pytest.raises(SwarmError, match=r"node w1 cannot join the mesh: .* is too old for this swarm"):
        await start(world)
    await remove(world, "w1")
    assert stored(world).spec.mesh is None

    await start(world)
    assert stored(world).spec.mesh == MeshSpec("172.16.240.0/20")


@scenario
async def test_a_mesh_in_use_cannot_be_changed_turned_off_or_overlapped(world: Shop) -> None:
    await start(world, address_range="10.0.0.0/23")
    await world.until(lambda: stored(world).mesh_status.phase is MeshPhase.SWITCHING)
    with pytest.raises(SwarmError, match="cannot be changed any more"):
        await start(world, port=5000)
    spec = to_proto(replace(stored(world).spec, mesh=None))
    await world.cluster.call(ADMIN, "UpdateCluster", version=stored(world).version, spec=spec)
    assert stored(world).spec.mesh == MeshSpec("10.0.0.0/23")
    with pytest.raises(SwarmError, match="operation cancel conversion"):
        await decline(world)

    on_mesh_port = EndpointSpec(ports=(PortSpec(target=53, published=4788, transport=Transport.UDP),))
    with pytest.raises(SwarmError, match="port 4788/udp is used by the mesh"):
        await world.create(shop.initial_spec(WEB), "vpn", endpoint=on_mesh_port)
    with pytest.raises(SwarmError, match="of the mesh"):
        await world.cluster.call(ADMIN, "CreateNetwork", spec=to_proto(NetworkSpec(name="a", subnet="10.0.1.0/24")))
    await world.cluster.call(ADMIN, "CreateNetwork", spec=to_proto(NetworkSpec(name="b")))
    await world.cluster.wait(1)
    assert [network.subnet for network in world.cluster.store.view().all(NETWORKS)] == ["10.0.2.0/24"]


@scenario
async def test_conversion_survives_a_new_leader_at_every_step_a_join_and_a_removal(world: Shop) -> None:
    await start(world)
    for step in (RebootStep.REBOOTING, RebootStep.RECOVERING):
        await world.until(lambda step=step: step_of(world, "w1") is step)
        await world.cluster.elect_leader()
    await join(world, "new")
    assert world.cluster.node("new").is_on_mesh and stored(world).mesh_status.phase is MeshPhase.SWITCHING

    await world.until(lambda: world.cluster.node("w3").is_cordoned)
    world.cluster.workers["w3"].disconnect(loses_power=True)
    await world.cluster.wait(TURN_STUCK_S + 1)
    assert Condition.MESH_CONVERSION_STUCK in await world.conditions()
    world.model.data_nodes.clear()  # the admin gives up its data
    await remove(world, "w3")
    await finish(world)
    assert set(world.cluster.workers["w1"].mesh.peers) == {MANAGER, "w1", "w2", "new"}


@scenario
async def test_a_node_that_was_down_has_no_tasks_or_endpoints_until_it_is_on_the_mesh(world: Shop) -> None:
    late = await join(world, "late")
    await world.create(shop.initial_spec(WEB), "agent", mode=ServiceMode(kind=ModeKind.GLOBAL))
    late.disconnect(loses_power=False)
    await world.until(lambda: world.cluster.node("late").state is NodeState.DOWN)
    await convert(world)
    assert "late" not in {backend.node_id for backend in world.cluster.backends(world.cluster.service("agent").id)}

    late.mesh.problem, late.is_reachable = "the range overlaps a local network", True
    await world.cluster.wait(5)
    assert "late" not in world.nodes_of("agent") and not late.routes
    assert not late.endpoints.backends(world.cluster.service(WEB).id)
    assert await world.conditions() == {Condition.MESH_FAILED}

    late.mesh.problem, late.mesh.driver = "", MeshDriver.USERSPACE
    await world.until(lambda: "late" in world.nodes_of("agent"))
    assert late.routes and late.endpoints.backends(world.cluster.service(WEB).id)
    assert await world.conditions() == {Condition.MESH_IN_USERSPACE}


@scenario
async def test_older_nodes_and_cloned_keys_are_kept_off_the_mesh(world: Shop) -> None:
    await convert(world)
    old = await join(world, "old", Worker.downgrade)
    clone = await join(world, "clone", lambda worker: setattr(worker.mesh, "key", key_of("w1")))
    assert Capability.MESH not in world.cluster.node("old").description.capabilities
    assert "same WireGuard key as node w1" in clone.mesh.config.refused["clone"]
    assert set(world.cluster.workers["w2"].mesh.peers) == set(NODE_NAMES)
    assert not old.routes and not old.endpoints.backends(world.cluster.service(WEB).id)

    web = shop.initial_spec(WEB)
    pinned = replace(web.task, placement=Placement(constraints=("node.hostname==old",)))
    await world.create(web, "pinned", task=pinned)
    assert all("not on the mesh" in task.pending_reason for task in world.tasks_of("pinned"))

    clone.mesh.key, clone.mesh.underlay_mtu = key_of("clone"), 1400
    await world.until(lambda: world.cluster.node("clone").is_on_mesh)
    assert world.cluster.workers["w2"].mesh.config.mtu == 1320


@scenario
async def test_plaintext_between_nodes_is_an_issue_until_an_admin_chooses(world: Shop) -> None:
    async def issues(address: str = "192.0.2.1") -> list[ClusterIssue]:
        """Return the issues that the swarm would have if a node had this IP address. Simulated nodes have none."""
        found = []

        def look(tx: Transaction) -> None:
            node = tx.update(NODES, replace(tx.get(NODES, "w1"), data_addr=address))
            found.extend(mesh_issues(Observations(tx, world.cluster.clock.now())))
            tx.update(NODES, replace(node, data_addr="w1"))

        await world.cluster.store.update(look)
        return found

    assert await issues("127.0.0.2") == []
    (issue,) = await issues()
    assert issue.condition == Condition.MESH_MISSING
    assert f"stops those of {', '.join(sorted((DATABASE, QUORUM)))} while their node switches" in issue.fix

    with pytest.raises(SwarmError) as refused:
        await decline(world, OPERATOR)
    assert refused.value.code is Code.PERMISSION_DENIED
    before = all_tasks(world)
    await decline(world)
    await world.cluster.elect_leader()
    assert (await issues(), all_tasks(world)) == ([], before)
    await start(world)
    assert (await issues(), stored(world).mesh_status.is_declined) == ([], False)


@scenario
async def test_the_mesh_is_turned_off_only_with_one_node_and_comes_back_with_a_new_key(world: Shop) -> None:
    await convert(world)
    with pytest.raises(SwarmError, match="only while the swarm has one node, and it has 4"):
        await decline(world)
    world.model.data_nodes.clear()  # the admin gives up their data
    for name in set(NODE_NAMES) - {MANAGER}:
        await remove(world, name)
    key = world.cluster.node(MANAGER).mesh.public_key
    await decline(world)
    assert Condition.MESH_FAILED not in await world.conditions()
    await world.cluster.elect_leader()
    await world.until(lambda: world.cluster.node(MANAGER).data_addr == MANAGER)
    assert (stored(world).spec.mesh, world.cluster.node(MANAGER).mesh) == (None, None)

    await convert(world, force=True)
    assert world.cluster.node(MANAGER).is_on_mesh and world.cluster.node(MANAGER).mesh.public_key != key


@scenario
async def test_promoting_a_worker_behind_nat_gives_a_warning(world: Shop) -> None:
    await world.change(NODES, "w1", observed_addr="192.0.2.1")
    for name, is_behind_nat in (("w1", True), ("w2", False)):
        spec = to_proto(replace(world.cluster.node(name).spec, role=NodeRole.MANAGER))
        impact = await world.cluster.call(ADMIN, "GetNodeImpact", ref=name, spec=spec)
        assert ("--advertise-addr 192.0.2.1" in "".join(impact.warnings)) is is_behind_nat


@scenario
async def test_a_removed_node_loses_its_key_and_its_address_is_not_reused(world: Shop) -> None:
    await convert(world)
    address = (await join(world, "first")).mesh.data_addr
    assert world.cluster.workers["w1"].mesh.peers["first"].address == address
    await remove(world, "first")
    assert not any("first" in world.cluster.workers[name].mesh.peers for name in NODE_NAMES)
    await world.cluster.elect_leader()
    assert (await join(world, "second")).mesh.data_addr not in (address, "second")


@scenario
async def test_a_swarm_restored_from_before_its_conversion_takes_its_nodes_back(world: Shop) -> None:
    await convert(world)
    addresses, before = [world.cluster.node(name).data_addr for name in NODE_NAMES], all_tasks(world)
    await world.cluster.stop_leader()
    await world.change(CLUSTERS, "c", spec=replace(stored(world).spec, mesh=None), mesh_status=MeshStatus())
    for name in NODE_NAMES:
        await world.change(NODES, name, mesh=None)
    await world.cluster.elect_leader()
    await world.cluster.wait(2)
    assert await world.conditions() == {Condition.MESH_FAILED}

    await convert(world)
    assert [world.cluster.node(name).mesh.address for name in NODE_NAMES] == addresses and all_tasks(world) == before
