"""The upload of a large image in parts, so that packing, sending, checking and copying its layers overlap.

A part is the layers of an image from its base up to some point. For an image with the new layers A, B and C:

    the client packs       A  B  C
    the client sends          A  B  C
    a node unpacks               A  B  C
    a second node copies            A  B  C

The upload of the whole image then finds its layers in the swarm, and only adds the manifest.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from swarmpy.errors import SwarmError
from swarmpy.util.aio.exception_groups import unwrap_exception_group

if TYPE_CHECKING:
    from swarmpy.client.swarm_images import ImageUpload
    from swarmpy.deploy.packing.layers import PackedLayer
    from swarmpy.model.spec.swarm_image import ImageBlob

LayerCheck = Callable[[Path], Awaitable[None]]

MIN_PART_BYTES: Final = 8 << 20
"""The minimum compressed size of the new layers that are uploaded early, as one part of an image.

A smaller amount is not worth the extra round trips, so it is sent at the end, with the manifest.
"""


def split_parts(layers: Sequence[ImageBlob], known: Mapping[str, ImageBlob]) -> list[tuple[ImageBlob, ...]]:
    """Return the prefixes of `layers` to upload before the rest of the image.

    Each prefix adds at least `MIN_PART_BYTES` of layers that are not in `known`. `layers` may be incomplete, because
    appending layers never changes the earlier prefixes.
    """
    parts, new_bytes = [], 0
    for count, layer in enumerate(layers, 1):
        new_bytes += 0 if layer.diff_id in known else layer.size_bytes
        if new_bytes >= MIN_PART_BYTES:
            parts.append(tuple(layers[:count]))
            new_bytes = 0
    return parts


class _PartSender:
    def __init__(
        self, upload: ImageUpload, name: str, known: Mapping[str, ImageBlob], *, reuse: bool, check: LayerCheck | None
    ) -> None:
        self._upload, self._name, self._known, self._check = upload, name, known, check
        self._paths: dict[str, Path] = {}
        self._same_content = {blob.content_digest: blob for blob in known.values()} if reuse else {}
        self._blobs = dict(known)
        self._queued_count = 0
        # The queues are bounded by the number of an image's layers. A None item marks the end of a queue.
        self.unsent: asyncio.Queue[tuple[ImageBlob, ...] | None] = asyncio.Queue()
        self._uncommitted: asyncio.Queue[str | None] = asyncio.Queue()

    def add(self, layer: PackedLayer, diff_ids: Sequence[str]) -> None:
        self._upload.add_file(layer.blob.digest, layer.path)
        self._paths[layer.blob.digest] = layer.path
        self._blobs[layer.blob.diff_id] = self._same_content.get(layer.blob.content_digest, layer.blob)
        ready = [self._blobs[diff_id] for diff_id in itertools.takewhile(self._blobs.__contains__, diff_ids)]
        for part in split_parts(ready, self._known)[self._queued_count :]:
            self.unsent.put_nowait(part)
            self._queued_count += 1

    async def run(self) -> None:
        # Ignore errors, because sending parts early is only an optimization. The upload of the whole image follows. It
        # sends again what has failed here, and raises the error if it fails too.
        with contextlib.suppress(SwarmError), unwrap_exception_group():
            async with asyncio.TaskGroup() as group:
                group.create_task(self._commit())
                while (part := await self.unsent.get()) is not None:
                    for blob in part:
                        if self._check is not None and blob.digest in self._paths:
                            await self._check(self._paths[blob.digest])
                    self._uncommitted.put_nowait(await self._upload.write_part(self._name, part))
                self._uncommitted.put_nowait(None)

    async def _commit(self) -> None:
        while (part_id := await self._uncommitted.get()) is not None:
            await self._upload.commit_part(part_id)


@contextlib.asynccontextmanager
async def send_parts(
    upload: ImageUpload,
    name: str,
    known: Mapping[str, ImageBlob],
    *,
    reuse: bool = False,
    check: LayerCheck | None = None,
) -> AsyncIterator[Callable[[PackedLayer, Sequence[str]], None]]:
    """Upload an image's layers in parts while its later layers are still being packed.

    The caller reports each packed layer to the yielded function (see `Packing.on_packed`). Leaving the context waits
    for the uploads of the parts.

    Args:
        known: the layers that the swarm has, by diff ID.
        reuse: the caller will apply `reuse_layers`, so a layer with the content of a known one is not sent.
        check: called before a layer is sent. If it raises, nothing more is sent; the caller must check again.
    """
    sender, loop = _PartSender(upload, name, known, reuse=reuse, check=check), asyncio.get_running_loop()

    def on_packed(layer: PackedLayer, diff_ids: Sequence[str]) -> None:
        loop.call_soon_threadsafe(sender.add, layer, diff_ids)

    with unwrap_exception_group():
        async with asyncio.TaskGroup() as group:
            group.create_task(sender.run())
            yield on_packed
            # Use call_soon, so that the end marker (None) is queued after the `add` calls that are still pending.
            loop.call_soon(sender.unsent.put_nowait, None)
