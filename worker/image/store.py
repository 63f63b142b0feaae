"""Pulling images on demand, and creating container snapshots from them."""

from __future__ import annotations

import asyncio
import random
import weakref
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.registry.client import RegistryClient
from swarmpy.registry.credentials import Credentials, FixedKeychain
from swarmpy.registry.platforms import Platform, host_platform
from swarmpy.registry.reference import Reference, parse_reference
from swarmpy.registry.settings import RegistrySettings
from swarmpy.registry.transport import RegistryRetryPolicy, RetryCallback
from swarmpy.util.clock import Clock
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.containerd.types import ImageRecord, Mount, SnapshotUsage
from swarmpy.worker.image.access import is_allowed, with_stack
from swarmpy.worker.image.catalog import ImageCatalog
from swarmpy.worker.image.fetch import ImageSource, PullSource
from swarmpy.worker.image.local import LocalImages
from swarmpy.worker.image.peers import ImagePeers
from swarmpy.worker.image.pull import Puller, PullJob
from swarmpy.worker.image.rate_limits import RateLimitBackoff
from swarmpy.worker.image.single_flight import SingleFlight
from swarmpy.worker.image.types import (
    ROOT_LABEL,
    Image,
    ProgressCallback,
    PullEvent,
    PullStage,
    RootfsSnapshot,
    to_registry_descriptor,
)
from swarmpy.worker.image.unpack import LayerUnpacker, UnpackLimits

OWNER_LABEL: Final = "swarmpy.snapshot"
"""Label on the snapshots created by `snapshot` and `view`, which `snapshots` filters by."""


@dataclass(frozen=True, slots=True)
class _PullRequest:
    """The arguments of a pull. Concurrent requests with equal arguments share one pull."""

    name: Reference
    platform: Platform
    auth: Credentials | None
    refresh: bool
    for_service: bool
    retry_policy: RegistryRetryPolicy | None
    stack: str


