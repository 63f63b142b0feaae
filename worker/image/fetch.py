"""Resumable blob downloads from a registry directly into containerd's content store."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final

import tenacity

from swarmpy.clock import Clock
from swarmpy.errors import Code, SwarmError
from swarmpy.registry.client import Registry
from swarmpy.registry.failures import lying
from swarmpy.registry.manifests import Descriptor
from swarmpy.registry.reference import Reference
from swarmpy.worker.containerd.client import Containerd
from swarmpy.worker.containerd.content import ContentWriter
from swarmpy.worker.image.leasing import left_behind
from swarmpy.worker.image.types import understood

PIECE_BYTES: Final = 1 << 20
HELD_ATTEMPTS: Final = 20
HELD_PAUSE_S: Final = 0.25

Progress = Callable[[int], None]
"""Progress callback that receives the number of bytes of a blob stored so far."""


@dataclass(frozen=True, slots=True)
class Source:
    """The registry client and the reference to pull from."""

    registry: Registry
    name: Reference


def ingest_ref(digest: str) -> str:
    """Return a blob's ingest ref. All pulls use it, so the blob is written once and can resume after a restart."""
    return f"swarmpy-{digest}"


async def when_free(attempt: Callable[[], Awaitable[None]], clock: Clock) -> None:
    """Run `attempt`, retrying for a few seconds while another writer has the ingest ref locked.

    A killed worker's lock persists until containerd notices that its connection is gone.
    """
    await tenacity.AsyncRetrying(
        retry=tenacity.retry_if_exception(_is_held),
        wait=tenacity.wait_fixed(HELD_PAUSE_S),
        stop=tenacity.stop_after_attempt(HELD_ATTEMPTS),
        sleep=clock.sleep,
        reraise=True,
    )(attempt)


async def fetch_blob(
    client: Containerd,
    source: Source,
    blob: Descriptor,
    labels: Mapping[str, str],
    progress: Progress,
    clock: Clock,
) -> bool:
    """Ensure that a blob is in the content store, under the client's lease. Return whether it was downloaded.

    Raises:
        SwarmError: registry or containerd errors; CORRUPT on a digest mismatch; RESOURCE_EXHAUSTED if the disk is full.
            Partial data is kept for resuming after a retryable error, and discarded otherwise.
    """
    ref = ingest_ref(blob.digest)

    async def attempt() -> None:
        async with client.content.write(ref, total=blob.size, expected=blob.digest) as writer:
            progress(writer.offset)
            await _fill(writer, source, blob, progress)
            await writer.commit(size=blob.size, digest=blob.digest, labels=labels)

    while True:
        try:
            await when_free(attempt, clock)
        except SwarmError as error:
            if error.code is Code.ALREADY_EXISTS:
                await client.content.set_labels(blob.digest, labels)
                progress(blob.size)
                return False
            found = await _given_up(client, ref, blob, source, error)
            if found.code is not Code.CORRUPT or not source.registry.endpoints.distrust(source.name.domain):
                raise found from error
        else:
            return True


async def _fill(writer: ContentWriter, source: Source, blob: Descriptor, progress: Progress) -> None:
    """Download the rest of a blob. The content store verifies the digest, so it is not also computed here."""
    if writer.offset >= blob.size:
        return
    waiting: list[bytes] = []
    size = 0
    async with aclosing(source.registry.blob(source.name, blob, writer.offset, verify=False)) as pieces:
        async for piece in pieces:
            waiting.append(piece)
            size += len(piece)
            if size >= PIECE_BYTES:
                progress(await writer.write(b"".join(waiting)))
                waiting, size = [], 0
    if waiting:
        progress(await writer.write(b"".join(waiting)))


async def _given_up(client: Containerd, ref: str, blob: Descriptor, source: Source, error: SwarmError) -> SwarmError:
    """Return the error to raise for a failed download, discarding the partial data unless it is retryable."""
    found = understood(error, f"layer {blob.digest} of {source.name.familiar()}")
    if "unexpected commit digest" in error.message:
        got = error.message.partition("unexpected commit digest")[2].strip().partition(",")[0]
        found = lying(source.name.domain, f"{blob.digest[:19]}… of {source.name.familiar()}", blob.digest, got)
    if not found.retryable:
        with left_behind(ref):
            await forget(client, ref)
    return found


async def forget(client: Containerd, ref: str) -> None:
    """Abort the ingest with this ref, if there is one."""
    try:
        await client.content.abort(ref)
    except SwarmError as error:
        if error.code is not Code.NOT_FOUND:
            raise


def _is_held(error: BaseException) -> bool:
    return isinstance(error, SwarmError) and error.code is Code.UNAVAILABLE and "locked" in error.message
