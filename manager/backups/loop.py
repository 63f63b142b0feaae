"""The leader's `backups` loop, which runs the jobs that `plan.py` chooses and stores their outcomes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

import structlog
from msgspec.structs import replace

from swarmpy.errors import SwarmError, precondition
from swarmpy.manager.backups import guard, plan
from swarmpy.manager.backups.calls import BackupCalls
from swarmpy.manager.backups.coverage import BackupSubject, coverage
from swarmpy.manager.backups.histories import Boot, Histories
from swarmpy.manager.backups.images import images_in_use
from swarmpy.manager.backups.owners import OwnerChecks
from swarmpy.manager.backups.reconnect import reconnecting
from swarmpy.manager.backups.restore_test_starter import RestoreTestStarter
from swarmpy.manager.backups.targets import unseal_access
from swarmpy.manager.operations.waits import Operations
from swarmpy.manager.policy.quotes import masked_message
from swarmpy.manager.policy.restore_points import pinned_backups
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import BACKUP_TARGETS, BACKUPS, NODES, TASKS, VOLUME_TRANSFERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import Watch, keep_watching
from swarmpy.manager.volumes.hostnames import current_hostname
from swarmpy.model.storage.backup import BackupStatus, BackupWork, SavedBackup
from swarmpy.model.storage.backup_target import RepositoryAccess
from swarmpy.security.recovery_key import repository_access
from swarmpy.util.aio.cancellation import race
from swarmpy.util.clock import WALL_POLL_INTERVAL_S, Clock

MAX_ERROR_LENGTH: Final = 1000
MAX_NODE_WAIT_S: Final = 20.0
"""How long a new leader's scheduled jobs wait for its nodes to connect."""
_NODE_POLL_INTERVAL_S: Final = 0.5
_MIN_CHECK_INTERVAL_S: Final = 0.1
_log: Final = structlog.get_logger()


