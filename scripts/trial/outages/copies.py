"""The outages in which a host is cloned, or restored from a snapshot, as in a provider's panel."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import time
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Final

from scripts.cluster import Node, until
from scripts.trial.containers import Program
from scripts.trial.deployment import TrialError
from scripts.trial.outages.figures import Figure
from scripts.trial.outages.services import DATABASE, SOLO, WEB, Service
from scripts.trial.outages.swarm import Swarm
from swarmpy.errors import SwarmError
from swarmpy.model.alerts.issues import ClusterIssue, Condition

_DEPLOYS: Final = 6
_NOTICE_S: Final = 60.0
_OBSERVE_S: Final = 12.0
"""Long enough for a node to be marked down, and for a task to start."""


async def cloned_worker(swarm: Swarm) -> AsyncIterator[Figure]:
    """Clone the database's worker, reboot the clone while the original is off, and switch to the clone."""
    hosts, original = swarm.hosts, swarm.hosts.workers[0]
    await swarm.deploy([DATABASE], on=[original])
    first_sample, start_s = swarm.sample(), time.time()
    clone = await hosts.boot_clone(original)
    issue = await _wait_for_issue(swarm, Condition.NODE_CLONED)
    yield Figure("the issue appears after", time.time() - start_s, _NOTICE_S, "s")
    yield swarm.disturbed_tasks(first_sample)

    await hosts.power_off(original, clone)
    await hosts.power_on(clone)
    await asyncio.sleep(_OBSERVE_S)
    await hosts.power_on(original)
    await until(lambda: swarm.programs(DATABASE), what="the database runs again")
    yield _tasks_on(swarm, clone)

    # A simulated host's images belong to the path of its state directory, which differs from the original's.
    await swarm.cli("image", "import", str(hosts.root / "image.tar"), on=clone, quiet=True)
    await swarm.cli(*issue.remedies[1].command)
    await until(lambda: not swarm.programs(DATABASE), what="the original has stopped its task")
    # The database has run since the copy was made, so its older data must be chosen explicitly.
    await swarm.cli(*(await _wait_for_issue(swarm, Condition.DATA_MISSING)).remedies[0].command)
    await until(lambda: [task.host for task in swarm.programs(DATABASE)] == [clone.name], what="the clone serves")
    await swarm.cli("swarm", "leave", on=original)
    yield Figure("issues that are left", len(await _issues(swarm, Condition.NODE_CLONED)), 0)


async def cloned_manager(swarm: Swarm) -> AsyncIterator[Figure]:
    """Clone the leader, keep the original, and let the clone leave."""
    hosts = swarm.hosts
    await swarm.deploy([WEB], on=hosts.nodes)
    leader, first_sample, start_s = await hosts.leader(), swarm.sample(), time.time()
    members = (await leader.client.cluster.consensus()).members
    clone = await hosts.boot_clone(leader)
    issue = await _wait_for_issue(swarm, Condition.NODE_CLONED)
    yield Figure("the issue appears after", time.time() - start_s, _NOTICE_S, "s")
    await asyncio.sleep(_OBSERVE_S)
    yield Figure("managers on the clone", int(await _runs_manager(clone)), 0)

    await swarm.cli(*issue.remedies[0].command)
    await swarm.cli("swarm", "leave", on=clone)
    await asyncio.sleep(_OBSERVE_S)
    yield swarm.disturbed_tasks(first_sample)
    yield Figure("changes of the leader", int(await hosts.leader() is not leader), 0)
    yield Figure("members that were lost", len(members) - len((await leader.client.cluster.consensus()).members), 0)
    yield Figure("issues that are left", len(await _issues(swarm, Condition.NODE_CLONED)), 0)


