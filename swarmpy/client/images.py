"""Client calls for this node's images and for registries."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from contextlib import aclosing
from typing import IO, TYPE_CHECKING, Any, Final

from swarmpy.api.v1 import images_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.client.containers import PullStep
from swarmpy.errors import invalid
from swarmpy.model.base import Model
from swarmpy.model.spec.image import ImageDetail as ImageDetail
from swarmpy.model.spec.image import ImageLayer, LocalImage
from swarmpy.model.spec.image import RegisteredImage as RegisteredImage
from swarmpy.model.workload.service import RegistryAuth
from swarmpy.rpc.convert import fill, from_proto

if TYPE_CHECKING:
    from swarmpy.api.v1.images_pb2_grpc import ImagesAsyncStub  # exists only in the type stubs

TRANSFER_TIMEOUT_S: Final = 24 * 3600.0
"""Effectively unlimited: the duration of a pull, push, load or save depends on the network and the disk."""
REGISTRY_TIMEOUT_S: Final = 60.0
PIECE_BYTES: Final = 1 << 20


async def pieces_of(archive: IO[bytes], source: str) -> AsyncIterator[bytes]:
    """Yield a file's content in chunks for `load`. `source` names the file in error messages."""
    while True:
        try:
            chunk = await asyncio.to_thread(archive.read, PIECE_BYTES)
        except OSError as error:
            raise invalid(f"cannot read {source}: {(error.strerror or str(error)).lower()}") from error
        if not chunk:
            return
        yield chunk


class PulledImage(Model, frozen=True):
    """The result of a pull. `is_new` means that the name was unknown or referred to another image before."""

    name: str = ""
    digest: str = ""
    id: str = ""
    is_new: bool = False


class RemovedImages(Model, frozen=True):
    """The result of an image removal: the untagged names and the digests of the deleted images."""

    untagged: tuple[str, ...] = ()
    deleted: tuple[str, ...] = ()
    reclaimed_bytes: int = 0


class FileTree(Model, frozen=True):
    """Root file system import settings. `changes` are Dockerfile instructions; `platform` defaults to the node's."""

    changes: tuple[str, ...] = ()
    message: str = ""
    platform: str = ""


class FoundImage(Model, frozen=True):
    """A registry search result. Only Docker Hub provides more than the name."""

    name: str
    description: str = ""
    stars: int = 0
    official: bool = False
    automated: bool = False


