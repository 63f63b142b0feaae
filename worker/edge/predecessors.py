"""The HAProxy processes that have been replaced, and are finishing their requests.

Such a process no longer listens, but a client may still send a request on an open connection. The process passes that
request on to its successor.
"""

from __future__ import annotations

from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.worker.edge.handover import Supervisor
from swarmpy.worker.edge.plan import Server
from swarmpy.worker.edge.runtime_api import HeldRuntimeApi

log = structlog.get_logger()

MAX_PREDECESSORS: Final = 24
"""Each process needs as much memory as the current one, so the oldest is ended when there are more."""


class Predecessors:
    """Tracks the replaced processes of one HAProxy. swarmpyd ends each of them at its deadline.

    Attributes:
        active: the requests and tunnels that they have open, by server, as of the last `poll`.
    """

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor
        # By PID, the control connection that was opened while each process listened; None if that is lost.
        self._processes: dict[int, HeldRuntimeApi | None] = {}
        self._is_listed = False
        self.active: dict[Server, int] = {}

    @property
    def may_hide_requests(self) -> bool:
        """Whether a process has requests that `active` lacks."""
        return None in self._processes.values()

    def add(self, pid: int, api: HeldRuntimeApi) -> None:
        self._processes[pid] = api

    def close(self) -> None:
        for pid in self._processes:
            self._disconnect(pid)

    async def poll(self) -> None:
        """Count the processes' requests, release those that have finished, and end the oldest if there are too many."""
        self.active = {}
        for pid, api in self._processes.items():
            if api is not None:
                await self._count_requests(pid, api)
        if self._is_listed and not self._processes:
            return
        try:
            pids = (await self._supervisor.step("status"))["old_pids"]
            for pid in self._processes.keys() - pids:
                self._disconnect(pid)
            self._processes = {pid: self._processes.get(pid) for pid in pids}
            self._is_listed = True
            if oldest := pids[:-MAX_PREDECESSORS]:
                log.info("old_haproxy_ended", pids=oldest)
                await self._supervisor.step("end", pids=oldest)
        except SwarmError as error:  # swarmpyd is restarting; the next poll tries again
            log.debug("old_haproxy_unknown", error=error.message)

    async def _count_requests(self, pid: int, api: HeldRuntimeApi) -> None:
        try:
            if not await api.has_clients():
                self._disconnect(pid)  # the control connection alone would keep the process running
                return
            for server, stats in (await api.read_stats()).items():
                if stats.active:
                    self.active[server] = self.active.get(server, 0) + stats.active
        except SwarmError as error:
            log.info("old_haproxy_disconnected", error=error.message)
            self._disconnect(pid)

    def _disconnect(self, pid: int) -> None:
        if (api := self._processes[pid]) is not None:
            api.close()
        self._processes[pid] = None
