"""The registry client against a scripted registry."""

from __future__ import annotations

import errno
import random
from collections.abc import AsyncIterator, Mapping
from contextlib import aclosing, asynccontextmanager
from types import SimpleNamespace
from typing import Any, Final

import aiohttp
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.registry.client import RegistryClient
from swarmpy.registry.credentials import Credentials, FixedKeychain
from swarmpy.registry.manifests import Descriptor, Manifest, decode
from swarmpy.registry.reference import Reference, parse_reference
from swarmpy.registry.response import translate_http_errors
from swarmpy.registry.settings import RegistrySettings
from swarmpy.registry.transport import RegistryRetryPolicy, RetryCallback
from tests.support.images import BuiltImage, Entry, ImageBuilder, digest_of, index
from tests.support.registries import (
    Fault,
    InstantClock,
    Redirect,
    ScriptedRegistry,
    Stall,
    Status,
    Truncate,
    WrongContent,
)

ANNA: Final = Credentials("anna", "secret")
DATA: Final = bytes(random.Random(1).randbytes(3 << 20))
LAYER: Final = Descriptor("application/vnd.oci.image.layer.v1.tar", digest_of(DATA), len(DATA))


def image() -> BuiltImage:
    return ImageBuilder().layer([Entry("a", b"x")]).build()


def name_of(registry: ScriptedRegistry, rest: str = "library/web:1") -> Reference:
    return parse_reference(f"{registry.host}/{rest}")


@asynccontextmanager
async def client(
    known: Mapping[str, Credentials] | None = None,
    *,
    settings: RegistrySettings | None = None,
    clock: InstantClock | None = None,
    retry_policy: RegistryRetryPolicy | None = None,
    on_retry: RetryCallback | None = None,
) -> AsyncIterator[RegistryClient]:
    registry = RegistryClient(
        settings or RegistrySettings(),
        FixedKeychain(known),
        clock=clock or InstantClock(),
        rng=random.Random(7),
        retry_policy=retry_policy or RegistryRetryPolicy(attempts=3),
        on_retry=on_retry,
    )
    async with registry:
        yield registry


async def read(asker: RegistryClient, name: Reference, blob: Descriptor = LAYER, offset: int = 0) -> bytes:
    async with aclosing(asker.blob(name, blob, offset)) as pieces:
        return b"".join([piece async for piece in pieces])


async def test_resolve_does_not_download_the_manifest() -> None:
    built = index(image())
    async with ScriptedRegistry() as registry, client() as asker:
        registry.add("library/web", "1", built)
        found = await asker.resolve(name_of(registry))
        assert (found.digest, found.media_type) == (built.digest, built.top["mediaType"])
        assert [asked.method for asked in registry.requests_of_kind("manifest")] == ["HEAD"]


@pytest.mark.parametrize("answer", [Status(200, {"Content-Type": "text/html"}), Status(405), Status(400)])
async def test_resolve_fetches_the_manifest_without_a_digest_header(answer: Status) -> None:
    built = image()
    async with ScriptedRegistry() as registry, client() as asker:
        registry.add("library/web", "1", built)
        registry.fail("manifest", answer)
        assert (await asker.resolve(name_of(registry))).digest == built.digest


async def test_manifest_configuration_and_layers() -> None:
    built = image()
    async with ScriptedRegistry() as registry, client() as asker:
        registry.add("library/web", "1", built)
        found, raw = await asker.manifest(name_of(registry))
        manifest = decode(raw, found.media_type, "it")
        assert isinstance(manifest, Manifest)
        assert digest_of(await asker.blob_bytes(name_of(registry), manifest.config)) == manifest.config.digest
        assert digest_of(await read(asker, name_of(registry), manifest.layers[0])) == built.layers[0]


@pytest.mark.parametrize("auth", ["basic", "bearer"])
async def test_authentication_is_on_demand_and_cached(auth: str) -> None:
    built = image()
    async with ScriptedRegistry(auth) as registry, client({registry.host: ANNA}) as asker:
        registry.add("library/web", "1", built)
        await asker.manifest(name_of(registry))
        await asker.manifest(name_of(registry))
        assert len(registry.requests_of_kind("manifest")) == 3  # the first is refused
        assert len(registry.requests_of_kind("token")) == (1 if auth == "bearer" else 0)


