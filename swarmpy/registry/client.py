"""Registry client: resolves names, reads manifests, blobs and tags, and logs in. The first request loads aiohttp."""

from __future__ import annotations

import random
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import aclosing, asynccontextmanager
from types import TracebackType
from typing import Final, Self, TypeVar
from urllib.parse import quote, urljoin, urlsplit

import msgspec

from swarmpy.errors import Code, SwarmError
from swarmpy.registry.auth import CachedAuthorization, Endpoint, RegistryAuthenticator, repository_scope
from swarmpy.registry.blobs import read_blob
from swarmpy.registry.credentials import Credentials, FixedKeychain, Keychain
from swarmpy.registry.endpoints import EndpointSelector
from swarmpy.registry.errors import (
    DENIED_CODES,
    RegistryError,
    digest_mismatch_error,
    is_manifest_unknown,
    vanished_error,
)
from swarmpy.registry.manifests import ACCEPT, MAX_MANIFEST_BYTES, Descriptor, digest_of, media_type_of
from swarmpy.registry.reference import Reference, is_digest
from swarmpy.registry.response import BufferedRegistryResponse, StreamingRegistryResponse, host_of, origin
from swarmpy.registry.settings import RegistrySettings
from swarmpy.registry.transport import MAX_ERROR_BYTES, Body, RegistryRetryPolicy, Request, RetryCallback, Transport
from swarmpy.util import lenient_json
from swarmpy.util.clock import Clock, SystemClock
from swarmpy.util.units import is_whole_number

Result = TypeVar("Result")
MAX_TAG_PAGES: Final = 1000
OK_STATUSES: Final = frozenset({200})
HEAD_UNSUPPORTED_STATUSES: Final = frozenset({400, 405, 501})
"""Status codes returned for HEAD by registries that only support GET."""