class Images:
    """Image operations (`client.images`). An `image` is a name, a digest, or an ID prefix."""

    def __init__(self, stub: ImagesAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def pull(
        self,
        reference: str,
        *,
        platform: str = "",
        auth: RegistryAuth | None = None,
        watch: Callable[[PullStep], None] | None = None,
    ) -> PulledImage:
        """Pull an image from its registry. `watch` is a progress callback."""
        request = pb.PullImageRequest(reference=reference, platform=platform)
        _set_auth(request, auth)
        async with aclosing(
            self._call.stream(lambda: self._stub.Pull(request), _identity, TRANSFER_TIMEOUT_S)
        ) as responses:
            async for response in responses:
                if response.HasField("image"):
                    image = response.image
                    return PulledImage(image.name, image.digest, image.id, image.is_new)
                _report_progress(watch, response.step)
        raise AssertionError("the last response has the image")

    async def push(
        self, reference: str, *, auth: RegistryAuth | None = None, watch: Callable[[PullStep], None] | None = None
    ) -> str:
        """Push an image to the registry in its name, and return its digest."""
        request = pb.PushImageRequest(reference=reference)
        _set_auth(request, auth)
        async with aclosing(
            self._call.stream(lambda: self._stub.Push(request), _identity, TRANSFER_TIMEOUT_S)
        ) as responses:
            async for response in responses:
                if response.WhichOneof("answer") == "digest":
                    return str(response.digest)
                _report_progress(watch, response.step)
        raise AssertionError("the last response has the digest")

    async def get(self, image: str, *, platform: str = "") -> ImageDetail:
        """Return an image; `platform` selects one where the node has several under the name."""
        response = await self._call(self._stub.Get, pb.GetImageRequest(image=image, platform=platform))
        layers = tuple(from_proto(layer, ImageLayer) for layer in response.layers)
        return ImageDetail(from_proto(response.image, LocalImage), response.config, layers, response.driver)

    async def tag(self, image: str, name: str) -> str:
        """Tag an image and return the fully qualified new name."""
        return (await self._call(self._stub.Tag, pb.TagImageRequest(image=image, name=name))).name

    async def remove(self, image: str, *, force: bool = False) -> RemovedImages:
        return _to_removed_images(await self._call(self._stub.Remove, pb.RemoveImageRequest(image=image, force=force)))

    async def prune(
        self,
        *,
        every: bool = False,
        before: float = 0.0,
        labels: Mapping[str, str] | None = None,
        kept: Mapping[str, str] | None = None,
    ) -> RemovedImages:
        """Remove unused images: only untagged ones, or all of them with `every`.

        Args:
            before: only images added to the node before this Unix time; 0 for no limit.
            labels: only images with all of these labels; an empty value matches any value.
            kept: skip images with all of these labels.
        """
        request = pb.PruneImagesRequest(
            all=every, before=before, labels=dict(labels or {}), kept_labels=dict(kept or {})
        )
        return _to_removed_images(await self._call(self._stub.Prune, request, REGISTRY_TIMEOUT_S))

    async def load(
        self, pieces: AsyncIterator[bytes], *, name: str = "", source: str = "", tree: FileTree | None = None
    ) -> list[str]:
        """Load an archive and return the names of its images.

        Args:
            name: the name for the archive's only image; empty keeps the name in the archive.
            source: the archive's name in error messages.
            tree: import settings, if the archive is a plain root file system.
        """
        # Decompress on the client: the node reads the archive out of order, and each seek in a compressed one would
        # restart from the beginning. The import is lazy because few commands need it.
        from swarmpy.util.archive.compression import decompress_stream

        async def requests() -> AsyncIterator[pb.LoadImagesRequest]:
            file_tree = None
            if tree is not None:
                file_tree = pb.FileTree(changes=tree.changes, message=tree.message, platform=tree.platform)
            yield pb.LoadImagesRequest(name=name, source=source, tree=file_tree)
            async for chunk in decompress_stream(pieces, source or "the archive"):
                for at in range(0, len(chunk), PIECE_BYTES):
                    yield pb.LoadImagesRequest(data=chunk[at : at + PIECE_BYTES])

        return list((await self._call.upload(self._stub.Load, requests(), TRANSFER_TIMEOUT_S)).names)

    async def save(self, images: Sequence[str], *, platform: str = "") -> AsyncGenerator[bytes]:
        """Yield an archive of the images, in a format that other tools can load."""
        request = pb.SaveImagesRequest(images=images, platform=platform)
        async with aclosing(
            self._call.stream(lambda: self._stub.Save(request), _identity, TRANSFER_TIMEOUT_S)
        ) as responses:
            async for response in responses:
                yield response.data

    async def search(self, term: str, limit: int = 25) -> list[FoundImage]:
        """Search Docker Hub for images, or the registry whose address `term` starts with."""
        request = pb.SearchImagesRequest(term=term, limit=limit)
        response = await self._call(self._stub.Search, request, REGISTRY_TIMEOUT_S)
        return [from_proto(image, FoundImage) for image in response.images]

    async def login(self, auth: RegistryAuth) -> RegistryAuth:
        """Verify credentials with a registry, and return the credentials to store."""
        request = pb.LoginRequest()
        fill(request.auth, auth)
        return from_proto((await self._call(self._stub.Login, request, REGISTRY_TIMEOUT_S)).keep, RegistryAuth)

    async def resolve(self, reference: str, *, auth: RegistryAuth | None = None) -> str:
        """Return the reference pinned to its current digest in the registry."""
        return (await self.registered(reference, auth=auth)).reference

    async def tags(self, reference: str, *, auth: RegistryAuth | None = None) -> tuple[str, ...]:
        """Return the tags of the reference's repository in its registry."""
        request = pb.ResolveImageRequest(reference=reference)
        _set_auth(request, auth)
        return tuple((await self._call(self._stub.Tags, request, REGISTRY_TIMEOUT_S)).tags)

    async def registered(
        self,
        reference: str,
        *,
        auth: RegistryAuth | None = None,
        platforms: bool = False,
        volumes: bool = False,
        manifests: bool = False,
    ) -> RegisteredImage:
        """Look up a reference's manifest in its registry. The flags also fetch those parts of the image."""
        request = pb.ResolveImageRequest(reference=reference, platforms=platforms, volumes=volumes, manifests=manifests)
        _set_auth(request, auth)
        response = await self._call(self._stub.Resolve, request, REGISTRY_TIMEOUT_S)
        return RegisteredImage(
            reference=response.reference,
            digest=response.digest,
            media_type=response.media_type,
            size_bytes=response.size_bytes,
            platforms=tuple(response.platforms),
            volumes=tuple(response.volumes),
            manifests=dict(response.manifests),
            database=response.database,
        )

    async def list(self) -> list[LocalImage]:
        """Return all images, the newest first."""
        response = await self._call(self._stub.List, pb.ListImagesRequest())
        return [from_proto(image, LocalImage) for image in response.images]


def _set_auth(request: Any, auth: RegistryAuth | None) -> None:
    if auth is not None:
        fill(request.auth, auth)


def _report_progress(watch: Callable[[PullStep], None] | None, step: Any) -> None:
    if watch is not None:
        watch(PullStep(step.reference, step.digest, step.stage, step.done_bytes, step.total_bytes))


def _to_removed_images(response: pb.RemoveImagesResponse) -> RemovedImages:
    return RemovedImages(tuple(response.untagged), tuple(response.deleted), response.reclaimed_bytes)


def _identity(response: Any) -> Any:
    return response