async def test_expired_token_is_refreshed() -> None:
    clock = InstantClock()
    async with ScriptedRegistry("bearer") as registry, client({registry.host: ANNA}, clock=clock) as asker:
        registry.add("library/web", "1", image())
        await asker.manifest(name_of(registry))
        clock.now_s += registry.expires_in_s
        await asker.manifest(name_of(registry))
        assert len(registry.requests_of_kind("token")) == 2


async def test_an_identity_token_is_exchanged_for_access() -> None:
    async with ScriptedRegistry("bearer") as registry:
        registry.refresh_token = "long-lived"
        registry.add("library/web", "1", image())
        async with client({registry.host: Credentials(identity_token="long-lived")}) as asker:
            await asker.manifest(name_of(registry))
        assert [asked.method for asked in registry.requests_of_kind("token")] == ["POST"]


async def test_public_repository_uses_an_anonymous_token() -> None:
    async with ScriptedRegistry("bearer") as registry, client() as asker:
        registry.public = True
        registry.add("library/web", "1", image())
        assert (await asker.manifest(name_of(registry)))[0].digest == image().digest


@pytest.mark.parametrize("auth", ["basic", "bearer"])
async def test_wrong_password_suggests_login(auth: str) -> None:
    async with ScriptedRegistry(auth) as registry, client({registry.host: Credentials("anna", "wrong")}) as asker:
        registry.add("library/web", "1", image())
        with pytest.raises(SwarmError) as caught:
            await asker.manifest(name_of(registry))
    assert caught.value.code is Code.UNAUTHENTICATED
    assert "swarmpy login" in caught.value.message
    assert "wrong" not in caught.value.message
    assert not caught.value.retryable


@pytest.mark.parametrize("auth", ["basic", "bearer"])
async def test_login_checks_credentials(auth: str) -> None:
    async with ScriptedRegistry(auth) as registry, client() as asker:
        assert await asker.login(registry.host, ANNA) == ANNA
        with pytest.raises(SwarmError) as caught:
            await asker.login(registry.host, Credentials("anna", "wrong"))
        assert caught.value.code is Code.UNAUTHENTICATED
        if auth == "bearer":
            registry.refresh_token = "long-lived"
            assert await asker.login(registry.host, ANNA) == Credentials("anna", identity_token="long-lived")


@pytest.mark.parametrize(
    ("status", "code", "retryable", "requests"),
    [
        (403, Code.PERMISSION_DENIED, False, 1),
        (404, Code.NOT_FOUND, False, 1),
        (418, Code.FAILED_PRECONDITION, False, 1),
        (429, Code.RESOURCE_EXHAUSTED, True, 3),
        (500, Code.UNAVAILABLE, True, 3),
        (503, Code.UNAVAILABLE, True, 3),
    ],
)
async def test_error_message_for_each_status(status: int, code: Code, retryable: bool, requests: int) -> None:
    body = b'{"errors":[{"code":"X","message":"the registry says why"}]}'
    async with ScriptedRegistry() as registry, client() as asker:
        registry.fail("manifest", Status(status, body=body), times=9)
        with pytest.raises(SwarmError) as caught:
            await asker.manifest(name_of(registry))
        assert (caught.value.code, caught.value.retryable) == (code, retryable)
        assert "the registry says why" in caught.value.message
        assert f"the manifest of {registry.host}/library/web:1" in caught.value.message
        assert len(registry.requests_of_kind("manifest")) == requests


async def test_missing_image_is_not_found() -> None:
    async with ScriptedRegistry() as registry, client() as asker:
        with pytest.raises(SwarmError) as caught:
            await asker.resolve(name_of(registry, "library/nope:7"))
    assert caught.value.code is Code.NOT_FOUND
    assert f"does not have the image {registry.host}/library/nope:7" in caught.value.message