class RegistryClient:
    """A client for any number of registries, safe for concurrent tasks. Call `close` when done.

    Calls raise RegistryError (a SwarmError). Transient failures are first retried a bounded number of times.
    """

    def __init__(
        self,
        settings: RegistrySettings | None = None,
        keychain: Keychain | None = None,
        *,
        clock: Clock | None = None,
        rng: random.Random | None = None,
        retry_policy: RegistryRetryPolicy | None = None,
        on_retry: RetryCallback | None = None,
    ) -> None:
        clock, settings = clock or SystemClock(), settings or RegistrySettings()
        self.transport = Transport(settings, clock, rng or random.Random(), retry_policy, on_retry)
        self.endpoints = EndpointSelector(settings, self.transport)
        self._keychain = keychain or FixedKeychain()
        self._authenticator = RegistryAuthenticator(self.transport, self._keychain, clock)
        self._anonymous = RegistryAuthenticator(self.transport, FixedKeychain(), clock)
        self._anonymous_scopes: set[tuple[Endpoint, tuple[str, ...]]] = set()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        await self.transport.close()

    async def login(self, domain: str, credentials: Credentials) -> Credentials:
        """Verify credentials with a registry. Return those to store: an identity token if the registry issues one."""
        endpoint = await self.endpoints.upstream(domain)

        async def attempt() -> Credentials:
            request = Request("GET", f"{endpoint.base}/v2/", "a login", {})
            response = await self.transport.call(request)
            if response.status == 401:
                grant = await self._authenticator.login(endpoint, credentials, response)
                if grant is not None:
                    headers = {"Authorization": grant.header}
                    request = Request("GET", request.url, request.what, headers)
                    response = await self.transport.call(request)
                    if response.status == 200 and grant.identity_token:
                        return Credentials(credentials.username, identity_token=grant.identity_token)
            if response.status != 200:
                raise self.transport.response_error(response, request, authenticated=True)
            return credentials

        return await self.transport.retrying(attempt)

    async def resolve(self, name: Reference) -> Descriptor:
        """Resolve a name to the descriptor of its index or manifest. `size` is 0 if the registry does not report it.

        If the name has a digest that the registry has deleted, the error has `Reason.IMAGE_VANISHED`.
        """
        what = f"the image {name.familiar()}"

        async def fetch(endpoint: Endpoint) -> Descriptor:
            response = await self.send(
                endpoint,
                "HEAD",
                _manifest_path(name),
                what,
                name.path,
                headers={"Accept": ACCEPT},
                good=OK_STATUSES | HEAD_UNSUPPORTED_STATUSES,
            )
            digest = response.headers.get("docker-content-digest", "")
            kind = response.headers.get("content-type", "").partition(";")[0].strip()
            size = response.headers.get("content-length", "0")
            if response.status in OK_STATUSES and is_digest(digest) and kind and name.digest in ("", digest):
                return Descriptor(kind, digest, int(size) if is_whole_number(size) else 0)
            found, _ = await self._read_manifest(endpoint, name, what)
            return found

        try:
            return await self._try_endpoints(name, fetch)
        except RegistryError as error:
            if name.digest and error.code is Code.NOT_FOUND and await self._lacks_manifest(name, what):
                raise vanished_error(name.familiar()) from error
            raise

    async def _lacks_manifest(self, name: Reference, what: str) -> bool:
        """Return whether the registry itself confirms that it has a repository, but not this manifest in it.

        A 404 response to HEAD is not enough, because it has no body. It may come from a proxy whose registry is down,
        or hide a private repository.
        """
        endpoint, headers = await self.endpoints.upstream(name.domain), {"Accept": ACCEPT}
        try:
            path, good = _manifest_path(name), frozenset({404})
            response = await self.send(endpoint, "GET", path, what, name.path, headers=headers, good=good, once=True)
            path = f"/v2/{name.path}/tags/list?n=1"
            await self.send(endpoint, "GET", path, what, name.path, limit_bytes=MAX_MANIFEST_BYTES, once=True)
        except RegistryError:  # the caller raises its original NOT_FOUND error
            return False
        return is_manifest_unknown(response.body)

    async def manifest(self, name: Reference) -> tuple[Descriptor, bytes]:
        """Return a name's manifest or index, verified against the digest if the name has one."""
        what = f"the manifest of {name.familiar()}"
        return await self._try_endpoints(name, lambda endpoint: self._read_manifest(endpoint, name, what))

    def blob(
        self, name: Reference, wanted: Descriptor, offset: int = 0, *, verify: bool = True
    ) -> AsyncGenerator[bytes, None]:
        """Yield a blob in chunks from `offset` on, resuming with range requests after interruptions.

        The digest is checked at the end if `offset` is 0 and `verify` is set. A caller that may stop early must close
        the generator (`contextlib.aclosing`).
        """
        return read_blob(self, name, wanted, offset, verify=verify)

    async def blob_bytes(self, name: Reference, wanted: Descriptor) -> bytes:
        """Download a small blob, such as an image config, and verify its digest."""
        if wanted.size > MAX_MANIFEST_BYTES:
            message = f"{wanted.digest} of {name.familiar()} has {wanted.size} bytes, more than {MAX_MANIFEST_BYTES}"
            raise RegistryError(Code.RESOURCE_EXHAUSTED, message)
        while True:
            try:
                async with aclosing(self.blob(name, wanted)) as chunks:
                    return b"".join([chunk async for chunk in chunks])
            except RegistryError as error:
                if error.code is not Code.CORRUPT or not self.skip_corrupt_source(name, wanted):
                    raise

    def skip_corrupt_source(self, name: Reference, blob: Descriptor) -> bool:
        """Stop using the mirrors after receiving a corrupt blob. Return whether to try again."""
        return self.endpoints.disable_mirrors(name.domain)

    async def tags(self, name: Reference) -> tuple[str, ...]:
        """Return the tags of a repository, sorted."""
        endpoint = await self.endpoints.upstream(name.domain)
        path: str = f"/v2/{name.path}/tags/list?n=1000"
        found: set[str] = set()
        for _ in range(MAX_TAG_PAGES):
            response = await self.send(
                endpoint, "GET", path, f"the tags of {name.familiar()}", name.path, limit_bytes=MAX_MANIFEST_BYTES
            )
            try:
                found |= set(lenient_json.decode(response.body, _TagList).tags or ())
            except msgspec.MsgspecError as error:
                message = f"{host_of(endpoint.base)} did not respond with a tag list"
                raise RegistryError(Code.CORRUPT, message) from error
            link = response.headers.get("link", "")
            if 'rel="next"' not in link or not link.startswith("<"):
                break
            next_url = urljoin(response.url, link[1:].partition(">")[0])
            if origin(next_url) != origin(endpoint.base):
                raise RegistryError(
                    Code.CORRUPT, f"{host_of(endpoint.base)} links the next page of its tag list to another origin"
                )
            parts = urlsplit(next_url)
            path = f"{parts.path}?{parts.query}".removeprefix(urlsplit(endpoint.base).path)
        return tuple(sorted(found))

    async def send(
        self,
        endpoint: Endpoint,
        method: str,
        path: str,
        what: str,
        repository: str,
        *,
        actions: str = "pull",
        more_scopes: tuple[str, ...] = (),
        headers: Mapping[str, str] | None = None,
        body: Body = None,
        good: frozenset[int] = OK_STATUSES,
        limit_bytes: int = MAX_ERROR_BYTES,
        deadline_s: float | None = None,
        once: bool = False,
    ) -> BufferedRegistryResponse:
        """Send a request, authenticating as needed, and return the full response. Raise if its status is not in `good`.

        Transient failures are retried, unless `once` is set or the endpoint is a mirror, which has a fallback.
        `deadline_s` applies to each response.
        """
        scopes = (repository_scope(repository, actions), *more_scopes)
        authenticator = self._authenticator_for(endpoint, scopes)

        async def attempt() -> BufferedRegistryResponse:
            grant = await authenticator.preemptive_grant(endpoint, scopes)
            for _ in range(2):
                request = self.build_request(endpoint, method, path, what, grant, headers, body)
                response = await self.transport.call(request, limit_bytes=limit_bytes, deadline_s=deadline_s)
                if (
                    response.status != 401
                    or (fresh := await authenticator.handle_challenge(endpoint, scopes, response, grant)) is None
                ):
                    break
                grant = fresh
            if response.status not in good:
                raise self.transport.response_error(
                    response, request, authenticated=bool(grant and grant.authenticated)
                )
            return response

        return await (attempt() if once or endpoint.is_mirror else self.transport.retrying(attempt))

    @asynccontextmanager
    async def stream(
        self,
        endpoint: Endpoint,
        method: str,
        path: str,
        what: str,
        repository: str,
        *,
        headers: Mapping[str, str] | None = None,
        good: frozenset[int] = OK_STATUSES,
    ) -> AsyncIterator[StreamingRegistryResponse]:
        """Yield a response with its body unread. The request is only repeated to authenticate after a 401."""
        scopes = (repository_scope(repository),)
        authenticator = self._authenticator_for(endpoint, scopes)
        grant = await authenticator.preemptive_grant(endpoint, scopes)
        for final in (False, True):
            request = self.build_request(endpoint, method, path, what, grant, headers)
            async with self.transport.open(request, within_s=self.transport.retry_policy.answer_s) as reply:
                if reply.status in good:
                    yield reply
                    return
                response = await reply.read_all(MAX_ERROR_BYTES)
            fresh = None
            if response.status == 401 and not final:
                fresh = await authenticator.handle_challenge(endpoint, scopes, response, grant)
            if fresh is None:
                raise self.transport.response_error(
                    response, request, authenticated=bool(grant and grant.authenticated)
                )
            grant = fresh

    def build_request(
        self,
        endpoint: Endpoint,
        method: str,
        path: str,
        what: str,
        grant: CachedAuthorization | None,
        headers: Mapping[str, str] | None = None,
        body: Body = None,
    ) -> Request:
        """Build a request for a path under the endpoint, or a full URL.

        Credentials are only sent to the endpoint's own origin.
        """
        url = path if "://" in path else endpoint.base + path
        sent = dict(headers or {})
        if grant is not None and origin(url) == origin(endpoint.base):
            sent["Authorization"] = grant.header
        return Request(method, url, what, sent, body)

    async def _read_manifest(self, endpoint: Endpoint, name: Reference, what: str) -> tuple[Descriptor, bytes]:
        response = await self.send(
            endpoint,
            "GET",
            _manifest_path(name),
            what,
            name.path,
            headers={"Accept": ACCEPT},
            limit_bytes=MAX_MANIFEST_BYTES,
        )
        raw, host = response.body, host_of(endpoint.base)
        reported_digest = response.headers.get("docker-content-digest", "")
        wanted = name.digest or (reported_digest if is_digest(reported_digest) else "")
        digest = digest_of(raw, wanted.partition(":")[0] or "sha256")
        if wanted not in ("", digest):
            raise digest_mismatch_error(host, what, wanted, digest)
        kind = media_type_of(raw, response.headers.get("content-type", ""), what)
        return Descriptor(kind, digest, len(raw)), raw

    async def _try_endpoints(self, name: Reference, fetch: Callable[[Endpoint], Awaitable[Result]]) -> Result:
        """Call `fetch` on each mirror and then on the registry, and return the first success.

        If the registry rejects the login, try once more anonymously.
        """
        for endpoint in self.endpoints.mirrors(name.domain):
            try:
                return await fetch(endpoint)
            except SwarmError as error:
                # Fall back to the registry itself, whose error is the one to report.
                self.endpoints.record_failure(endpoint, error)
        upstream = await self.endpoints.upstream(name.domain)
        try:
            return await fetch(upstream)
        except RegistryError as error:
            if error.code not in DENIED_CODES or await self._keychain.get(upstream.registry) is None:
                raise
            rejection = error
        # Registries refuse an expired login even for a public image, so retry anonymously. If that works, remember it,
        # since the image's blobs need no login either.
        key = (upstream, (repository_scope(name.path),))
        self._anonymous_scopes.add(key)
        try:
            return await fetch(upstream)
        except RegistryError as error:
            self._anonymous_scopes.discard(key)
            if error.retryable:
                raise
            raise rejection from error

    def _authenticator_for(self, endpoint: Endpoint, scopes: tuple[str, ...]) -> RegistryAuthenticator:
        return self._anonymous if (endpoint, scopes) in self._anonymous_scopes else self._authenticator


class _TagList(msgspec.Struct, frozen=True):
    tags: tuple[str, ...] | None = None


def _manifest_path(name: Reference) -> str:
    return f"/v2/{name.path}/manifests/{quote(name.identifier, safe=':')}"
