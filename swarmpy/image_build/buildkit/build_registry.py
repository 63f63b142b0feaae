"""The registry of running and recently finished builds, through which the RPCs of one build find each other."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator
from typing import Final

from swarmpy.errors import invalid, precondition
from swarmpy.image_build.buildkit.api import control_pb2, gateway_pb2
from swarmpy.image_build.buildkit.waitable_names import ChangeSignal, WaitableNameTable

_MAX_QUEUED_UPDATES: Final = 64
_MAX_FINISHED_BUILDS: Final = 64


class BuildStatusQueue:
    """A bounded queue of a build's status updates that its client has not read yet.

    When it is full, `put` waits if a client is reading; otherwise the oldest update is dropped.
    """

    def __init__(self) -> None:
        self._queue: deque[control_pb2.StatusResponse] = deque(maxlen=_MAX_QUEUED_UPDATES)
        self._change = ChangeSignal()
        self._listeners = 0
        self.is_closed = False

    async def put(self, status: control_pb2.StatusResponse) -> None:
        while self._listeners and len(self._queue) == _MAX_QUEUED_UPDATES:
            await self._change.wait()
        self._queue.append(status)
        self._change.notify()

    def end(self) -> None:
        self.is_closed = True
        self._change.notify()

    async def read(self) -> AsyncGenerator[control_pb2.StatusResponse]:
        """Yield status updates until the build has ended."""
        self._listeners += 1
        try:
            while self._queue or not self.is_closed:
                if self._queue:
                    status = self._queue.popleft()
                    self._change.notify()
                    yield status
                else:
                    await self._change.wait()
        finally:
            self._listeners -= 1
            self._change.notify()


class Build:
    """The state of one build: its request, status queue, the client's `Return` request, and the resulting image ID."""

    def __init__(self, request: control_pb2.SolveRequest) -> None:
        self.request = request
        self.returned: asyncio.Future[gateway_pb2.ReturnRequest] = asyncio.get_running_loop().create_future()
        self.statuses = BuildStatusQueue()
        self.image_id = ""


class BuildRegistry:
    """The builds by their client-assigned IDs, across all connections."""

    def __init__(self) -> None:
        self._builds: WaitableNameTable[Build] = WaitableNameTable()
        self._ended: deque[Build] = deque()

    def start(self, request: control_pb2.SolveRequest) -> Build:
        """Register a new build. The caller must `end` it."""
        previous = self._builds.get(request.ref)
        if previous is not None and not previous.statuses.is_closed:
            raise invalid(f"build {request.ref!r} already exists")
        build = Build(request)
        self._builds.put(request.ref, build)
        return build

    async def find(self, ref: str) -> Build:
        """Return a running or recently finished build, waiting briefly for it to start.

        Raises:
            SwarmError: FAILED_PRECONDITION, it does not start in time.
        """
        build = await self._builds.find(ref)
        if build is None:
            raise precondition(f"build {ref!r} has not started")
        return build

    def end(self, build: Build) -> None:
        """Mark a build as finished. It is kept until newer builds evict it, since a status request may arrive late."""
        build.statuses.end()
        self._ended.append(build)
        if len(self._ended) > _MAX_FINISHED_BUILDS:
            oldest = self._ended.popleft()
            self._builds.remove(oldest.request.ref, oldest)
