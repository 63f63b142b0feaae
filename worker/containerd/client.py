"""The top-level containerd client, which bundles the per-service clients."""

from __future__ import annotations

import asyncio
from collections import deque
from pathlib import Path
from types import TracebackType
from typing import Final, Self

import grpc.aio
from google.protobuf.empty_pb2 import Empty

from swarmpy.errors import Code, SwarmError
from swarmpy.util.clock import SystemClock
from swarmpy.util.retry import retry
from swarmpy.worker.containerd.api.version_pb2_grpc import VersionStub
from swarmpy.worker.containerd.containers import Containers
from swarmpy.worker.containerd.content import ContentStoreClient
from swarmpy.worker.containerd.events import Events
from swarmpy.worker.containerd.images import Images
from swarmpy.worker.containerd.leases import LeasesClient
from swarmpy.worker.containerd.snapshots import LayerDiffClient, SnapshotsClient
from swarmpy.worker.containerd.system import IntrospectionClient, NamespacesClient
from swarmpy.worker.containerd.tasks import Tasks
from swarmpy.worker.containerd.transport import LEASE_KEY, NAMESPACE_KEY, Metadata, Transport, open_channel
from swarmpy.worker.containerd.types import Version

_POLL_INTERVAL_S: Final = 0.02


class ContainerdConnection:
    """A client for one containerd namespace, over a single connection that reconnects automatically.

    Every call can raise SwarmError. UNAVAILABLE means that containerd is down and may be back soon.
    """

    def __init__(self, socket: Path, namespace: str, channel: grpc.aio.Channel, *, lease: str = "") -> None:
        self.socket = socket
        self.namespace = namespace
        self.lease = lease
        metadata: Metadata = ((NAMESPACE_KEY, namespace),)
        self._transport = Transport(channel, (*metadata, (LEASE_KEY, lease)) if lease else metadata)
        self._owns_channel = not lease
        self._version = VersionStub(channel)
        self.containers = Containers(self._transport)
        self.tasks = Tasks(self._transport)
        self.content = ContentStoreClient(self._transport)
        self.images = Images(self._transport)
        self.diff = LayerDiffClient(self._transport)
        self.leases = LeasesClient(self._transport)
        self.events = Events(self._transport, namespace)
        self.namespaces = NamespacesClient(self._transport)
        self.introspection = IntrospectionClient(self._transport)

    @classmethod
    def connect(cls, socket: Path, namespace: str) -> Self:
        """Create a client. It needs a running event loop, and connects on the first call."""
        return cls(socket, namespace, open_channel(socket))

    def with_lease(self, lease_id: str) -> Self:
        """Return a client on the same connection that adds everything it creates to an existing lease."""
        return type(self)(self.socket, self.namespace, self._transport.channel, lease=lease_id)

    def snapshots(self, driver: str) -> SnapshotsClient:
        """Return the snapshot client for a storage driver."""
        return SnapshotsClient(self._transport, driver)

    async def version(self) -> Version:
        """Return containerd's version."""
        response = await self._transport.call(self._version.Version, Empty(), "get the containerd version")
        return Version(response.version, response.revision)

    async def wait_until_serving(self, deadline_s: float) -> Version:
        """Wait until containerd responds, and return its version.

        Raises:
            SwarmError: UNAVAILABLE if it does not respond within `deadline_s`.
        """
        last_error: deque[SwarmError] = deque(maxlen=1)
        try:
            async with asyncio.timeout(deadline_s):
                return await retry(
                    self.version,
                    SystemClock(),
                    when=lambda error: error.retryable,
                    delay_s=_POLL_INTERVAL_S,
                    on_retry=last_error.append,
                )
        except TimeoutError as error:
            detail = f": {last_error[0]}" if last_error else ""
            raise SwarmError(
                Code.UNAVAILABLE, f"containerd did not respond at {self.socket} within {deadline_s:g} s{detail}"
            ) from error

    async def close(self) -> None:
        """Close the connection. Does nothing for a leased client, which shares its parent's connection."""
        if self._owns_channel:
            await self._transport.channel.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()