async def restored_manager(swarm: Swarm) -> AsyncIterator[Figure]:
    """Restore the only manager's disk to before a deploy, a volume's move and a join. Accept the older state."""
    hosts, manager, worker = swarm.hosts, swarm.hosts.manager, swarm.hosts.workers[0]
    await swarm.deploy([DATABASE], on=[manager])
    snapshot = await hosts.snapshot(manager)
    await swarm.cli(*SOLO.create_command(f"--constraint=node.hostname=={worker.name}"))
    await swarm.cli("volume", "move", DATABASE.name, f"--to={worker.name}")
    await until(lambda: [task.host for task in swarm.programs(DATABASE)] == [worker.name], what="the database moved")
    await hosts.power_on(joined := hosts.new_node())
    await hosts.join([joined])
    newer = swarm.programs(DATABASE, SOLO)

    await hosts.power_off(manager)
    hosts.disk(manager).restore(snapshot)
    with hosts.cut_links((manager, other) for other in (worker, joined)):
        await hosts.power_on(manager)
        await until(lambda: len(swarm.programs(DATABASE)) > 1, what="the manager has started its old database")
    start_s = time.time()
    issue = await _wait_for_issue(swarm, Condition.STATE_OUTDATED)
    await until(lambda: len(swarm.programs(DATABASE)) <= 1, what="the old database has stopped")
    yield Figure("the old database stops after", time.time() - start_s, _NOTICE_S, "s")
    await asyncio.sleep(_OBSERVE_S)
    yield Figure("newer tasks that were removed", len(set(newer).difference(swarm.programs(DATABASE, SOLO))), 0)
    os.kill((crashed := swarm.programs(SOLO)[0]).pid, signal.SIGKILL)
    await until(lambda: set(swarm.programs(SOLO)) - {crashed}, what="a crashed task restarts in place")
    for command in (("alert", "issues"), ("node", "ls"), ("service", "rm", DATABASE.name)):
        await swarm.cli(*command, check=False)
    await swarm.cli("info", on=joined, check=False)
    await swarm.cli("service", "logs", SOLO.name)
    await swarm.cli("exec", f"--node={worker.name}", swarm.programs(DATABASE)[0].task_id, "ls", "/srv")

    await swarm.cli(*issue.remedies[0].command)
    await swarm.cli(*(await _wait_for_issue(swarm, Condition.DATA_MISSING)).remedies[0].command)
    await until(lambda: set(swarm.programs(DATABASE)).difference(newer), what="the database runs again")
    yield Figure("databases on the old copy", sum(task.host != worker.name for task in swarm.programs(DATABASE)), 0)
    copies = [await host.client.volumes.list() for host in (manager, worker)]
    yield Figure("copies of the volume that were removed", copies.count([]), 0)
    yield Figure("issues that are left", len(await _issues(swarm, Condition.STATE_OUTDATED)), 0)


async def restored_worker(swarm: Swarm) -> AsyncIterator[Figure]:
    """Restore the database's worker from a recent snapshot, and then from one that is many deploys old."""
    hosts, worker = swarm.hosts, swarm.hosts.workers[0]
    await swarm.deploy([DATABASE], on=[worker])
    await swarm.cli(*SOLO.create_command(f"--constraint=node.hostname=={worker.name}"))
    await swarm.cli(*WEB.create_command(f"--constraint=node.hostname=={hosts.manager.name}"))
    old, others = await hosts.snapshot(worker), swarm.programs(WEB)
    await _deploy_often(swarm, SOLO)
    await swarm.cli("service", "update", "--force", DATABASE.name)
    recent = await hosts.snapshot(worker)
    await swarm.cli("service", "update", "--env-add=VERSION=latest", SOLO.name)

    for age, snapshot in (("recent", recent), ("old", old)):
        await _restore(swarm, worker, snapshot)
        start_s = time.time()
        await until(lambda: swarm.programs(SOLO), what="the worker has its current task")
        yield Figure(f"{age}: its tasks run after", time.time() - start_s, _NOTICE_S, "s")
        version = await swarm.cli("service", "exec", SOLO.name, "--", "sh", "-c", "echo $VERSION")
        yield Figure(f"{age}: tasks of an old version", int(version.out.strip() != "latest"), 0)
        if snapshot is old:
            issue = await _wait_for_issue(swarm, Condition.DATA_MISSING)
            yield Figure("databases that started on old data", len(swarm.programs(DATABASE)), 0)
            await swarm.cli(*issue.remedies[0].command)
        await until(lambda: swarm.programs(DATABASE), what="the database runs again")
    yield Figure("tasks of other nodes that were replaced", len(set(others).difference(swarm.programs(WEB))), 0)
    yield await _copy_issues(swarm)


