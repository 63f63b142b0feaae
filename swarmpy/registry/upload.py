"""Uploads to a registry: manifests, and missing blobs (monolithic, chunked or by cross-repository mount)."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Final
from urllib.parse import quote, urljoin

from swarmpy.errors import Code
from swarmpy.registry.auth import Endpoint, repository_scope
from swarmpy.registry.client import RegistryClient
from swarmpy.registry.errors import RegistryError, digest_mismatch_error
from swarmpy.registry.manifests import Descriptor, digest_of
from swarmpy.registry.reference import Reference
from swarmpy.registry.response import BufferedRegistryResponse, host_of
from swarmpy.util.units import is_whole_number

BlobReader = Callable[[int, int], AsyncIterator[bytes]]
"""Called with an offset and a size, yields that range of a blob. Called again for each attempt."""
CHUNK_BYTES: Final = 128 << 20
MIN_BYTES_PER_S: Final = 64 << 10
OCTET_STREAM: Final = "application/octet-stream"
PUSH_ACTIONS: Final = "pull,push"
MOUNT_DENIED_STATUSES: Final = frozenset({401, 403, 404, 405})
"""Status codes that mean the user cannot read the mount's source repository. A normal upload may still work."""
TOO_LARGE: Final = 413
CHUNKING_UNSUPPORTED_STATUSES: Final = frozenset({400, 404, 405, 416, 501})
"""Status codes returned for a chunk by registries that only accept monolithic uploads."""


