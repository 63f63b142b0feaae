"""The HAProxy processes that have been replaced, and are finishing their requests.

Such a process no longer listens, but a client may still send a request on an open connection. The process passes that
request on to its successor.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.worker.edge.handover import Supervisor
from swarmpy.worker.edge.plan import Server
from swarmpy.worker.edge.runtime_api import HeldRuntimeApi

log = structlog.get_logger()

MAX_PREDECESSORS: Final = 24
"""Each process needs as much memory as the current one, so the oldest is ended when there are more."""


@dataclass(slots=True)
class Predecessor:
    """A replaced process, with a control connection that was opened while it listened; None if that is lost."""

    api: HeldRuntimeApi | None

    def disconnect(self) -> None:
        if self.api is not None:
            self.api.close()
        self.api = None


class Predecessors:
    """Tracks the replaced processes of one HAProxy. swarmpyd ends each of them at its deadline.

    Attributes:
        active: the requests and tunnels that they have open, by server, as of the last `poll`.
    """

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        self._processes: dict[int, Predecessor] = {}
        self._is_listed = False
        self.active: dict[Server, int] = {}

    @property
    def may_hide_requests(self) -> bool:
        """Whether a process has requests that `active` lacks."""
        return any(process.api is None for process in self._processes.values())

    def add(self, pid: int, process: Predecessor) -> None:
        self._processes[pid] = process

    def close(self) -> None:
        for process in self._processes.values():
            process.disconnect()

    async def poll(self) -> None:
        """Count the processes' requests, release those that have finished, and end the oldest if there are too many."""
        self.active = {}
        for process in self._processes.values():
            await self._count_requests(process)
        if self._is_listed and not self._processes:
            return
        try:
            pids = (await self._supervisor.step("status"))["old_pids"]
            for pid in self._processes.keys() - pids:
                self._processes.pop(pid).disconnect()
            self._processes |= {pid: Predecessor(None) for pid in pids if pid not in self._processes}
            self._is_listed = True
            if oldest := pids[:-MAX_PREDECESSORS]:
                log.info("old_haproxy_ended", pids=oldest)
                await self._supervisor.step("end", pids=oldest)
        except SwarmError as error:  # swarmpyd is restarting; the next poll tries again
            log.debug("old_haproxy_unknown", error=error.message)

    async def _count_requests(self, process: Predecessor) -> None:
        if process.api is None:
            return
        try:
            if not await process.api.has_clients():
                process.disconnect()  # the control connection alone would keep the process running
                return
            for server, stats in (await process.api.read_stats()).items():
                if stats.active:
                    self.active[server] = self.active.get(server, 0) + stats.active
        except SwarmError as error:
            log.info("old_haproxy_disconnected", error=error.message)
            process.disconnect()
