"""The leader's `upgrades` loop, which performs the actions that `plan.py` chooses."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Final

import structlog
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.membership.group import RaftGroup
from swarmpy.manager.membership.hand_over import hand_over
from swarmpy.manager.membership.restarts import HandOver, may_restart
from swarmpy.manager.operations import holds
from swarmpy.manager.operations.waits import Operations
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES, UPGRADES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.watch import Watch, keep_watching
from swarmpy.manager.upgrades import plan
from swarmpy.model.cluster.node import Capability, Node
from swarmpy.model.cluster.upgrade import NOT_INSTALLED, UPGRADE_ID, NodeUpgrade, Upgrade, UpgradeStep, upload_name
from swarmpy.util.aio.stalls import excused, note_progress
from swarmpy.util.clock import Clock

if TYPE_CHECKING:
    from swarmpy.client.upgrades import NodeReleases

POLL_INTERVAL_S: Final = 0.5
NODE_TIMEOUT_S: Final = 180.0
"""How long one leader retries one step on a node.

If the new release fails on a node, the node returns to its old release well within this time.
"""
MAX_PRUNING: Final = 32
_REFUSALS: Final = frozenset(
    {Code.FAILED_PRECONDITION, Code.INVALID_ARGUMENT, Code.CORRUPT, Code.PERMISSION_DENIED, Code.NOT_SUPPORTED}
)
"""The errors that fail a step. Other errors are retried, since a node's restart may have interrupted the call."""
_log: Final = structlog.get_logger()

_Step = Callable[[Upgrade, NodeUpgrade, Node, "NodeReleases"], Awaitable[NodeUpgrade | None]]
"""Tries an upgrade step on a node once. Returns the node's new plan entry, or None if the step must be retried."""


