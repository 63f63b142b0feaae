"""Promotion, demotion and failure of managers, without errors for clients."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from scripts.cluster import Cluster, Node, until
from swarmpy.model.states import NodeRole
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC
from tests.support.managers import (
    manager_statuses,
    member_id,
    other_managers,
    wait_for_manager_removal,
    wait_for_manager_status,
    wait_for_managers,
    wait_for_tasks,
)

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]

SLEEP = ("sleep", "9999")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster() -> AsyncIterator[Cluster]:
    """Three managers and a worker, node4; each test leaves as many, all well."""
    async with Cluster(managers=3, workers=1, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        yield cluster


async def test_every_manager_lists_all_managers(cluster: Cluster) -> None:
    leader = await cluster.leader()
    expected = {node.name: "Leader" if node is leader else "Reachable" for node in cluster.managers}
    for node in cluster.managers:
        assert await manager_statuses(node) == expected | {"node4": ""}


async def test_leader_kill_causes_no_client_errors(cluster: Cluster) -> None:
    await cluster.manager.cli("service", "create", "--name", "web", "--replicas", "4", "--detach", "--process", *SLEEP)
    before = await wait_for_tasks(cluster, "web", 4)
    leader = await cluster.leader()
    one, other = other_managers(cluster, leader)
    leader.kill("manager")
    outputs = await asyncio.gather(
        one.cli("service", "create", "--name", "late", "--process", *SLEEP),
        other.cli("service", "create", "--name", "later", "--detach", "--process", *SLEEP),
        one.cli("service", "scale", "--detach", "web=5"),
        other.cli("node", "ls"),
        cluster.workers[0].cli("info"),
    )
    assert [output.err for output in outputs] == [""] * 5
    rows = await wait_for_managers(cluster, *cluster.managers)
    assert (manager := rows[leader.name].manager) is not None
    assert not manager.leader
    after = await wait_for_tasks(cluster, "web", 5)
    assert before.items() <= after.items()  # the tasks of before have not noticed
    await one.cli("service", "rm", "web", "late", "later")


async def test_a_demoted_follower_is_a_worker_and_can_be_promoted_again(cluster: Cluster) -> None:
    leader = await cluster.leader()
    follower, other = other_managers(cluster, leader)
    before = (await wait_for_managers(cluster, *cluster.managers))[follower.name]
    said = await other.cli("node", "demote", follower.name)
    assert said.out == f"Node {follower.name} demoted in the swarm.\n"
    assert "the swarm has two managers" in said.err
    await wait_for_manager_removal(follower)
    await wait_for_managers(cluster, leader, other)
    refused = await follower.cli("node", "ls", check=False)
    assert refused.status == 1
    assert refused.err.startswith("Error: This node is not a swarm manager: run this on a manager (")
    said = await other.cli("node", "promote", follower.name)
    assert said.out == f"Node {follower.name} promoted to a manager in the swarm.\n"
    after = (await wait_for_managers(cluster, leader, other, follower))[follower.name]
    assert after.id == before.id
    assert member_id(after) > member_id(before)
    assert (await manager_statuses(follower))[follower.name] == "Reachable"


async def test_demoted_leader_transfers_leadership(cluster: Cluster) -> None:
    leader = await cluster.leader()
    said = await leader.cli("node", "demote", "self")
    assert said.out == "Node self demoted in the swarm.\n"
    await wait_for_managers(cluster, *other_managers(cluster, leader))
    await wait_for_manager_removal(leader)
    await cluster.manager.cli("node", "promote", leader.name)
    await wait_for_managers(cluster, *cluster.managers, leader)


async def test_promoted_worker_is_a_manager_until_it_leaves(cluster: Cluster) -> None:
    worker = next(node for node in cluster.nodes if node not in cluster.managers)
    managers = tuple(cluster.managers)
    await cluster.manager.cli("node", "promote", worker.name)
    await wait_for_managers(cluster, *managers, worker)
    await worker.cli("config", "create", "site", str(worker.log_path))
    assert (await managers[1].cli("config", "inspect", "site", "--format", "{{.Spec.Name}}")).out == "site\n"
    said = await worker.cli("swarm", "leave", check=False)
    assert (said.status, said.err) == (
        1,
        "Error: this node is a manager: demote it first with `swarmpy node demote self`, "
        "or use `swarmpy swarm leave --force`\n",
    )
    assert (await worker.cli("swarm", "leave", "--force")).out == "Node left the swarm.\n"
    await wait_for_manager_removal(worker)
    await wait_for_managers(cluster, *managers)
    await managers[0].cli("node", "rm", "--force", worker.name)
    await cluster.join([worker], NodeRole.WORKER)
    await managers[1].cli("config", "rm", "site")


async def test_the_tasks_of_a_removed_node_stop(cluster: Cluster) -> None:
    worker = cluster.workers[0]
    there = ("--constraint", f"node.hostname=={worker.name}", "--process", *SLEEP)
    without_tasks = len(worker.processes())
    await cluster.manager.cli("service", "create", "--name", "there", *there)
    assert len(worker.processes()) == without_tasks + 1
    await cluster.manager.cli("node", "rm", "--force", worker.name)
    await until(lambda: len(worker.processes()) == without_tasks, deadline_s=60.0)
    assert "this node was removed from the cluster" in (await worker.cli("info")).out
    await cluster.manager.cli("service", "rm", "there")
    await worker.cli("swarm", "leave", "--force")
    await cluster.join([worker], NodeRole.WORKER)


async def test_nodes_disconnect_from_a_frozen_leader(cluster: Cluster) -> None:
    """Its kernel keeps their connections open; gRPC by itself would wait for more than a minute."""
    leader = await cluster.leader()
    other = other_managers(cluster, leader)[0]
    there = ("--name", "beside", "--constraint", "node.hostname==node4", "--process", *SLEEP)
    leader.freeze("manager")
    try:
        await wait_for_manager_status(other, leader.name, "Unreachable")
        assert "converged" in (await other.cli("service", "create", *there, timeout_s=45.0)).out
    finally:
        leader.thaw()
    await other.cli("service", "rm", "beside")
    await wait_for_managers(cluster, *cluster.managers)


async def test_manager_needed_for_quorum_is_kept(cluster: Cluster) -> None:
    leader = await cluster.leader()
    one, other = other_managers(cluster, leader)
    other.freeze("manager")
    await wait_for_manager_status(one, other.name, "Unreachable")
    for words, node in (
        (("node", "demote", one.name), one),
        (("swarm", "leave", "--force"), one),
        (("node", "demote", leader.name), leader),
    ):
        said = await one.cli(*words, check=False)
        assert (said.status, said.err) == (
            1,
            f"Error: without {node.name}, 1 of 2 managers would be reachable, and a quorum needs 2: "
            "bring another manager back first\n",
        )
    other.thaw()
    await wait_for_managers(cluster, *cluster.managers)


async def test_manager_demoted_and_promoted_while_down_rejoins(cluster: Cluster) -> None:
    leader = await cluster.leader()
    away, other = other_managers(cluster, leader)
    before = (await wait_for_managers(cluster, *cluster.managers))[away.name]
    away.freeze()
    await other.cli("node", "demote", away.name)
    await wait_for_manager_status(other, away.name, "")
    await other.cli("node", "promote", away.name)
    away.thaw()
    after = (await wait_for_managers(cluster, *cluster.managers))[away.name]
    assert member_id(after) > member_id(before)
    assert (await manager_statuses(away))[away.name] == "Reachable"


async def test_manager_that_lost_its_disk_rejoins_as_a_new_member(cluster: Cluster) -> None:
    leader = await cluster.leader()
    lost = other_managers(cluster, leader)[0]
    before = (await wait_for_managers(cluster, *cluster.managers))[lost.name]
    await lost.close()
    lost.terminate()
    await asyncio.to_thread(lost.wait_stopped)
    shutil.rmtree(lost.state_dir / "manager")
    lost.start()
    await lost.ready()

    rows = await wait_for_managers(cluster, *cluster.managers, but={lost.name: member_id(before)})
    assert rows[lost.name].id == before.id
    assert member_id(rows[lost.name]) > max(member_id(row) for row in rows.values() if row.name != lost.name)
    assert (await manager_statuses(lost))[lost.name] == "Reachable"


async def test_cluster_survives_restart_of_all_managers(cluster: Cluster) -> None:
    await cluster.manager.cli("service", "create", "--name", "web", "--replicas", "4", "--detach", "--process", *SLEEP)
    before, tasks = await wait_for_managers(cluster, *cluster.managers), await wait_for_tasks(cluster, "web", 4)
    term_before = await _term(await cluster.leader())
    for node in cluster.managers:
        node.kill("manager")
    assert (await wait_for_managers(cluster, *cluster.managers)).keys() == before.keys()
    assert await _term(await cluster.leader()) > term_before
    assert await wait_for_tasks(cluster, "web", 4) == tasks
    await asyncio.gather(*(node.restart() for node in cluster.managers))
    assert (await wait_for_managers(cluster, *cluster.managers)).keys() == before.keys()
    await wait_for_tasks(cluster, "web", 4)
    await cluster.manager.cli("service", "rm", "web")


async def _term(node: Node) -> int:
    status = await node.cli("swarm", "status")
    return next(int(line.split()[1]) for line in status.out.splitlines() if line.startswith("Term:"))