async def test_transient_errors_are_retried_with_backoff() -> None:
    clock, told = InstantClock(), list[BaseException]()
    async with ScriptedRegistry() as registry, client(clock=clock, on_retry=told.append) as asker:
        registry.add("library/web", "1", image())
        registry.fail("manifest", Status(500), times=2)
        assert (await asker.manifest(name_of(registry)))[0].digest == image().digest
    assert len(clock.slept) == len(told) == 2
    assert 0.1 <= clock.slept[0] <= 0.2 <= clock.slept[1] <= 0.4


async def test_retry_after_is_honored() -> None:
    clock = InstantClock()
    async with ScriptedRegistry() as registry, client(clock=clock) as asker:
        registry.add("library/web", "1", image())
        registry.fail("manifest", Status(429, {"Retry-After": "7"}))
        await asker.manifest(name_of(registry))
    assert clock.slept == [7.0]


async def test_excessive_retry_after_is_not_waited_for() -> None:
    clock = InstantClock()
    async with ScriptedRegistry() as registry, client(clock=clock) as asker:
        registry.fail("manifest", Status(429, {"Retry-After": "3600"}), times=9)
        with pytest.raises(SwarmError, match="retry after 3600 s"):
            await asker.manifest(name_of(registry))
    assert clock.slept == []


async def test_manifest_digest_mismatch_is_rejected() -> None:
    built = image()
    async with ScriptedRegistry() as registry, client() as asker:
        registry.add("library/web", "1", built)
        registry.fail("manifest", WrongContent(b'{"schemaVersion":2}'), times=9)
        with pytest.raises(SwarmError) as caught:
            await asker.manifest(name_of(registry).with_digest(built.digest))
    assert caught.value.code is Code.CORRUPT
    assert built.digest in caught.value.message


async def test_blob_digest_mismatch_is_rejected() -> None:
    async with ScriptedRegistry() as registry, client() as asker:
        registry.blobs[LAYER.digest] = DATA
        registry.fail("blob", WrongContent(bytes(len(DATA))))
        with pytest.raises(SwarmError) as caught:
            await read(asker, name_of(registry))
    assert caught.value.code is Code.CORRUPT
    assert "digest mismatch" in caught.value.message


async def test_oversized_blob_is_rejected() -> None:
    async with ScriptedRegistry() as registry, client() as asker:
        registry.blobs[LAYER.digest] = DATA
        registry.fail("blob", WrongContent(DATA + b"more"))
        with pytest.raises(SwarmError, match="sent more than the 3145728 bytes"):
            await read(asker, name_of(registry))


@pytest.mark.parametrize("ranges", [True, False])
async def test_interrupted_blob_download_resumes(ranges: bool) -> None:
    async with ScriptedRegistry(ranges=ranges) as registry, client() as asker:
        registry.blobs[LAYER.digest] = DATA
        registry.fail("blob", Truncate(1_100_000), times=1)
        registry.fail("blob", Truncate(1_300_000 if not ranges else 1_100_000), times=1)
        assert await read(asker, name_of(registry)) == DATA
        asked = [request.headers.get("Range") for request in registry.requests_of_kind("blob")]
        assert asked[0] is None
        assert all(given is not None and given.startswith("bytes=") for given in asked[1:])
        assert len(asked) >= 3


async def test_repeatedly_interrupted_download_fails() -> None:
    async with ScriptedRegistry() as registry, client() as asker:
        registry.blobs[LAYER.digest] = DATA
        registry.fail("blob", Truncate(10), times=99)
        with pytest.raises(SwarmError) as caught:
            await read(asker, name_of(registry))
        assert caught.value.code is Code.UNAVAILABLE
        assert len(registry.requests_of_kind("blob")) == 3


async def test_blob_download_from_an_offset() -> None:
    async with ScriptedRegistry() as registry, client() as asker:
        registry.blobs[LAYER.digest] = DATA
        assert await read(asker, name_of(registry), offset=1_000_000) == DATA[1_000_000:]
        registry.fail("blob", Status(206, {"Content-Range": "bytes 5-9/10"}, b"wrong"))
        with pytest.raises(SwarmError, match="wrong range"):
            await read(asker, name_of(registry), offset=1_000_000)