class BackupRunner:
    """Keeps a status for everything that is backed up, and runs the backups and read-backs that are due.

    Args:
        is_silent: returns whether a node, given its id, has no live session with this leader.
        boot: shared by all terms of this manager.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        calls: BackupCalls,
        tests: RestoreTestStarter,
        is_silent: Callable[[str], bool] = lambda _: False,
        boot: Boot | None = None,
    ) -> None:
        self._store, self._clock, self._calls, self._is_silent = store, clock, calls, is_silent
        self._tests = tests
        self._awaits_nodes, self._started_s = True, clock.monotonic()
        self._owners = OwnerChecks(store, clock, calls)
        self._histories, self._boot = Histories(store, clock, calls), boot or Boot(is_pending=False)
        self._running: dict[asyncio.Task[None], plan.Job] = {}
        # The tasks that this loop has cancelled. `Task.cancelling()` cannot be used instead: before Python 3.13, a
        # TaskGroup that has handled a failure can leave it above 0.
        self._stopping: set[asyncio.Task[None]] = set()
        self._job_ended = asyncio.Event()

    async def run(self) -> None:
        await self._histories.end_all(self._boot)
        async with asyncio.TaskGroup() as group:
            group.create_task(keep_watching("backups", self._store, self._histories.follow, BACKUP_TARGETS, BACKUPS))
            group.create_task(keep_watching("backups", self._store, self._give_way, NODES, TASKS))
            follow = partial(self._follow, group)
            await keep_watching("backups", self._store, follow, BACKUP_TARGETS, BACKUPS, VOLUME_TRANSFERS)

    async def _follow(self, group: asyncio.TaskGroup, watch: Watch) -> None:
        # Services, claims and nodes are polled: they change far more often than backups are due.
        while True:
            watch.drain()
            self._job_ended.clear()
            await self._reconcile(covered := coverage(self._store.view()))
            await self._tests.reconcile(covered, {status_id for job in self._running.values() for status_id in job.ids})
            view = self._store.view()
            covered = coverage(view)
            for task, job in self._running.items():
                if plan.is_obsolete(view, job, covered, self._clock.now()):
                    self._stop(task)
            self._awaits_nodes = self._awaits_nodes and self._may_lack_a_node(view)
            for job in plan.jobs_to_start(view, covered, list(self._running.values()), self._clock.now()):
                if self._awaits_nodes and not plan.is_requested(view, job):
                    continue
                task = group.create_task(self._run_job(job))
                self._running[task] = job
                task.add_done_callback(self._forget)
            interval_s = _NODE_POLL_INTERVAL_S if self._awaits_nodes else WALL_POLL_INTERVAL_S
            await race(watch.wait(), self._wait_for_job_end(), self._clock.sleep(interval_s))

    def _may_lack_a_node(self, view: StoreView) -> bool:
        """Return whether a node may yet connect to this new leader, and halt the swarm by reporting newer state.

        Every job of a restored manager is overdue. Its old state and volumes would become the latest backups.
        """
        is_early = self._clock.monotonic() - self._started_s < MAX_NODE_WAIT_S
        return is_early and any(not node.is_down and self._is_silent(node.id) for node in view.all(NODES))

    async def _give_way(self, watch: Watch) -> None:
        """Stop a job as soon as its node is restarted or another replica of its service is missing.

        This watches the store, because polling would react too late.
        """
        while True:
            watch.drain()
            if self._running:
                view, now = self._store.view(), self._clock.now()
                operations = Operations(view)
                for task, job in self._running.items():
                    if plan.must_wait(view, operations, job, now):
                        self._stop(task)
            await self._clock.sleep(_MIN_CHECK_INTERVAL_S)
            await watch.wait()

    def _stop(self, task: asyncio.Task[None]) -> None:
        if task not in self._stopping:
            self._stopping.add(task)
            task.cancel()

    def _forget(self, task: asyncio.Task[None]) -> None:
        del self._running[task]
        self._stopping.discard(task)
        self._job_ended.set()

    async def _wait_for_job_end(self) -> None:
        await self._job_ended.wait()

    async def _reconcile(self, covered: Mapping[str, BackupSubject]) -> None:
        def store_status(tx: Transaction, status_id: str) -> None:
            stored, desired = tx.get(BACKUPS, status_id), self._desired(tx, status_id, covered)
            if desired is not None:
                (tx.update if stored else tx.create)(BACKUPS, replace(desired, updated_at=self._clock.now()))
            elif stored is not None:
                tx.delete(BACKUPS, status_id)

        view = self._store.view()
        ids = sorted({*covered, *(status.id for status in view.all(BACKUPS))})
        changed = [
            status_id for status_id in ids if self._desired(view, status_id, covered) != view.get(BACKUPS, status_id)
        ]
        await self._store.update_each(changed, store_status)

    def _desired(self, view: StoreView, status_id: str, covered: Mapping[str, BackupSubject]) -> BackupStatus | None:
        status, now = view.get(BACKUPS, status_id) or BackupStatus(id=status_id), self._clock.now()
        status = guard.reconciled(view, status, covered.get(status_id), now)
        if status_id not in covered:
            return plan.retired(status, bool(view.count(BACKUP_TARGETS, "name", status.target)), now)
        status = plan.reconciled(status, covered[status_id], now)
        running = {job.work for job in self._running.values() if status_id in job.ids}
        for work in BackupWork:
            if work not in running and status.work(work).is_canceled:
                status = plan.canceled(status, work, now)
            elif work not in running:  # a run that is still recorded was stopped, or began under an earlier leader
                status = plan.with_work(status, work, running_since=0.0)
        return status

    async def _run_job(self, job: plan.Job) -> None:
        started_s, error, is_transient, saved = self._clock.monotonic(), "", False, {}
        statuses = await self._store.update(partial(self._record_start, job))
        part = plan.next_trial_part(statuses[0]) if statuses else 0
        try:
            saved = await reconnecting(partial(self._perform, job, statuses, part), self._clock)
        except SwarmError as failure:
            error = masked_message(self._store.view(), job.task_id, failure)[:MAX_ERROR_LENGTH]
            is_transient = failure.retryable
        duration_s = self._clock.monotonic() - started_s
        _log.info("backup_job_ended", work=job.work.value, ids=job.ids, seconds=round(duration_s, 1), reason=error)

        def record_end(tx: Transaction) -> None:
            if error and plan.must_wait(tx, Operations(tx), job, self._clock.now()):
                return  # another operation interrupted the job, so record nothing and leave the job due
            for before in statuses:
                status, now = tx.get(BACKUPS, before.id), self._clock.now()
                if status is None or not status.work(job.work).running_since:
                    continue  # the backup settings were changed while the job ran
                # The run has ended, so any request to cancel it counts as handled.
                served = max(before.work(job.work).requested, status.work(job.work).canceled)
                status = plan.ended(status, job.work, served, error, now, is_transient=is_transient)
                if job.work is BackupWork.TRIAL:
                    status = replace(status, trial_part=part)
                elif status.id in saved:
                    status = plan.with_backup(status, saved[status.id], duration_s)
                    status = guard.after_backup(status, before)
                tx.update(BACKUPS, replace(status, updated_at=now))

        await self._store.update(record_end)

    def _record_start(self, job: plan.Job, tx: Transaction) -> list[BackupStatus]:
        now, statuses = self._clock.now(), filter(None, (tx.get(BACKUPS, status_id) for status_id in job.ids))
        return [
            tx.update(BACKUPS, replace(plan.with_work(status, job.work, running_since=now), updated_at=now))
            for status in statuses
        ]

    async def _perform(self, job: plan.Job, statuses: list[BackupStatus], part: int) -> dict[str, SavedBackup]:
        """Run a job, and return the new backups by status id.

        `part` is the part of the data that a read-back reads.
        """
        policy, target = job.covered[0].policy_on_node, job.covered[0].target
        if job.obstacle or target is None or not statuses:
            raise precondition(job.obstacle or "the backup settings have changed")
        policy = policy if job.may_delete else replace(policy, keep_s=0.0)
        access = unseal_access(self._store.view(), target)
        repositories = [repository_access(access, status.volume) for status in statuses]
        await self._owners.check_target(target, access)
        covered = {subject.id: subject for subject in job.covered}
        for status, repository in zip(statuses, repositories, strict=True):
            await self._owners.check_stack(covered[status.id], status, repository)
        if job.work is BackupWork.TRIAL:
            if (point := statuses[0].latest) is not None:
                await self._calls.verify(job.node_id, repositories[0], point, prune=bool(policy.keep_s), part=part)
            return {}
        repositories = await self._histories.stamped([status.id for status in statuses], repositories)
        if (claim := job.covered[0].claim) is not None:
            pinned = list(pinned_backups(self._store.view(), job.ids))
            for status, repository in zip(statuses, repositories, strict=True):
                pinned += await self._held_backups(covered[status.id], repository)
            sources = [covered[status.id].on_node(status) for status in statuses]
            hostname = current_hostname(self._store.view(), claim)
            saved = await self._calls.save_volumes(
                job.node_id, repositories, policy, job.task_id, hostname, pinned, sources
            )
        else:
            keep_s = guard.state_keep_s(self._store.view(), target.name, policy.keep_s)
            saved = [await self._calls.save_state(repositories[0], keep_s, images_in_use(self._store.view()))]
        return {status.id: result for status, result in zip(statuses, saved, strict=True)}

    async def _held_backups(self, subject: BackupSubject, repository: RepositoryAccess) -> list[str]:
        """Return the ids of the backups that the next one must not delete, because of a deployer's changes."""

        def guarded(view: StoreView) -> BackupStatus:
            if (status := view.get(BACKUPS, subject.id)) is None:
                raise precondition("the backup settings have changed")
            return guard.reconciled(view, status, subject, self._clock.now())

        if not guard.has_holds(guarded(self._store.view())):
            return []
        points = await self._calls.list_points(repository)

        def resolve(tx: Transaction) -> list[str]:
            status, pinned = guard.before_backup(guarded(tx), points)
            tx.update(BACKUPS, status)
            return sorted(pinned)

        return await self._store.update(resolve)