class UpgradeRunner:
    """Executes the stored upgrade, if there is one.

    Args:
        state_dir: this manager's state directory, which has the uploaded archives.
        connect: takes a node's id, and opens a client for that node's upgrade calls.
    """

    def __init__(
        self,
        store: Store,
        raft: RaftGroup,
        clock: Clock,
        state_dir: Path,
        connect: Callable[[str], AbstractAsyncContextManager[NodeReleases]],
    ) -> None:
        self._store, self._raft, self._clock, self._state_dir, self._connect = store, raft, clock, state_dir, connect

    async def run(self) -> None:
        await keep_watching("upgrades", self._store, self._follow, UPGRADES)

    async def _follow(self, watch: Watch) -> None:
        while True:
            watch.drain()
            view = self._store.view()
            upgrade = view.get(UPGRADES, UPGRADE_ID)
            if upgrade is None or upgrade.has_ended:
                await watch.next()
                continue
            nodes_by_id = {node.id: node for node in view.all(NODES)}
            match plan.next_action(upgrade, nodes_by_id, self._raft.status(), self._turn_wait):
                case None:
                    await self._clock.sleep(POLL_INTERVAL_S)
                case plan.SavePlan(changed):
                    await self._save(changed)
                case plan.Stage(nodes):
                    with excused():  # an upload can be slow, and has its own deadline
                        await self._run_on_nodes(upgrade, nodes, self._stage)
                case plan.Switch(nodes):
                    await self._run_on_nodes(upgrade, nodes, self._switch)
                case HandOver():
                    await hand_over(self._raft, "this manager is upgraded next")
                    await self._clock.sleep(POLL_INTERVAL_S)
                case plan.Prune(nodes):
                    await self._prune(nodes)
                    await self._save(replace(upgrade, has_ended=True))

    def _turn_wait(self, upgrade: Upgrade, node_ids: Iterable[str]) -> str:
        return Operations(self._store.view()).turn_wait(holds.of_upgrade(upgrade, node_ids))

    async def _save(self, upgrade: Upgrade) -> None:
        try:
            await self._store.update(lambda tx: tx.update(UPGRADES, replace(upgrade, updated_at=self._clock.now())))
        except SwarmError as error:
            if error.code is not Code.OUT_OF_SEQUENCE:
                raise
            await self._clock.sleep(POLL_INTERVAL_S)  # an admin has changed the plan; wait until that is applied

    async def _run_on_nodes(self, upgrade: Upgrade, nodes: Sequence[NodeUpgrade], step: _Step) -> None:
        async def run_and_record(before: NodeUpgrade) -> None:
            after = await self._run_on_node(upgrade, before, step)
            _log.info("node_upgrade_step", node=after.node_id, step=after.step.value, reason=after.message)

            def record(tx: Transaction) -> None:
                if (stored := tx.get(UPGRADES, UPGRADE_ID)) is not None:
                    tx.update(UPGRADES, replace(plan.with_outcome(stored, before, after), updated_at=self._clock.now()))

            await self._store.update(record)

        async with asyncio.TaskGroup() as group:
            for node in nodes:
                group.create_task(run_and_record(node))

    async def _run_on_node(self, upgrade: Upgrade, entry: NodeUpgrade, step: _Step) -> NodeUpgrade:
        """Retry an upgrade step on a node until it succeeds, fails or times out; return the node's updated plan entry.

        Retries are needed because a node is unreachable for a while whenever it restarts.
        """
        deadline_s, cause = self._clock.monotonic() + NODE_TIMEOUT_S, ""
        async with self._connect(entry.node_id) as releases:
            while self._clock.monotonic() < deadline_s:
                node = self._store.view().get(NODES, entry.node_id)
                if node is None or (node.is_down and entry.step is UpgradeStep.PENDING):
                    return replace(entry, step=UpgradeStep.SKIPPED, message=plan.absence(node))
                try:
                    if outcome := await step(upgrade, entry, node, releases):
                        return outcome
                    cause = "it responds, but is not ready"
                except SwarmError as error:
                    cause = error.message.removeprefix(f"node {node.name}: ")  # the entry already has the name
                    if error.code in _REFUSALS:  # the node still works, so a rollback can continue without it
                        refused = UpgradeStep.SKIPPED if entry.step is UpgradeStep.RESTORING else UpgradeStep.FAILED
                        return replace(entry, step=refused, message=cause)
                await self._clock.sleep(POLL_INTERVAL_S)
        message = f"it did not complete the step within {NODE_TIMEOUT_S:g} s ({cause})"
        return replace(entry, step=UpgradeStep.FAILED, message=message)

    async def _stage(self, upgrade: Upgrade, entry: NodeUpgrade, node: Node, releases: NodeReleases) -> NodeUpgrade:
        if Capability.UPGRADE not in node.description.capabilities:
            return replace(entry, step=UpgradeStep.SKIPPED, message=NOT_INSTALLED)
        archive, mismatch = upgrade.archive_for(node), upgrade.mismatch(node)
        if archive is None or mismatch:  # the node was down or had not joined when the upgrade was checked
            return replace(entry, step=UpgradeStep.SKIPPED, message=mismatch)
        try:
            running, skip_reason = await releases.stage(archive)
        except SwarmError as error:
            if error.code is not Code.NOT_FOUND:
                raise
            path = self._state_dir / upload_name(archive.sha256)
            if not path.exists():
                raise precondition(
                    "the leader does not have the release archive: run `swarmpy swarm upgrade ARCHIVE` again"
                ) from error
            await releases.upload(path, archive.sha256)
            running, skip_reason = await releases.stage(archive)
        if skip_reason:
            return replace(entry, step=UpgradeStep.SKIPPED, message=skip_reason)
        # After an attempt that timed out, the node may already run the target release, but its upgrade must still be
        # confirmed.
        step = UpgradeStep.UPGRADED if running == archive.release and not entry.attempt else UpgradeStep.STAGED
        return replace(entry, step=step, target=archive.release, previous=entry.previous or running)

    async def _switch(self, _: Upgrade, entry: NodeUpgrade, node: Node, releases: NodeReleases) -> NodeUpgrade | None:
        is_rollback, raft = entry.step is UpgradeStep.RESTORING, self._raft.status()
        is_done = await releases.switch(
            entry.previous if is_rollback else entry.target,
            entry.attempt,
            may_restart=may_restart(node, raft),
            may_confirm=plan.may_confirm(node, raft),
        )
        if is_done:
            return replace(entry, step=UpgradeStep.RESTORED if is_rollback else UpgradeStep.UPGRADED, message="")
        wait = plan.quorum_wait(node, self._store.view().all(NODES), raft)
        return None if wait == entry.message else replace(entry, message=wait)

    async def _prune(self, nodes: Sequence[NodeUpgrade]) -> None:
        limit = asyncio.Semaphore(MAX_PRUNING)

        async def prune(node_id: str) -> None:
            try:
                async with limit, self._connect(node_id) as releases:
                    note_progress()
                    await releases.prune()
            except SwarmError as error:  # the next upgrade tries again
                _log.warning("releases_not_pruned", node=node_id, reason=error.message)

        async with asyncio.TaskGroup() as group:
            for node in nodes:
                group.create_task(prune(node.node_id))