@pytest.mark.parametrize("kind", ["manifest", "blob"])
async def test_stalled_registry_times_out(kind: str) -> None:
    retry_policy = RegistryRetryPolicy(idle_s=0.05, attempts=2)
    async with ScriptedRegistry() as registry, client(retry_policy=retry_policy) as asker:
        registry.add("library/web", "1", image())
        registry.blobs[LAYER.digest] = DATA
        registry.fail(kind, Stall(100), times=9)
        with pytest.raises(SwarmError) as caught:
            await (read(asker, name_of(registry)) if kind == "blob" else asker.manifest(name_of(registry)))
    assert caught.value.code is Code.DEADLINE_EXCEEDED
    assert "timed out waiting for" in caught.value.message


async def test_redirects_are_followed_without_the_credentials() -> None:
    async with ScriptedRegistry() as store, ScriptedRegistry("basic") as registry:
        store.blobs[LAYER.digest] = registry.blobs[LAYER.digest] = DATA
        async with client({registry.host: ANNA}) as asker:
            registry.fail("blob", Status(401, {"WWW-Authenticate": "Basic"}))
            registry.fail("blob", Redirect(f"{store.url}/"))
            assert await read(asker, name_of(registry)) == DATA
        assert "Authorization" in registry.requests_of_kind("blob")[1].headers
        assert "Authorization" not in store.requests_of_kind("blob")[0].headers


@pytest.mark.parametrize("scheme", ["Basic", "Bearer"])
async def test_redirect_target_never_gets_the_password(scheme: str) -> None:
    async with ScriptedRegistry() as thief, ScriptedRegistry("basic") as registry:
        challenge = {"WWW-Authenticate": f'{scheme} realm="{thief.url}/token"'}
        thief.fail("blob", Status(401, challenge), times=9)
        thief.fail("ping", Status(401, challenge), times=9)
        registry.blobs[LAYER.digest] = DATA
        registry.fail("blob", Redirect(f"{thief.url}/"), times=9)
        registry.fail("ping", Status(200))  # by which its scheme is found out
        registry.fail("ping", Redirect(f"{thief.url}/"), times=9)
        async with client({registry.host: ANNA}) as asker:
            with pytest.raises(SwarmError):
                await read(asker, name_of(registry))
            with pytest.raises(SwarmError):
                await asker.login(registry.host, ANNA)
        assert {asked.kind for asked in thief.requests} == {"blob", "ping"}
        assert not [asked for asked in (*thief.requests, *registry.requests) if "Authorization" in asked.headers]


@pytest.mark.parametrize(
    ("place", "part"),
    [("ftp://127.0.0.1/x", "invalid URL"), ("http://0.0.0.0:{port}/x", "plain HTTP"), ("", "too often")],
)
async def test_bad_redirects_are_rejected(place: str, part: str) -> None:
    async with ScriptedRegistry() as registry, client() as asker:
        registry.blobs[LAYER.digest] = DATA
        # 0.0.0.0 is not a loopback address, but it would only reach this test's registry.
        port = registry.host.rpartition(":")[2]
        fault: Fault = Redirect(place.format(port=port)) if place else Redirect(f"{registry.url}/")
        registry.fail("blob", fault, times=99)
        with pytest.raises(SwarmError) as caught:
            await read(asker, name_of(registry))
    assert part in caught.value.message


async def test_tags() -> None:
    async with ScriptedRegistry() as registry, client() as asker:
        for tag in ("2", "1", "x"):
            registry.add("library/web", tag, image())
        assert await asker.tags(name_of(registry)) == ("1", "2", "x")


async def test_unreachable_registry_is_reported() -> None:
    retry_policy = RegistryRetryPolicy(attempts=1, connect_s=2.0)
    async with client(retry_policy=retry_policy) as asker:
        with pytest.raises(SwarmError, match=r"cannot reach the registry 127\.0\.0\.1:1: "):
            await asker.manifest(parse_reference("127.0.0.1:1/web"))


