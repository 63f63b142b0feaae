"""Signals containers and notices their exits without their shims, for when a shim or containerd does not respond.

A shim is the parent of its container's main process. Killing it makes containerd kill the container, so a shim is
killed only once that process has exited. containerd then removes what is left, as after any shim's death.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Final

import structlog

from swarmpy.linux import proc
from swarmpy.util.clock import Clock, until_tick_s
from swarmpy.worker.containerd.types import ProcessExit

POLL_INTERVAL_S: Final = 10.0
"""An exited process that two polls in a row find unreaped has a hung shim."""
SIGNAL_EXIT_BASE: Final = 128
_SHIM: Final = b"containerd-shim"
_log: Final = structlog.get_logger()


class HungShims:
    """Acts on a container's main process only after checking that its parent is that container's shim."""

    def __init__(self, bundles: Path, clock: Clock) -> None:
        """
        Args:
            bundles: the parent of the containers' bundle directories. Its name is their containerd namespace.
        """
        self._bundles, self._clock = bundles, clock

    async def watch(
        self, pids: Callable[[], Iterable[tuple[str, int]]], report: Callable[[str, ProcessExit], Awaitable[None]]
    ) -> None:
        """Report each container whose exit its shim does not collect, and kill that shim. Runs until cancelled.

        Args:
            pids: returns the ID and the main process of each started container; 0 if containerd could not tell.
        """
        unreaped: dict[tuple[str, int], int] = {}
        while True:
            await self._clock.sleep(until_tick_s(self._clock, POLL_INTERVAL_S))
            before, unreaped = unreaped, {}
            for task_id, pid in list(pids()):
                found = self._find(task_id, pid)
                if found is not None and _has_exited(found[1]):
                    unreaped[task_id, found[0]] = found[1].exit_status
            for task_id, pid in unreaped.keys() & before.keys():
                await report(task_id, ProcessExit(_exit_code(unreaped[task_id, pid]), self._clock.now()))
                await self.kill_shim(task_id)

    def signal(self, task_id: str, pid: int, number: int) -> bool:
        """Send a signal to a container's main process. Return False if its shim has no such child any more."""
        if (found := self._find(task_id, pid)) is None:
            return False
        with contextlib.suppress(ProcessLookupError):
            os.kill(found[0], number)
        return True

    async def kill_shim(self, task_id: str) -> None:
        _log.warning("hung_shim_killed", task=task_id)
        await asyncio.to_thread(kill_shim, self._bundles.name, task_id)

    def _find(self, task_id: str, pid: int) -> tuple[int, proc.Stat] | None:
        if not pid:
            with contextlib.suppress(OSError, ValueError):
                pid = int((self._bundles / task_id / "init.pid").read_text())
        stat = proc.read_stat(pid) if pid else None
        return (pid, stat) if stat is not None and _is_shim(stat.parent, self._bundles.name, task_id) else None


def kill_shim(namespace: str, task_id: str) -> None:
    """Kill a container's shim, if it has one. This reads the command line of every process."""
    for pid in proc.all_pids():
        if _is_shim(pid, namespace, task_id):
            proc.kill(pid)


def _is_shim(pid: int, namespace: str, task_id: str) -> bool:
    args = proc.read(pid, "cmdline").split(b"\0")
    return _SHIM in args[0] and {namespace.encode(), task_id.encode()} <= set(args)


def _has_exited(stat: proc.Stat) -> bool:
    return stat.zombie and stat.threads <= 1  # a process whose first thread has ended is listed as a zombie too


def _exit_code(wait_status: int) -> int:
    """Return the exit code that a shim would report."""
    code = os.waitstatus_to_exitcode(wait_status)
    return code if code >= 0 else SIGNAL_EXIT_BASE - code
