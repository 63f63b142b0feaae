"""Resumable blob downloads from a registry or from other nodes directly into containerd's content store."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from typing import Final, Protocol

from swarmpy.errors import Code, SwarmError
from swarmpy.registry.errors import digest_mismatch_error
from swarmpy.registry.manifests import Descriptor
from swarmpy.registry.reference import Reference
from swarmpy.util.clock import Clock
from swarmpy.util.retry import retry
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.containerd.content import ContentWriter
from swarmpy.worker.image.holds import suppress_cleanup_errors
from swarmpy.worker.image.types import classify_error

CHUNK_BYTES: Final = 1 << 20
LOCK_ATTEMPTS: Final = 20
LOCK_RETRY_DELAY_S: Final = 0.25

Progress = Callable[[int], None]
"""Progress callback that receives the number of bytes of a blob stored so far."""


class ImageSource(Protocol):
    """The methods of `RegistryClient` that a pull needs. `RegistryClient` documents them.

    `PeerReader` implements them too, to pull from other nodes.
    """

    async def manifest(self, name: Reference) -> tuple[Descriptor, bytes]: ...

    async def blob_bytes(self, name: Reference, wanted: Descriptor) -> bytes: ...

    def blob(
        self, name: Reference, wanted: Descriptor, offset: int, *, verify: bool
    ) -> AsyncGenerator[bytes, None]: ...

    def skip_corrupt_source(self, name: Reference, blob: Descriptor) -> bool: ...


@dataclass(frozen=True, slots=True)
class PullSource:
    """The registry client and the reference to pull from."""

    registry: ImageSource
    name: Reference


def ingest_ref(digest: str) -> str:
    """Return containerd's name (ingest ref) for the unfinished download of a blob.

    All pulls use the same name, so the blob is written only once and its download can resume after a restart.
    """
    return f"swarmpy-{digest}"


async def retry_while_locked(attempt: Callable[[], Awaitable[None]], clock: Clock) -> None:
    """Run `attempt`, retrying for a few seconds while another writer has the ingest ref locked.

    A killed worker's lock persists until containerd notices that its connection is gone.
    """
    await retry(attempt, clock, when=_is_locked, delay_s=LOCK_RETRY_DELAY_S, attempts=LOCK_ATTEMPTS)


async def fetch_blob(
    client: ContainerdConnection,
    source: PullSource,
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
            await _download(writer, source, blob, progress)
            await writer.commit(size=blob.size, digest=blob.digest, labels=labels)

    while True:
        try:
            await retry_while_locked(attempt, clock)
        except SwarmError as error:
            if error.code is Code.ALREADY_EXISTS:
                await client.content.set_labels(blob.digest, labels)
                progress(blob.size)
                return False
            failure = await _handle_failure(client, ref, blob, source, error)
            if failure.code is not Code.CORRUPT or not source.registry.skip_corrupt_source(source.name, blob):
                raise failure from error
        else:
            return True


async def _download(writer: ContentWriter, source: PullSource, blob: Descriptor, progress: Progress) -> None:
    """Download the rest of a blob. The content store verifies the digest, so it is not also computed here."""
    if writer.offset >= blob.size:
        return
    buffered: list[bytes] = []
    size = 0
    async with aclosing(source.registry.blob(source.name, blob, writer.offset, verify=False)) as chunks:
        async for chunk in chunks:
            buffered.append(chunk)
            size += len(chunk)
            if size >= CHUNK_BYTES:
                progress(await writer.write(b"".join(buffered)))
                buffered, size = [], 0
    if buffered:
        progress(await writer.write(b"".join(buffered)))


async def _handle_failure(
    client: ContainerdConnection, ref: str, blob: Descriptor, source: PullSource, error: SwarmError
) -> SwarmError:
    """Return the error to raise for a failed download. Discard the partial data unless the error is retryable."""
    failure = classify_error(error, f"layer {blob.digest} of {source.name.familiar()}")
    if "unexpected commit digest" in error.message:
        got = error.message.partition("unexpected commit digest")[2].strip().partition(",")[0]
        failure = digest_mismatch_error(
            source.name.domain, f"{blob.digest[:19]}… of {source.name.familiar()}", blob.digest, got
        )
    if not failure.retryable:
        with suppress_cleanup_errors(ref):
            await abort_ingest(client, ref)
    return failure


async def abort_ingest(client: ContainerdConnection, ref: str) -> None:
    """Abort the ingest with this ref, if there is one."""
    try:
        await client.content.abort(ref)
    except SwarmError as error:
        if error.code is not Code.NOT_FOUND:
            raise


def _is_locked(error: SwarmError) -> bool:
    return error.code is Code.UNAVAILABLE and "locked" in error.message
