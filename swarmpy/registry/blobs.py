"""Streaming blob downloads, with resumption after interruptions, a size limit and digest verification."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncGenerator, Mapping
from contextlib import AbstractAsyncContextManager, aclosing
from typing import Final, Protocol

from swarmpy.errors import Code
from swarmpy.registry.auth import Endpoint
from swarmpy.registry.endpoints import EndpointSelector
from swarmpy.registry.errors import RegistryError, digest_mismatch_error, too_long_error, truncated_error
from swarmpy.registry.manifests import Descriptor
from swarmpy.registry.reference import Reference
from swarmpy.registry.response import StreamingRegistryResponse, host_of
from swarmpy.registry.transport import Transport

PROGRESS_BYTES: Final = 1 << 20
"""How many bytes a request must deliver to reset the failure count.

Without this minimum, a download from a registry that sends only a trickle would be retried forever.
"""


class BlobRegistry(Protocol):
    """The part of `swarmpy.registry.client.RegistryClient` that blob downloads need."""

    endpoints: EndpointSelector
    transport: Transport

    def stream(
        self,
        endpoint: Endpoint,
        method: str,
        path: str,
        what: str,
        repository: str,
        *,
        headers: Mapping[str, str] | None = None,
        good: frozenset[int] = ...,
    ) -> AbstractAsyncContextManager[StreamingRegistryResponse]:
        """Send a request and yield the response with its body unread."""


async def read_blob(
    registry: BlobRegistry, name: Reference, descriptor: Descriptor, offset: int, *, verify: bool
) -> AsyncGenerator[bytes, None]:
    """Yield a blob's bytes from `offset` on. Tries mirrors first; a failed download resumes at the next endpoint."""
    what = f"{descriptor.digest[:19]}… of {name.familiar()}"
    mirrors = list(registry.endpoints.mirrors(name.domain))
    hasher = hashlib.new(descriptor.digest.partition(":")[0]) if verify and offset == 0 else None
    failures = 0
    while True:
        start_offset = offset
        # Look up the registry's own endpoint only when no mirror is left. The lookup can send a request, which fails on
        # a network that reaches only the mirrors.
        endpoint = mirrors[0] if mirrors else await registry.endpoints.upstream(name.domain)
        try:
            if offset < descriptor.size or descriptor.size == 0:
                async with aclosing(_download_once(registry, endpoint, name, descriptor, offset, what)) as chunks:
                    async for chunk in chunks:
                        offset += len(chunk)
                        if hasher is not None:
                            hasher.update(chunk)
                        yield chunk
            if offset < descriptor.size:
                raise truncated_error(host_of(endpoint.base), what, offset, descriptor.size)
            break
        except RegistryError as error:
            failures = 0 if offset - start_offset >= PROGRESS_BYTES else failures + 1
            if mirrors:
                registry.endpoints.record_failure(mirrors.pop(0), error)
                failures = 0
            elif not registry.transport.may_retry(error) or failures >= registry.transport.retry_policy.attempts:
                raise
            else:
                await registry.transport.back_off(max(failures, 1), error)
    if hasher is not None:
        found = f"{descriptor.digest.partition(':')[0]}:{hasher.hexdigest()}"
        if found != descriptor.digest:
            raise digest_mismatch_error(host_of(endpoint.base), what, descriptor.digest, found)


async def _download_once(
    registry: BlobRegistry, endpoint: Endpoint, name: Reference, descriptor: Descriptor, offset: int, what: str
) -> AsyncGenerator[bytes, None]:
    """Yield the body of one download request. If the registry ignores the Range header, skip to `offset`."""
    headers = {"Range": f"bytes={offset}-"} if offset else {}
    path = f"/v2/{name.path}/blobs/{descriptor.digest}"
    ok_statuses = frozenset({200, 206}) if offset else frozenset({200})
    async with registry.stream(endpoint, "GET", path, what, name.path, headers=headers, good=ok_statuses) as response:
        host = host_of(endpoint.base)
        skip = _bytes_to_skip(response, offset, host, what)
        remaining = descriptor.size - offset
        async for chunk in response.chunks():
            if skip:
                skip, chunk = max(0, skip - len(chunk)), chunk[skip:]
            remaining -= len(chunk)
            if remaining < 0:
                raise too_long_error(host, what, descriptor.size)
            if chunk:
                yield chunk


def _bytes_to_skip(response: StreamingRegistryResponse, offset: int, host: str, what: str) -> int:
    if response.status != 206:
        return offset
    content_range = response.header("Content-Range")
    if not content_range.startswith(f"bytes {offset}-"):
        message = f"{host} sent the wrong range of {what}: {content_range[:100]!r}"
        raise RegistryError(Code.CORRUPT, message)
    return 0
