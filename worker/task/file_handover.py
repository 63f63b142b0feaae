"""The task runner's part in passing a container's own files to the replica's next task.

`worker/executor/container/kept_files.py` has the steps.
"""

from __future__ import annotations

import signal
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from swarmpy.docker_json.identifiers import default_task_hostname
from swarmpy.model.states import FileFate, HealthAction, KeptFiles, Runtime, TaskState
from swarmpy.model.storage.written_files import DEFAULT_START_S, MAX_FAILED_STARTS
from swarmpy.model.workload.task import TaskStatus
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

    def for_preparation(self, tracked: TrackedTask) -> Assignment:
        """Return a task's assignment, which `continues` another task only if that has files on this node.

        A replica with data keeps its hostname, since some programs store their files under that name.
        """
        task, earlier = tracked.assignment, self._find_task(tracked.assignment.continues)
        if earlier is None or not earlier.status.kept_files:
            return replace(task, continues="") if task.continues else task
        is_leaving = not earlier.status.ready or earlier.is_withdrawn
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
        """Delete the temporary files, PID files and sockets of a task that restarts in place."""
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
        if status.has_listened and before is not None and not before.has_listened:
            return self._clock.now()
        if not status.ready or (before is not None and before.ready):
            return 0.0
        # Without a check or a port, a task is ready at once, while its entrypoint still runs. An estimate errs on the
        # side of data.
        return status.ready_since + (0.0 if tracked.health.is_checked or before is None else DEFAULT_START_S)

    async def record_start_end(self, task: Assignment, at: float, *, is_estimate: bool) -> None:
        if (own_files := self._own_files_of(task)) is not None:
            await own_files.record_start_end(task, at, is_estimate=is_estimate)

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

    async def for_release(self, tracked: TrackedTask) -> Assignment:
        """Return a stopped task's assignment with the fate that its files really get."""
        task, fate, kept = tracked.assignment, tracked.file_fate, tracked.status.kept_files
        own_files = self._own_files_of(task)
        if own_files is None or fate is FileFate.NONE:
            return task
        # COMPAT(0.10.0): the first update after the upgrade loses nothing that a running task has written.
        if fate is FileFate.DISCARD and kept is KeptFiles.DATA and await own_files.predates_rules(task):
            fate = FileFate.RESCUE
        if not kept or (fate is FileFate.RESCUE and kept is not KeptFiles.DATA):
            fate = FileFate.DISCARD
        return replace(task, file_fate=fate)


def _shares_files(unhealthy: TrackedTask, successor: Assignment) -> bool:
    """Return whether a successor gets a copy of the files of a task that serves until that successor is healthy.

    Files from starts no longer change, unlike data. If successors keep failing with them, the next one starts fresh.
    """
    status, restarts = unhealthy.status, successor.restart.restarts if successor.restart else 0
    is_replaced = status.health_action is HealthAction.REPLACE and not status.state.is_stopped
    return is_replaced and status.kept_files is KeptFiles.FROM_STARTS and restarts < MAX_FAILED_STARTS