class Uploader:
    """Uploads content to the repository of `name`.

    A blob is sent in one request, which every registry supports. If it is larger than `piece_bytes` and that request is
    interrupted or rejected as too large (by a reverse proxy, for example), it is sent in chunks of that size.
    """

    def __init__(self, registry: RegistryClient, name: Reference, *, piece_bytes: int = CHUNK_BYTES) -> None:
        self._registry = registry
        self._name = name
        self._chunk_bytes = piece_bytes

    async def has_blob(self, digest: str) -> bool:
        response = await self._request(
            "HEAD", f"blobs/{digest}", self._describe_blob(digest), ok_statuses=frozenset({200, 404})
        )
        return response.status == 200

    async def push_blob(self, blob: Descriptor, source: BlobReader, *, mount_from: str = "") -> str:
        """Ensure that the repository has a blob. Return how it got there: `exists`, `mounted` or `uploaded`.

        `mount_from` is the path of another repository in the same registry that may already have it.
        """
        if await self.has_blob(blob.digest):
            return "exists"
        if mount_from and mount_from != self._name.path and await self._mount(blob.digest, mount_from):
            return "mounted"
        await self._send(blob, source)
        return "uploaded"

    async def push_manifest(self, raw: bytes, media_type: str) -> str:
        """Store a manifest under the name's tag, or under its digest if the name has none; return the digest."""
        digest = digest_of(raw)
        identifier = self._name.tag or digest
        what = f"the manifest of {self._name.familiar()}"
        headers = {"Content-Type": media_type}
        response = await self._request(
            "PUT", f"manifests/{identifier}", what, ok_statuses=frozenset({200, 201}), headers=headers, body=raw
        )
        reported_digest = response.headers.get("docker-content-digest", digest)
        if reported_digest != digest:
            raise digest_mismatch_error(self._name.domain, what, digest, reported_digest)
        return digest

    async def _mount(self, digest: str, source_repository: str) -> bool:
        """Try a cross-repository mount of a blob and return whether it worked. The registry may decline it."""
        query = f"blobs/uploads/?mount={quote(digest, safe=':')}&from={quote(source_repository, safe='/')}"
        extra_scopes = (repository_scope(source_repository),)
        try:
            response = await self._request(
                "POST", query, self._describe_blob(digest), ok_statuses=frozenset({201, 202}), extra_scopes=extra_scopes
            )
        except RegistryError as error:
            if error.status not in MOUNT_DENIED_STATUSES:
                raise
            return False
        return response.status == 201

    async def _send(self, blob: Descriptor, source: BlobReader) -> None:
        transport = self._registry.transport
        if blob.size > self._chunk_bytes:
            try:
                return await self._upload(blob, source)
            except RegistryError as error:
                if not error.should_retry and error.status != TOO_LARGE:
                    raise
                await transport.back_off(1, error)
            try:
                return await transport.retrying(lambda: self._upload(blob, source, chunked=True))
            except RegistryError as error:
                if error.status not in CHUNKING_UNSUPPORTED_STATUSES:
                    raise
        return await transport.retrying(lambda: self._upload(blob, source))

    async def _upload(self, blob: Descriptor, source: BlobReader, *, chunked: bool = False) -> None:
        """Upload a blob in a new upload session. Cleaning up failed sessions is left to the registry."""
        what = self._describe_blob(blob.digest)
        response = await self._request("POST", "blobs/uploads/", what, ok_statuses=frozenset({202}), once=True)
        url = _upload_url(response)
        offset = 0
        while chunked and offset < blob.size:
            url, offset = await self._upload_chunk(url, blob, source, offset)
        rest = blob.size - offset
        separator = "&" if "?" in url else "?"
        headers = {"Content-Type": OCTET_STREAM, "Content-Length": str(rest)}
        await self._request(
            "PUT",
            f"{url}{separator}digest={quote(blob.digest, safe=':')}",
            what,
            ok_statuses=frozenset({201, 204}),
            headers=headers,
            body=(lambda: source(0, rest)) if rest else b"",
            deadline_s=self._deadline_s(rest),
            once=True,
        )

    async def _upload_chunk(self, url: str, blob: Descriptor, source: BlobReader, offset: int) -> tuple[str, int]:
        """Send one chunk and return the session's next URL and offset.

        An interrupted chunk resumes where it stopped.
        """
        size = min(self._chunk_bytes, blob.size - offset)
        what = self._describe_blob(blob.digest)
        headers = {
            "Content-Type": OCTET_STREAM,
            "Content-Length": str(size),
            "Content-Range": f"{offset}-{offset + size - 1}",
        }
        ok_statuses, timeout_s = frozenset({202}), self._deadline_s(size)
        try:
            response = await self._request(
                "PATCH",
                url,
                what,
                ok_statuses=ok_statuses,
                headers=headers,
                body=lambda: source(offset, size),
                deadline_s=timeout_s,
                once=True,
            )
        except RegistryError as error:
            if not error.should_retry:
                raise
            # Query the session's offset. If the session is gone this fails, and the caller starts a new one.
            await self._registry.transport.back_off(1, error)
            response = await self._request("GET", url, what, ok_statuses=frozenset({204, 202}))
            reached = _uploaded_bytes(response, blob.size)
            if reached <= offset:
                raise
            return _upload_url(response, url), reached
        return _upload_url(response, url), _uploaded_bytes(response, blob.size) or offset + size

    async def _request(
        self,
        method: str,
        path: str,
        what: str,
        *,
        ok_statuses: frozenset[int],
        headers: dict[str, str] | None = None,
        body: bytes | Callable[[], AsyncIterator[bytes]] | None = None,
        extra_scopes: tuple[str, ...] = (),
        deadline_s: float | None = None,
        once: bool = False,
    ) -> BufferedRegistryResponse:
        endpoint: Endpoint = await self._registry.endpoints.upstream(self._name.domain)
        where = path if "://" in path else f"/v2/{self._name.path}/{path}"
        return await self._registry.send(
            endpoint,
            method,
            where,
            what,
            self._name.path,
            actions=PUSH_ACTIONS,
            more_scopes=extra_scopes,
            headers=headers,
            body=body,
            good=ok_statuses,
            deadline_s=deadline_s,
            once=once,
        )

    def _describe_blob(self, digest: str) -> str:
        return f"{digest[:19]}… of {self._name.familiar()}"

    def _deadline_s(self, size_bytes: int) -> float:
        return self._registry.transport.retry_policy.call_s + size_bytes / MIN_BYTES_PER_S


def _upload_url(response: BufferedRegistryResponse, before: str = "") -> str:
    """Return the URL at which an upload continues: the Location header, or else `before`."""
    url = response.headers.get("location", "")
    if not url and not before:
        raise RegistryError(Code.CORRUPT, f"{host_of(response.url)} accepted an upload without a Location header")
    return urljoin(response.url, url) if url else before


def _uploaded_bytes(response: BufferedRegistryResponse, size_bytes: int) -> int:
    """Return how many bytes an upload session holds: `Range: 0-99` is 100."""
    _, dash, end = response.headers.get("range", "").rpartition("-")
    return min(int(end) + 1, size_bytes) if dash and is_whole_number(end) and end != "0" else 0
