"""The Images gRPC service on node.sock: a thin adapter over the image components."""

from __future__ import annotations

import math
import random
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, TypeVar, cast

from swarmpy.api.v1 import containers_pb2, images_pb2_grpc, types_pb2
from swarmpy.api.v1 import images_pb2 as pb
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.errors import SwarmError, invalid
from swarmpy.event_bus import EventBus
from swarmpy.model.spec.labels import PruneFilter
from swarmpy.registry.client import RegistryClient
from swarmpy.registry.credentials import Credentials, FixedKeychain, Keychain
from swarmpy.registry.image_volumes import fetch_volumes
from swarmpy.registry.index_manifests import fetch_manifests
from swarmpy.registry.manifests import Index, decode
from swarmpy.registry.node_settings import read_registry_settings
from swarmpy.registry.platforms import Platform, host_platform, parse_platform
from swarmpy.registry.reference import Reference, parse_reference
from swarmpy.registry.search import search
from swarmpy.registry.transport import RegistryRetryPolicy
from swarmpy.rpc.convert import to_proto
from swarmpy.util.clock import Clock
from swarmpy.worker.concurrency.fairness import iterate_cooperatively
from swarmpy.worker.image.api import ImageApi
from swarmpy.worker.image.catalog import ImageRemovalResult
from swarmpy.worker.image.config import ImageConfig
from swarmpy.worker.image.progress import run_with_progress
from swarmpy.worker.image.rootfs_archive import RootfsImportOptions
from swarmpy.worker.image.types import PullEvent

# ruff: noqa: N802  # the methods have the names that the proto gives them

CHUNK_BYTES: Final = 1 << 20
QUERY_RETRY_POLICY: Final = RegistryRetryPolicy(connect_s=5.0, idle_s=10.0, call_s=10.0, attempts=2)
"""Short timeouts for interactive registry queries."""
T = TypeVar("T")