class ImageStore:
    """Provides images and container snapshots for one containerd namespace and storage driver.

    Safe for concurrent tasks. No essential state is in memory, so a new worker continues from what containerd has.
    """

    def __init__(
        self,
        client: ContainerdConnection,
        snapshotter: str,
        settings: RegistrySettings,
        *,
        clock: Clock,
        rng: random.Random,
        platform: Platform | None = None,
        retry_policy: RegistryRetryPolicy | None = None,
        peers: ImagePeers | None = None,
    ) -> None:
        """`peers` is the source of swarm images; without it, they cannot be pulled."""
        self._peers = peers
        self.snapshotter = snapshotter
        self.platform = platform or host_platform()
        self.local = LocalImages(client, snapshotter)
        self.catalog = ImageCatalog(client, self.local, self.platform)
        self.keep_versions = settings.keep_versions
        self.pulled = asyncio.Event()
        """Set when a pull has ended, also in failure; the garbage collector clears it."""
        self._client = client
        self._holds = self.catalog.holds
        self._settings = settings
        self._clock = clock
        self._rng = rng
        self._retry_policy = retry_policy
        self._snapshots = client.snapshots(snapshotter)
        limits = UnpackLimits(settings.max_unpacked_layer_bytes, settings.max_unpacked_image_bytes)
        self.unpacker = LayerUnpacker(snapshotter, limits, clock)
        self._puller = Puller(
            client,
            self.local,
            self.unpacker,
            clock,
            driver=snapshotter,
            max_concurrent=settings.layers_at_once,
            holds=self._holds,
        )
        self._backoff = RateLimitBackoff(clock)
        self._pulls: SingleFlight[Image] = SingleFlight()
        self._lookups: SingleFlight[Image | None] = SingleFlight(share_failures=False)
        # Pulls of one name share a lease, so those with different credentials or platforms are serialized.
        self._pull_locks: weakref.WeakValueDictionary[str, asyncio.Lock] = weakref.WeakValueDictionary()
        self._watchers: dict[str, list[ProgressCallback]] = {}

    async def ensure(
        self,
        reference: str,
        *,
        platform: Platform | None = None,
        auth: Credentials | None = None,
        refresh: bool = False,
        watch: ProgressCallback | None = None,
        for_service: bool = False,
        retry_policy: RegistryRetryPolicy | None = None,
        stack: str = "",
    ) -> Image:
        """Return the image, pulling and unpacking it if it is missing. Concurrent identical requests share one pull.

        If the pulling caller is cancelled, another waiter takes over. A local image is returned to any caller, with or
        without credentials.

        Args:
            refresh: resolve the tag at the registry again, even if the image is present.
            for_service: lets garbage collection remove what this call pulls.
            retry_policy: replaces the default timeouts of the pull.
            stack: the service's stack. An image that is pulled with credentials is recorded as private to that stack.

        Raises:
            SwarmError: INVALID_ARGUMENT for a bad reference; registry or containerd errors. After a retryable error,
                the next attempt resumes the download.
        """
        name = parse_reference(reference).canonical()
        record = str(name)
        wanted = platform or self.platform
        if not refresh and (found := await self._lookup(record, wanted)) is not None:
            if watch is not None:
                watch(PullEvent(record, PullStage.DONE))
            return found
        watchers = self._watchers.setdefault(record, [])
        if watch is not None:
            watch(PullEvent(record, PullStage.WAITING))
            watchers.append(watch)
        request = _PullRequest(name, wanted, auth, refresh, for_service, retry_policy or self._retry_policy, stack)
        try:
            return await self._pulls.run(request, lambda: self._pull_serialized(request))
        finally:
            if watch is not None:
                watchers.remove(watch)
            if not watchers:
                self._watchers.pop(record, None)

    async def _lookup(self, record: str, wanted: Platform) -> Image | None:
        """Return the image if it is present. Concurrent lookups, as from a service's tasks, share one query."""
        return await self._lookups.run((record, wanted), lambda: self._find_ready(record, wanted))

    async def _find_ready(self, record: str, wanted: Platform) -> Image | None:
        async with self._holds.lock:
            return await self.local.find_ready(record, wanted)

    def registry(
        self,
        name: Reference,
        auth: Credentials | None,
        retry_policy: RegistryRetryPolicy | None,
        on_retry: RetryCallback | None = None,
    ) -> RegistryClient:
        """Return a client for the registry in `name`. The caller must close it."""
        keychain = FixedKeychain({name.domain: auth} if auth else {})
        return RegistryClient(
            self._settings, keychain, clock=self._clock, rng=self._rng, retry_policy=retry_policy, on_retry=on_retry
        )

    async def allow_stack(self, image: Image, stack: str) -> None:
        """Record that a stack may run a private image, unless the image's name now points to another image."""
        async with self._holds.lock:
            record = await self.local.find_record(image.name)
            if record is not None and record.target.digest == image.digest and not is_allowed(record.labels, stack):
                await self._client.images.put(ImageRecord(record.name, record.target, with_stack(record.labels, stack)))

    async def has_image(self, reference: str) -> bool:
        """Return whether the image is present and unpacked for this platform."""
        name = parse_reference(reference)
        record = str(name.canonical())
        return await self.local.find_ready(record, self.platform) is not None

    async def snapshot(self, key: str, image: Image) -> RootfsSnapshot:
        """Create the writable snapshot `key` on an image, or return the existing one.

        It is exempt from garbage collection until `remove_snapshot` is called.
        """
        return await self._prepare(key, image, writable=True)

    async def view(self, key: str, image: Image) -> tuple[Mount, ...]:
        """Create a read-only snapshot `key` of an image, or return the existing one."""
        return (await self._prepare(key, image, writable=False)).mounts

    async def mounts(self, key: str) -> tuple[Mount, ...]:
        """Return the mounts of an existing snapshot. Raises NOT_FOUND if there is none."""
        return await self._snapshots.mounts(key)

    async def remove_snapshot(self, key: str) -> None:
        """Remove a snapshot, if it exists, and stop protecting its images from garbage collection."""
        await self._remove(key)
        self._holds.release(key, self._clock.now())

    async def _remove(self, key: str) -> None:
        try:
            await self._snapshots.remove(key)
        except SwarmError as error:
            if error.code is not Code.NOT_FOUND:
                raise

    async def snapshots(self) -> tuple[str, ...]:
        """Return the keys of the existing snapshots that `snapshot` and `view` created."""
        return tuple(found.name for found in await self._snapshots.list(f'labels."{OWNER_LABEL}"'))

    async def usage(self, key: str) -> SnapshotUsage:
        """Measure the bytes and inodes that a container's snapshot uses."""
        return await self._snapshots.usage(key)

    async def _prepare(self, key: str, image: Image, *, writable: bool) -> RootfsSnapshot:
        labels = {ROOT_LABEL: datetime.fromtimestamp(self._clock.now(), UTC).isoformat(), OWNER_LABEL: "container"}
        make = self._snapshots.prepare if writable else self._snapshots.view
        try:
            return RootfsSnapshot(await make(key, image.chain_id, labels), is_new=True)
        except SwarmError as error:
            if error.code is not Code.ALREADY_EXISTS:
                raise
        found = await self._snapshots.stat(key)
        if found.parent == image.chain_id:
            return RootfsSnapshot(await self._snapshots.mounts(key), is_new=False)
        # An earlier attempt created the snapshot from an older image. Nothing has run in the snapshot, so recreate it.
        await self._remove(key)
        return RootfsSnapshot(await make(key, image.chain_id, labels), is_new=True)

    async def _pull_serialized(self, request: _PullRequest) -> Image:
        lock = self._pull_locks.setdefault(str(request.name), asyncio.Lock())
        async with lock:
            try:
                return await self._pull(request)
            finally:
                self.pulled.set()

    async def _pull(self, request: _PullRequest) -> Image:
        requested, record, wanted = request.name, str(request.name), request.platform
        if not request.refresh:
            # Another caller may have pulled the image during the wait for the lock. An incomplete image is pulled again
            # by its existing digest.
            if (found := await self._find_ready(record, wanted)) is not None:
                return found
            if (existing := await self.local.find_record(record)) is not None:
                target = to_registry_descriptor(existing.target)
                if (restored := await self._puller.restore_snapshots(record, target, wanted)) is not None:
                    return restored
                requested = requested.with_digest(target.digest)

        def on_retry(error: BaseException) -> None:
            self._notify_watchers(PullEvent(record, PullStage.WAITING, trouble=str(error)))

        opened: AbstractAsyncContextManager[ImageSource]
        if self._peers is not None and is_swarm_image(record):
            opened, private_to = self._peers.open(str(requested)), None
        else:
            opened = self.registry(requested, request.auth, request.retry_policy, on_retry)
            private_to = request.stack if request.auth else None
        async with opened as registry:
            source = PullSource(registry, requested)
            job = PullJob(source, record, wanted, self._notify_watchers, request.for_service, private_to)
            with self._backoff.attempt(record, request.auth) if request.for_service else nullcontext():
                return await self._puller.pull(job)

    def _notify_watchers(self, event: PullEvent) -> None:
        for watch in tuple(self._watchers.get(event.reference, ())):
            watch(event)
