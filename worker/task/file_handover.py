"""The task runner's part in passing a container's own files to the replica's next task.

`worker/executor/container/kept_files.py` has the steps.
"""

from __future__ import annotations

import signal
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from swarmpy.docker_json.identifiers import default_task_hostname
from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import Transport
from swarmpy.model.states import FileFate, HealthAction, KeptFiles, RestartCondition, Runtime, TaskState
from swarmpy.model.storage.written_files import DEFAULT_START_S, MAX_FAILED_STARTS
from swarmpy.model.workload.task import TaskStatus
from swarmpy.reasons import Reason
from swarmpy.util.clock import Clock
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.task.state import Process
from swarmpy.worker.task.tracked_task import TrackedTask, UserRequest

if TYPE_CHECKING:
    from swarmpy.worker.executor.container.kept_files import ContainerFileManager

MIN_RUN_S: Final = 10.0
"""A program that exits sooner has failed to start. Docker's restart policy uses the same time."""
_KILLED: Final = (None, 128 + signal.SIGKILL)


class FileHandover:
    """Decides when a service container's files are searched, kept, handed over and rescued.

    `own_files` is None on a node without containers. `find_task` returns a task of this node by its ID.
    """

    def __init__(
        self, own_files: ContainerFileManager | None, find_task: Callable[[str], TrackedTask | None], clock: Clock
    ) -> None:
        self._own_files, self._find_task, self._clock = own_files, find_task, clock

    def _own_files_of(self, task: Assignment) -> ContainerFileManager | None:
        return self._own_files if not task.local and task.version.task.runtime is Runtime.CONTAINER else None

    def must_wait(self, tracked: TrackedTask) -> bool:
        """Return whether a task's predecessor is stopping, and may leave files to it."""
        earlier = self._find_task(tracked.assignment.continues)
        if earlier is None or earlier.released or tracked.status.pid or tracked.status.local_restarts:
            return False
        if earlier.status.state.is_stopped:
            return bool(earlier.status.kept_files)
        return earlier.is_withdrawn or earlier.process in (Process.EXITED, Process.UNKNOWN)

    def restarted_by(self, tracked: TrackedTask) -> TrackedTask | None:
        """Return the running task that `service restart`, or its rollback, replaces with this one."""
        earlier = self._find_task(tracked.assignment.continues)
        is_running = earlier is not None and earlier.process is Process.RUNNING
        return earlier if earlier and is_running and _is_restart(earlier, tracked.assignment) else None

    async def check_overlap(self, earlier: TrackedTask) -> None:
        """Raise a retryable error if a restarted task has files that may still change. The leader then stops it."""
        own_files = self._own_files_of(earlier.assignment)
        if own_files and (earlier.status.kept_files is KeptFiles.DATA or await own_files.uses_tmp(earlier.assignment)):
            message = f"waits for task {earlier.id} to stop, in order to take its files"
            raise SwarmError(Code.UNAVAILABLE, message, reason=Reason.HELD_BY_OTHER_TASK)

    def for_preparation(self, tracked: TrackedTask) -> Assignment:
        """Return a task's assignment, which `continues` another task only if that has files on this node.

        A replica with data keeps its hostname, since some programs store their files under that name.
        """
        task, earlier = tracked.assignment, self._find_task(tracked.assignment.continues)
        if earlier is None or not earlier.status.kept_files:
            return replace(task, continues="") if task.continues else task
        is_leaving = not earlier.status.ready or earlier.is_withdrawn or _is_restart(earlier, task)
        if earlier.status.kept_files is KeptFiles.DATA and is_leaving and not task.hostname:
            hostname = earlier.assignment.hostname or default_task_hostname(earlier.id)
            tracked.assignment = replace(task, hostname=hostname)
        return tracked.assignment

    async def before_start(self, tracked: TrackedTask) -> KeptFiles:
        """Give a task its predecessor's files, and return what it has now."""
        if (own_files := self._own_files_of(tracked.assignment)) is None:
            return KeptFiles.NONE
        task = tracked.assignment
        earlier = None if tracked.status.local_restarts else self._find_task(task.continues)
        if earlier is not None and earlier.status.kept_files and (earlier.released or _shares_files(earlier, task)):
            await own_files.before_start(task, earlier.assignment, copies=not earlier.released)
            return earlier.status.kept_files
        await own_files.before_start(task, None)
        return tracked.status.kept_files

    async def clear(self, task: Assignment) -> None:
        """Delete the PID files, sockets and `/run` of a task that restarts in place."""
        if (own_files := self._own_files_of(task)) is not None and task.file_fate is FileFate.KEEP:
            await own_files.clear(task)

    def start_end(self, tracked: TrackedTask, before: TaskStatus | None) -> float:
        """Return the Unix time at which a task's start ends, if its status has just shown that; otherwise 0.

        Args:
            before: the previous status; None if a new worker has found the task running.
        """
        status = tracked.status
        if self._own_files_of(tracked.assignment) is None or status.state.is_stopped:
            return 0.0
        if _listens(status) and (before is None or not _listens(before)):
            return (before is None and status.ready_since) or self._clock.now()
        if not status.ready or (before is not None and before.ready):
            return 0.0
        # Without a check or a port, a task is ready at once, while its entrypoint still runs. An estimate errs on the
        # side of data.
        return status.ready_since + (0.0 if tracked.health.is_checked or before is None else DEFAULT_START_S)

    async def record_start_end(self, task: Assignment, status: TaskStatus, at: float, *, is_estimate: bool) -> None:
        if (own_files := self._own_files_of(task)) is not None:
            await own_files.record_start_end(task, at, is_estimate=is_estimate, listens=_listens(status))

    async def wait_for_hang(self, tracked: TrackedTask) -> str:
        """Return why a task must stop if its start hangs on files that can be set aside; otherwise an empty string.

        A health check has its own deadline. Raises SwarmError.
        """
        task, pid = tracked.assignment, tracked.status.pid
        if (own_files := self._own_files_of(task)) is None or not tracked.status.kept_files or not _has_retry(task):
            return ""
        await self._clock.sleep(timeout_s := await own_files.start_timeout_s(task))
        is_running = tracked.process is Process.RUNNING and tracked.status.pid == pid and not tracked.is_withdrawn
        is_unproven = tracked.health.has_passed and not (tracked.health.has_checks and tracked.status.ready)
        if timeout_s and is_running and is_unproven and await own_files.give_up_start(task, tracked.status.kept_files):
            return f"it has not listened on a port within {timeout_s:.0f} s of a restart on its old files"
        return ""

    async def search(self, tracked: TrackedTask) -> KeptFiles:
        """Return what a running task's container holds. Raises SwarmError."""
        task, known = tracked.assignment, tracked.status.kept_files
        own_files = self._own_files_of(task)
        return (
            known if own_files is None or task.file_fate is not FileFate.KEEP else await own_files.search(task, known)
        )

    async def after_exit(self, tracked: TrackedTask) -> KeptFiles:
        """Return what a task that is about to end leaves to the replica's next task."""
        task, status, ended = tracked.assignment, tracked.status, tracked.ended
        own_files = self._own_files_of(task)
        if own_files is None or task.file_fate is FileFate.NONE or status.state < TaskState.READY:
            return KeptFiles.NONE
        is_stopped = ended is None or tracked.is_withdrawn or tracked.restart.request is not UserRequest.NONE
        is_killed = ended is not None and ended.exit_code in _KILLED and not tracked.stop.failure
        is_brief = ended is not None and not tracked.stop.failure and ended.at - status.at < MIN_RUN_S
        return await own_files.after_exit(
            task,
            status.kept_files,
            is_lost=is_stopped or is_killed,
            has_failed_start=is_brief or not tracked.health.has_passed,
        )

    def for_release(self, tracked: TrackedTask) -> Assignment:
        """Return a stopped task's assignment with its files, and with the fate that they really get."""
        task, fate, status = tracked.assignment, tracked.file_fate, tracked.status
        if self._own_files_of(task) is None or fate is FileFate.NONE:
            return task
        if not status.kept_files and fate is not FileFate.DISCARD:  # the next task starts fresh
            fate = FileFate.RESCUE if status.pid or status.local_restarts else FileFate.DISCARD
        return replace(task, file_fate=fate, kept_files=status.kept_files)


def _listens(status: TaskStatus) -> bool:
    ports = (port.target_port for port in status.host_ports if port.transport is Transport.TCP)
    return status.has_listened or (status.ready and any(port not in status.closed_ports for port in ports))


def _has_retry(task: Assignment) -> bool:
    if (restart := task.restart) is None or restart.policy.condition is RestartCondition.NONE:
        return False
    return not restart.policy.max_attempts or restart.attempts < restart.policy.max_attempts


def _is_restart(earlier: TrackedTask, successor: Assignment) -> bool:
    return earlier.assignment.version.task.force_update != successor.version.task.force_update


def _shares_files(earlier: TrackedTask, successor: Assignment) -> bool:
    """Return whether a successor gets a copy of the files of a task that serves until that successor is ready.

    Files from starts no longer change, unlike data. If successors keep failing with them, the next one starts fresh.
    One failure is enough in a restart, where the old task shows that all else works.
    """
    status, restarts = earlier.status, successor.restart.restarts if successor.restart else 0
    max_restarts = (
        MAX_FAILED_STARTS if status.health_action is HealthAction.REPLACE else _is_restart(earlier, successor)
    )
    return not status.state.is_stopped and status.kept_files is KeptFiles.FROM_STARTS and restarts < max_restarts
