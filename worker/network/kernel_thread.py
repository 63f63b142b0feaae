"""The network thread, which makes all changes to the host's links and nftables tables in submission order."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TYPE_CHECKING, Final, TypeVar

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.clock import Clock
from swarmpy.worker.network.repair_loop import RemovalWatch, keep_repaired, watch_removals

if TYPE_CHECKING:
    from swarmpy.worker.network.host_network import HostNetwork

_RETRY_DELAY_S: Final = 5.0
_OPEN_TIMEOUT_S: Final = 10.0
_log = structlog.get_logger()
T = TypeVar("T")


class NetworkThread:
    """Runs a `HostNetwork` on a dedicated thread. It is opened on demand, and reopened after a failure."""

    def __init__(
        self,
        make: Callable[[], HostNetwork],
        clock: Clock,
        removals: RemovalWatch = watch_removals,
    ) -> None:
        """Create the thread manager. Nothing is opened yet.

        Args:
            make: opens the `HostNetwork` and reuses existing kernel state. Called on the thread.
            removals: subscribes a callback to deletions of nftables tables.
        """
        self._make = make
        self._removals = removals
        self._clock = clock
        self._requested = asyncio.Event()
        self._opened = asyncio.Event()
        self._machine: HostNetwork | None = None
        self._thread: ThreadPoolExecutor | None = None
        self._problem = ""
        self._repair_needed = asyncio.Event()
        self._must_reopen = False
        self._checked = asyncio.Event()

    @property
    def is_requested(self) -> bool:
        return self._requested.is_set()

    @property
    def is_open(self) -> bool:
        return self._machine is not None

    @property
    def problems(self) -> tuple[str, ...]:
        """Messages describing known problems that block task traffic."""
        return () if self._machine is None else self._machine.problems

    async def wait_for_check(self) -> None:
        """Wait for the next check and repair of the host's network state, after which `problems` may have changed."""
        await self._checked.wait()
        self._checked.clear()

    def request_open(self) -> None:
        """Request that the `HostNetwork` be opened, without waiting."""
        self._requested.set()

    async def run(self, on_open: Callable[[], None]) -> None:
        """Keep the `HostNetwork` open from the first request until cancelled. Links and tables stay in the kernel."""
        await self._requested.wait()
        while True:
            try:
                await self._session(on_open)
            except SwarmError as error:
                if error.message != self._problem:
                    _log.warning("network_setup_failed", error=error.message)
                self._problem = error.message
                await self._clock.sleep(_RETRY_DELAY_S)

    def request_repair(self) -> None:
        """Request a check of the host's network state, without waiting."""
        self._repair_needed.set()

    def reopen(self) -> None:
        """Close and reopen the `HostNetwork` immediately, because its configuration has changed."""
        self._must_reopen = True
        self._repair_needed.set()

    async def open(self) -> None:
        """Wait until the `HostNetwork` is open.

        If `submit` is called right afterwards, no other call is queued before it.

        Raises:
            SwarmError: UNAVAILABLE if it cannot be opened now; the message says why.
        """
        self._requested.set()
        try:
            async with asyncio.timeout(_OPEN_TIMEOUT_S):
                while self._machine is None:  # `reopen` may close the `HostNetwork` before this task wakes up
                    await self._opened.wait()
        except TimeoutError as error:
            message = self._problem or "the node's networking is not ready yet"
            raise SwarmError(Code.UNAVAILABLE, message) from error

    def submit(self, change: Callable[[HostNetwork], T]) -> asyncio.Future[T]:
        """Run `change` with the `HostNetwork` on the thread. Calls run in submission order.

        Raises:
            SwarmError: UNAVAILABLE if it is not open; the message says why.
        """
        if self._machine is None:
            raise SwarmError(Code.UNAVAILABLE, self._problem or "the node's networking is still being set up")
        return asyncio.get_running_loop().run_in_executor(self._thread, change, self._machine)

    async def _session(self, on_open: Callable[[], None]) -> None:
        thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="networks")
        opening = thread.submit(self._make)
        is_worker_exiting = self._must_reopen = False
        try:
            self._machine = await asyncio.wrap_future(opening)
            self._thread, self._problem = thread, ""
            self._opened.set()
            on_open()
            self._checked.set()
            await keep_repaired(
                self._repair, self._repair_needed, self._clock, lambda: not self._must_reopen, self._removals
            )
        except asyncio.CancelledError:
            # Keep the DNAT rules: if swarmpyd is restarting, the load balancer is down too and would refuse clients.
            is_worker_exiting = True
            raise
        finally:
            self._opened.clear()
            self._machine = self._thread = None
            closing = asyncio.wrap_future(thread.submit(_close, opening, is_worker_exiting))
            thread.shutdown(wait=False)
            await run_to_completion(asyncio.wait([closing]))  # finish all queued work before reopening

    async def _repair(self) -> None:
        await self.submit(lambda machine: machine.sync())
        self._checked.set()


def _close(opening: Future[HostNetwork], keep_dnat: bool) -> None:
    """Close the `HostNetwork` if opening it succeeded, even if the caller stopped waiting for it."""
    if not opening.cancelled() and opening.exception() is None:
        opening.result().close(leads_on=keep_dnat)