class ImagesServicer(images_pb2_grpc.ImagesServicer):
    """The Images gRPC service. The node's registry settings are read from `state_dir`.

    `on_prune_all` is called before a prune of all unused images, without filters.
    """

    def __init__(
        self,
        api: ImageApi,
        state_dir: Path,
        *,
        on_prune_all: Callable[[], Awaitable[None]],
        events: EventBus,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._on_prune_all = on_prune_all
        self._api = api
        self._events = events
        self._state_dir = state_dir
        self._clock = clock
        self._rng = rng

    def _registry(self, keychain: Keychain | None = None) -> RegistryClient:
        return RegistryClient(
            read_registry_settings(self._state_dir),
            keychain,
            clock=self._clock,
            rng=self._rng,
            retry_policy=QUERY_RETRY_POLICY,
        )

    async def Pull(self, request: pb.PullImageRequest, context: Any) -> None:  # type: ignore[override]  # a coroutine that writes its responses
        api = self._api
        platform = _optional_platform(request.platform)

        async def send_progress(event: PullEvent) -> None:
            await context.write(pb.PullImageResponse(step=_pull_event_to_proto(event)))

        pulled = await run_with_progress(
            lambda watch: api.pull(
                request.reference, platform=platform, auth=_credentials_from_proto(request.auth), watch=watch
            ),
            send_progress,
            self._clock,
        )
        image = pulled.image
        self._publish_event("pull", image.name)
        pulled_image = pb.PulledImage(
            name=image.name, digest=image.digest, id=image.config_digest, is_new=pulled.is_new
        )
        await context.write(pb.PullImageResponse(image=pulled_image))

    async def Push(self, request: pb.PushImageRequest, context: Any) -> None:  # type: ignore[override]  # a coroutine that writes its responses
        components = await self._api.components()

        async def send_progress(event: PullEvent) -> None:
            await context.write(pb.PushImageResponse(step=_pull_event_to_proto(event)))

        digest = await run_with_progress(
            lambda watch: components.pusher.push(
                request.reference, auth=_credentials_from_proto(request.auth), watch=watch
            ),
            send_progress,
            self._clock,
        )
        self._publish_event("push", request.reference)
        await context.write(pb.PushImageResponse(digest=digest))

    async def List(self, request: pb.ListImagesRequest, context: Any) -> pb.ListImagesResponse:
        response = pb.ListImagesResponse()
        async for image in iterate_cooperatively(await self._api.list_images()):
            response.images.append(cast(pb.LocalImage, to_proto(image)))
        return response

    async def Get(self, request: pb.GetImageRequest, context: Any) -> pb.GetImageResponse:
        found = await self._api.get(request.image, _optional_platform(request.platform))
        return pb.GetImageResponse(
            image=cast(pb.LocalImage, to_proto(found.image)),
            config=found.raw_config,
            layers=[cast(pb.ImageLayer, to_proto(layer)) for layer in found.layers],
            driver=found.driver,
        )

    async def Tag(self, request: pb.TagImageRequest, context: Any) -> pb.TagImageResponse:
        components = await self._api.components()
        name, image_id = await components.catalog.tag(request.image, request.name)
        self._publish_event("tag", name, image_id)
        return pb.TagImageResponse(name=name)

    async def Remove(self, request: pb.RemoveImageRequest, context: Any) -> pb.RemoveImagesResponse:
        components = await self._api.components()
        return self._report_removal(await components.catalog.remove(request.image, force=request.force))

    async def Prune(self, request: pb.PruneImagesRequest, context: Any) -> pb.RemoveImagesResponse:
        components = await self._api.components()
        requested = PruneFilter(dict(request.labels), dict(request.kept_labels), request.before or math.inf)
        if request.all and requested == PruneFilter({}, {}, math.inf):
            await self._on_prune_all()
        return self._report_removal(await components.catalog.prune(requested, every=request.all))

    async def Load(self, requests: AsyncIterator[pb.LoadImagesRequest], context: Any) -> pb.LoadImagesResponse:
        api = self._api
        first = await anext(requests, None)
        if first is None:
            raise invalid("the request contains no archive; send its bytes in chunks")

        async def pieces() -> AsyncIterator[bytes]:
            yield first.data
            async for request in requests:
                yield request.data

        display_name = first.source or "the archive"
        tree = self._rootfs_options(first.tree) if first.HasField("tree") else None
        images = await api.load(pieces(), name=first.name, called=display_name, tree=tree)
        for image in images:
            self._publish_event("load" if tree is None else "import", image.name, image.config_digest)
        return pb.LoadImagesResponse(names=[parse_reference(image.name).familiar() for image in images])

    async def Save(self, request: pb.SaveImagesRequest, context: Any) -> AsyncGenerator[pb.SaveImagesResponse]:
        components = await self._api.components()
        buffer = bytearray()
        async for chunk in components.exporter.save(tuple(request.images), _optional_platform(request.platform)):
            buffer += chunk
            while len(buffer) >= CHUNK_BYTES:
                yield pb.SaveImagesResponse(data=bytes(buffer[:CHUNK_BYTES]))
                del buffer[:CHUNK_BYTES]
        yield pb.SaveImagesResponse(data=bytes(buffer))

    async def Resolve(self, request: pb.ResolveImageRequest, context: Any) -> pb.ResolveImageResponse:
        name = parse_reference(request.reference)
        async with self._registry(_keychain(name, request.auth)) as registry:
            found = await _without_retry(registry.resolve(name))
            pinned = name.with_digest(found.digest)
            platforms = await _without_retry(_fetch_platforms(registry, pinned)) if request.platforms else ()
            declared = await _without_retry(fetch_volumes(registry, pinned)) if request.volumes else None
            manifests = await _without_retry(fetch_manifests(registry, pinned)) if request.manifests else {}
        return pb.ResolveImageResponse(
            reference=replace(name, digest=found.digest).familiar(),
            digest=found.digest,
            media_type=found.media_type,
            size_bytes=found.size,
            platforms=map(str, platforms),
            volumes=declared.volumes if declared else (),
            database=declared.database if declared else "",
            manifests=manifests,
        )

    async def Tags(self, request: pb.ResolveImageRequest, context: Any) -> pb.ImageTagsResponse:
        name = parse_reference(request.reference)
        async with self._registry(_keychain(name, request.auth)) as registry:
            return pb.ImageTagsResponse(tags=await _without_retry(registry.tags(name)))

    async def Search(self, request: pb.SearchImagesRequest, context: Any) -> pb.SearchImagesResponse:
        async with self._registry() as registry:
            found = await _without_retry(search(registry, request.term, request.limit))
        response = pb.SearchImagesResponse()
        for result in found:
            response.images.add(
                name=result.name,
                description=result.description or "",
                stars=result.star_count,
                official=result.is_official,
                automated=result.is_automated,
            )
        return response

    async def Login(self, request: pb.LoginRequest, context: Any) -> pb.LoginResponse:
        auth = request.auth
        credentials = Credentials(auth.username, auth.password, auth.identity_token, auth.registry_token)
        async with self._registry() as registry:
            to_store = await _without_retry(registry.login(auth.registry, credentials))
        return pb.LoginResponse(
            keep=types_pb2.RegistryAuth(
                registry=auth.registry,
                username=to_store.username,
                password=to_store.password,
                identity_token=to_store.identity_token,
            )
        )

    def _rootfs_options(self, requested: pb.FileTree) -> RootfsImportOptions:
        platform = parse_platform(requested.platform) if requested.platform else host_platform()
        created = format_timestamp(self._clock.now())
        return RootfsImportOptions(platform, created, tuple(requested.changes), requested.message)

    def _report_removal(self, removed: ImageRemovalResult) -> pb.RemoveImagesResponse:
        for name, image_id in zip(removed.untagged, removed.ids, strict=True):
            self._publish_event("untag", name, image_id)
        for image_id in removed.deleted:
            self._publish_event("delete", image_id, image_id)
        return pb.RemoveImagesResponse(
            untagged=removed.untagged, deleted=removed.deleted, reclaimed_bytes=removed.reclaimed_bytes
        )

    def _publish_event(self, action: str, image: str, image_id: str = "") -> None:
        """Publish an image event, using the image's short name, or its digest if it has no name left.

        Args:
            image_id: empty for pull and push events, which identify the image by name.
        """
        name = image if image.startswith("sha256:") else parse_reference(image).familiar()
        self._events.emit("image", action, image_id or name, name=name)


async def _without_retry(query: Awaitable[T]) -> T:
    """Await a registry query and mark any error as non-retryable, since the registry client has already retried."""
    try:
        return await query
    except SwarmError as error:
        raise SwarmError(error.code, error.message, retryable=False, reason=error.reason) from error


async def _fetch_platforms(registry: RegistryClient, name: Reference) -> list[Platform]:
    """Return the platforms that the registry offers for an image name."""
    description = f"the manifest of {name.familiar()}"
    found, raw = await registry.manifest(name)
    document = decode(raw, found.media_type, description)
    if isinstance(document, Index):
        offered = (row.platform.as_platform() for row in document.manifests if row.platform is not None)
        return [platform for platform in offered if platform is not None]
    return [ImageConfig.decode(await registry.blob_bytes(name, document.config), description).platform]


def _optional_platform(text: str) -> Platform | None:
    return parse_platform(text) if text else None


def _credentials_from_proto(auth: types_pb2.RegistryAuth) -> Credentials | None:
    credentials = Credentials(auth.username, auth.password, auth.identity_token, auth.registry_token)
    return credentials if credentials != Credentials() else None


def _keychain(name: Reference, auth: types_pb2.RegistryAuth) -> Keychain | None:
    """Return a keychain with the request's credentials, or None if it has none, to use the node's own."""
    credentials = _credentials_from_proto(auth)
    return FixedKeychain({name.domain: credentials}) if credentials is not None else None


def _pull_event_to_proto(event: PullEvent) -> containers_pb2.PullStep:
    return containers_pb2.PullStep(
        reference=event.reference,
        digest=event.digest,
        stage=event.stage.value,
        done_bytes=event.done_bytes,
        total_bytes=event.total_bytes,
    )
