"""The HAProxy processes that have been replaced, and are finishing their requests.

Such a process no longer listens, but a client may still send a request on an open connection. The process passes that
request on to its successor. One with the last release's rules cannot, so it is ended when a route gains a restriction.
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.worker.edge.handover import Supervisor
from swarmpy.worker.edge.plan import Server
from swarmpy.worker.edge.runtime_api import HeldRuntimeApi
from swarmpy.worker.edge.state import EdgeState

log = structlog.get_logger()

MAX_PREDECESSORS: Final = 24
"""Each process needs as much memory as the current one, so the oldest is ended when there are more."""


@dataclass(slots=True)
class Predecessor:
    """A replaced process.

    Attributes:
        api: a control connection that was opened before the process stopped listening; None if that is lost.
        state: its routes, if it may have the last release's rules.
    """

    api: HeldRuntimeApi | None
    state: EdgeState | None  # COMPAT(0.10.0)

    def disconnect(self) -> None:
        if self.api is not None:
            self.api.close()
        self.api = None


def gains_restriction(old: EdgeState, new: EdgeState) -> bool:
    """Return whether a process with the old routes may serve a request that a restricted route now refuses."""
    old_hosts = {route.spec.host for route in old.routes.values()}
    trusts_fewer = not set(old.settings.trusted_proxies) <= set(new.settings.trusted_proxies)
    for address, route in new.routes.items():
        if not route.spec.is_restricted:
            continue
        if (before := old.routes.get(address)) is None:  # a shorter path or a wildcard may have matched its requests
            if not old_hosts.isdisjoint((route.spec.host, f"*.{route.spec.host.partition('.')[2]}")):
                return True
        elif before.restrictions != route.restrictions or (trusts_fewer and route.spec.allow):
            return True
    return False


class Predecessors:
    """Tracks the replaced processes of one HAProxy. swarmpyd ends each of them at its deadline.

    Attributes:
        active: the requests and tunnels that they have open, by server, as of the last `poll`.
    """

    def __init__(self, supervisor: Supervisor, saved: EdgeState) -> None:
        """
        Args:
            saved: the routes with which the worker started. A process that it finds was checked against these.
        """
        self._supervisor, self._saved = supervisor, saved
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

    async def poll(self, state: EdgeState) -> None:
        """Count the processes' requests, release those that have finished, and end those that must not go on."""
        self.active = {}
        for process in self._processes.values():
            await self._count_requests(process)
        if self._is_listed and not self._processes:
            return
        try:
            pids = (await self._supervisor.step("status"))["old_pids"]
            for pid in self._processes.keys() - pids:
                self._processes.pop(pid).disconnect()
            self._processes |= {pid: Predecessor(None, self._saved) for pid in pids if pid not in self._processes}
            self._is_listed = True
            await self._end({pid for pid in pids if self._is_unsafe(pid, state)} | set(pids[:-MAX_PREDECESSORS]))
        except SwarmError as error:  # swarmpyd is restarting; the next poll tries again
            log.debug("old_haproxy_unknown", error=error.message)

    def _is_unsafe(self, pid: int, state: EdgeState) -> bool:
        old = self._processes[pid].state
        return old is not None and old is not state and gains_restriction(old, state)

    async def _end(self, pids: Set[int]) -> None:
        if pids:
            log.info("old_haproxy_ended", pids=sorted(pids))
            await self._supervisor.step("end", pids=sorted(pids))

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