async def restored_follower(swarm: Swarm) -> AsyncIterator[Figure]:
    """Restore a follower from a recent snapshot, and from an old one. Each time, the quorum then depends on it."""
    hosts, leader = swarm.hosts, await swarm.hosts.leader()
    follower, other = (node for node in hosts.managers if node is not leader)
    swarm.control_host = leader
    await swarm.deploy([WEB], on=[leader])
    await swarm.cli(*SOLO.create_command(f"--constraint=node.hostname=={leader.name}"))
    await swarm.cli("swarm", "update", "--snapshot-interval=20")
    old, others = await hosts.snapshot(follower), swarm.programs(WEB)
    await _deploy_often(swarm, SOLO)
    recent = await hosts.snapshot(follower)

    async def has_caught_up() -> bool:
        with contextlib.suppress(SwarmError):  # its manager is starting
            commit = (await leader.client.cluster.consensus()).commit_index
            return (await follower.client.cluster.consensus(timeout_s=2.0)).commit_index >= commit
        return False

    for age, snapshot in (("recent", recent), ("old", old)):
        await swarm.cli("node", "update", f"--label-add=before={age}", follower.name)
        await _restore(swarm, follower, snapshot)
        start_s = time.time()
        await until(has_caught_up, what="the follower has caught up")
        yield Figure(f"{age}: it has caught up after", time.time() - start_s, _NOTICE_S, "s")
        await hosts.power_off(other)
        written = await swarm.cli("node", "update", f"--label-add=after={age}", follower.name, check=False)
        yield Figure(f"{age}: writes that failed without the other follower", int(bool(written.status)), 0)
        await hosts.power_on(other)
    yield Figure("changes of the leader", int(await hosts.leader() is not leader), 0)
    yield Figure("tasks of other nodes that were replaced", len(set(others).difference(swarm.programs(WEB))), 0)
    yield await _copy_issues(swarm)


async def _deploy_often(swarm: Swarm, service: Service) -> None:
    for version in range(_DEPLOYS):
        before = set(swarm.programs(service))
        await swarm.cli("service", "update", "--detach", f"--env-add=VERSION={version}", service.name)
        await until(partial(_new_programs, swarm, service, before), what="the new version runs")


def _new_programs(swarm: Swarm, service: Service, before: set[Program]) -> set[Program]:
    return set(swarm.programs(service)) - before


async def _restore(swarm: Swarm, host: Node, snapshot: Path) -> None:
    await swarm.hosts.power_off(host)
    swarm.hosts.disk(host).restore(snapshot)
    await swarm.hosts.power_on(host)


async def _copy_issues(swarm: Swarm) -> Figure:
    issues = [*await _issues(swarm, Condition.NODE_CLONED), *await _issues(swarm, Condition.STATE_OUTDATED)]
    return Figure("issues about clones or older state", len(issues), 0)


async def _runs_manager(host: Node) -> bool:
    try:
        await host.client.cluster.consensus(timeout_s=2.0)
    except SwarmError:
        return False
    return True


def _tasks_on(swarm: Swarm, host: Node) -> Figure:
    task_ids = {program.task_id for sample in swarm.samples for program in sample if program.host == host.name}
    return Figure("tasks that have run on the clone", len(task_ids), 0)


async def _issues(swarm: Swarm, condition: Condition) -> list[ClusterIssue]:
    return [issue for issue in await swarm.control_host.client.cluster.issues() if issue.condition == condition]


async def _wait_for_issue(swarm: Swarm, condition: Condition) -> ClusterIssue:
    """Return an issue once it exists, and add the list of issues to the transcript."""
    deadline_s = time.time() + _NOTICE_S
    while time.time() < deadline_s:
        try:
            found = await _issues(swarm, condition)
        except SwarmError as error:
            swarm.note(f"the issues cannot be listed yet: {error.message}")
        else:
            if found:
                await swarm.cli("alert", "issues", check=False)
                return found[0]
        await asyncio.sleep(0.5)
    raise TrialError(f"there is no issue {condition}")
