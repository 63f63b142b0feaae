"""Recovery from aborted container starts, whose leftovers block every later start until they are cleaned up.

A start is aborted when containerd times out on a busy machine or when the worker is killed. containerd then rolls it
back, but gives up after 5 s. During the rollback it may delete files that the next start needs, so that start can fail
at any step with an unrelated error message.
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.util.clock import Clock
from swarmpy.util.trees import ignore_error, remove_tree
from swarmpy.worker.executor.cgroup_manager import CgroupManager
from swarmpy.worker.executor.container.hung_shims import kill_shim
from swarmpy.worker.executor.container.start_errors import is_aborted_start_error, translate_start_error
from swarmpy.worker.host_faults.shims import BUNDLES
from swarmpy.worker.volume.mount_syscalls import unmount_below

ROLLBACK_TIMEOUT_S: Final = 15.0
"""How long to wait for containerd's own rollback before cleaning up by force."""

RUNC_ROOT: Final = Path("/run/containerd/runc")
"""The default state directory of runc under the containerd shim."""

_log = structlog.get_logger()


class AbortedStartTracker:
    """Tracks the containers whose earlier start may have been aborted, and how long each has been unable to start."""

    def __init__(
        self, state: Path, namespace: str, cgroups: CgroupManager, clock: Clock, *, runc_root: Path = RUNC_ROOT
    ) -> None:
        """
        Args:
            state: containerd's state directory. Nothing is cleaned up if containerd is not managed by this node.
            namespace: the node's containerd namespace.
        """
        self.bundles = state / BUNDLES / namespace
        self.runtime_root = runc_root / namespace
        self._namespace = namespace
        self._cgroups = cgroups
        self._clock = clock
        self._since_s: dict[str, float] = {}
        self._suspected: set[str] = set()

    def mark_suspect(self, task_id: str) -> None:
        """Record that this container may have an earlier start with an unknown outcome."""
        self._suspected.add(task_id)

    async def translate_error(self, task_id: str, error: SwarmError) -> SwarmError:
        """Return the error to raise for a failed container start.

        If the leftovers of an earlier, aborted start may be the cause, the error is retryable for a while.
        """
        if is_aborted_start_error(error):
            await self.handle_conflict(task_id)
        elif error.retryable:
            self.mark_suspect(task_id)  # containerd may still be starting the container
        elif task_id in self._suspected:
            now_s = self._clock.monotonic()
            if now_s - self._since_s.setdefault(task_id, now_s) < ROLLBACK_TIMEOUT_S:
                message = f"the container may be blocked by an earlier start: {translate_start_error(error).message}"
                return SwarmError(Code.UNAVAILABLE, message)
        return translate_start_error(error)

    async def ensure_rolled_back(self, task_id: str) -> None:
        """Ensure that no aborted start remains for a container that is being released.

        Raises:
            SwarmError: UNAVAILABLE while containerd is rolling it back; retry later.
        """
        if task_id in self._suspected and (self.bundles / task_id).exists():
            await self.handle_conflict(task_id)
            raise SwarmError(Code.UNAVAILABLE, f"containerd is rolling back an aborted start of {task_id}")

    async def handle_conflict(self, task_id: str) -> None:
        """Record that the leftovers of an aborted start block a container.

        If they have blocked it for `ROLLBACK_TIMEOUT_S`, kill its shim and delete them.
        """
        now_s = self._clock.monotonic()
        if now_s - self._since_s.setdefault(task_id, now_s) < ROLLBACK_TIMEOUT_S or not self.bundles.is_dir():
            return
        _log.warning("aborted_start_cleared", task=task_id, after_s=round(now_s - self._since_s[task_id]))
        await self.clear(task_id)
        self.forget(task_id)

    async def clear(self, task_id: str) -> None:
        """Kill the shim of a container that does not run, and delete its cgroups and files."""
        await asyncio.to_thread(kill_shim, self._namespace, task_id)
        await self._cgroups.remove(task_id)
        await asyncio.to_thread(self._remove_leftovers, task_id)

    def forget(self, task_id: str) -> None:
        """Stop tracking a container that is no longer blocked."""
        self._suspected.discard(task_id)
        self._since_s.pop(task_id, None)

    def _remove_leftovers(self, task_id: str) -> None:
        bundle = self.bundles / task_id
        for message in unmount_below(bundle):
            _log.warning("aborted_start_unmount_failed", reason=message)
        for directory in (bundle, self.runtime_root / task_id):
            remove_tree(directory, ignore_error)