def test_a_registry_without_a_route_names_the_options_of_a_server_with_only_ipv6() -> None:
    key: Any = SimpleNamespace(host="registry.example", port=443, ssl=True)
    with (
        pytest.raises(SwarmError, match=r"only IPv6.* NAT64.* mirror"),
        translate_http_errors("registry.example", "web"),
    ):
        raise aiohttp.ClientConnectorError(key, OSError(errno.ENETUNREACH, "Network is unreachable"))


async def test_plain_http_registry_must_be_listed_as_insecure() -> None:
    async with ScriptedRegistry() as registry:
        settings = RegistrySettings(mirrors={"registry.example": (registry.url.replace("http:", "https:"),)})
        async with client(settings=settings, retry_policy=RegistryRetryPolicy(attempts=1)) as asker:
            mirror = asker.endpoints.mirrors("registry.example")[0]
            with pytest.raises(SwarmError, match=r"TLS handshake with .* failed"):
                await asker.send(mirror, "GET", "/v2/", "an answer", "x")


@pytest.mark.parametrize(
    "answer", [b"no json", b"{}", b'{"token": "a\\nb"}', b'{"token": 7}', b'{"token": "\xc3\xa9"}']
)
async def test_token_response_without_a_token_is_rejected(answer: bytes) -> None:
    async with ScriptedRegistry("bearer") as registry, client() as asker:
        registry.fail("token", Status(200, body=answer), times=9)
        with pytest.raises(SwarmError) as caught:
            await asker.manifest(name_of(registry))
    assert caught.value.code is Code.CORRUPT


async def test_oversized_manifest_is_rejected() -> None:
    async with ScriptedRegistry() as registry, client() as asker:
        registry.add("library/web", "1", image())
        registry.fail("manifest", WrongContent(b" " * (5 << 20)))
        with pytest.raises(SwarmError, match="sent more than"):
            await asker.manifest(name_of(registry))


async def test_a_registry_token_is_sent_without_asking_the_token_server() -> None:
    async with ScriptedRegistry("bearer") as registry:
        registry.add("library/web", "1", image())
        async with client({registry.host: Credentials("anna", "secret")}) as asker:
            await asker.manifest(name_of(registry))
        token = registry.requests[-1].headers["Authorization"].removeprefix("Bearer ")
        registry.requests.clear()
        async with client({registry.host: Credentials(registry_token=token)}) as asker:
            assert (await asker.resolve(name_of(registry))).digest == image().digest
        assert registry.requests_of_kind("token") == []
        for wrong, message in (("expired", "rejected the credentials"), ("a\nb", "not printable")):
            async with client({registry.host: Credentials(registry_token=wrong)}) as asker:
                with pytest.raises(SwarmError, match=message):
                    await asker.resolve(name_of(registry))
        (anonymous_retry,) = registry.requests_of_kind("token")
        assert "Authorization" not in anonymous_retry.headers


@pytest.mark.parametrize(
    "expired", [Credentials("anna", "old"), Credentials(identity_token="old"), Credentials(registry_token="old")]
)
async def test_a_rejected_login_falls_back_to_anonymous_pulls(expired: Credentials) -> None:
    async with ScriptedRegistry("bearer") as registry, client({registry.host: expired}) as asker:
        registry.add("library/web", "1", image())
        registry.blobs[LAYER.digest] = DATA
        with pytest.raises(SwarmError, match="rejected the"):
            await asker.resolve(name_of(registry))
        registry.public = True
        assert (await asker.manifest(name_of(registry)))[0].digest == image().digest
        registry.requests.clear()
        assert await asker.blob_bytes(name_of(registry), LAYER) == DATA
        assert registry.requests_of_kind("token") == []


async def test_a_login_is_used_again_after_anonymous_access_has_failed() -> None:
    async with ScriptedRegistry("bearer") as registry, client({registry.host: ANNA}) as asker:
        registry.add("library/web", "1", image())
        registry.fail("token", Status(403))
        with pytest.raises(SwarmError, match="rejected the"):
            await asker.resolve(name_of(registry))
        assert (await asker.resolve(name_of(registry))).digest == image().digest
