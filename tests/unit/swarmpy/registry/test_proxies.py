"""Registries behind an HTTP proxy: proxy selection and proxy errors."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from swarmpy.errors import SwarmError
from swarmpy.registry.client import RegistryClient
from swarmpy.registry.reference import parse_reference
from swarmpy.registry.settings import RegistrySettings, read_settings
from swarmpy.registry.transport import RegistryRetryPolicy
from swarmpy.util.proxies import Proxies, read_proxies
from tests.support.http_proxy import HttpProxy
from tests.support.ports import free_port
from tests.support.registries import InstantClock
from tests.unit.swarmpy.registry.test_tls import served

NAME = "registry.test:5000"


@pytest.mark.parametrize(
    ("no_proxy", "direct"),
    [
        ("", []),
        ("*", ["a.example.com", "example.com", "10.1.2.3", "10.1.2.3:5000"]),
        ("example.com", ["a.example.com", "example.com"]),
        (".example.com, 10.1.2.3", ["a.example.com", "10.1.2.3", "10.1.2.3:5000"]),
        ("*.EXAMPLE.com", ["a.example.com"]),
        ("ample.com,10.1.2.30,nonsense/99", []),
        ("10.0.0.0/8", ["10.1.2.3", "10.1.2.3:5000"]),
        ("10.1.2.3:5000,example.com:80", ["10.1.2.3:5000"]),
    ],
)
def test_no_proxy_matching(no_proxy: str, direct: list[str]) -> None:
    proxies = Proxies(https_proxy="http://proxy:3128", no_proxy=no_proxy)
    hosts = ["a.example.com", "example.com", "10.1.2.3", "10.1.2.3:5000"]
    assert [host for host in hosts if not proxies.for_url(f"https://{host}/v2/")] == direct


def test_proxy_is_chosen_by_scheme_and_skipped_for_loopback() -> None:
    proxies = Proxies(http_proxy="plain:1", https_proxy="http://safe:2")
    assert proxies.for_url("http://a/") == "http://plain:1"
    assert proxies.for_url("https://a/") == "http://safe:2"
    assert [proxies.for_url(f"http://{host}/") for host in ("localhost:1", "127.0.0.9", "[::1]")] == ["", "", ""]
    with pytest.raises(SwarmError, match="unsupported registry proxy socks5://far:1: use an HTTP"):
        Proxies(https_proxy="socks5://me:secret@far:1").for_url("https://a/")


def test_node_config_overrides_the_environment() -> None:
    environment = {"HTTPS_PROXY": "http://env:1", "https_proxy": "http://other:1", "no_proxy": "a"}
    assert read_proxies({}, environment, "x") == Proxies("", "http://env:1", "a")
    assert read_settings({"https_proxy": "", "http_proxy": "http://file:2"}, "x", environment).proxies == Proxies(
        "http://file:2", "", "a"
    )
    with pytest.raises(SwarmError, match="x: no_proxy must be a string"):
        read_settings({"no_proxy": ["a"]}, "x")


async def tags(proxy: str, certificates: str = "", insecure: tuple[str, ...] = ()) -> tuple[str, ...]:
    proxies = Proxies(http_proxy=proxy, https_proxy=proxy)
    settings = RegistrySettings(certificates=certificates, insecure=insecure, proxies=proxies)
    registry = RegistryClient(
        settings, clock=InstantClock(), rng=random.Random(1), retry_policy=RegistryRetryPolicy(attempts=1)
    )
    async with registry:
        return await registry.tags(parse_reference(f"{NAME}/web"))


async def test_proxied_registry_certificate_is_still_verified(tmp_path: Path) -> None:
    async with served(tmp_path) as host, HttpProxy({NAME: host}) as proxy:
        with pytest.raises(SwarmError, match=f"the certificate of {NAME} is not trusted"):
            await tags(proxy.url)
        assert await tags(proxy.url.replace("//", "//me:s%40y@"), insecure=(NAME,)) == ("tls",)
    assert set(proxy.requests) == {f"CONNECT {NAME}"}
    assert "Proxy-Authorization: Basic bWU6c0B5" in proxy.heads[-1]


async def test_proxy_errors_name_the_proxy() -> None:
    async with HttpProxy(answer="407 Proxy Authentication Required") as proxy:
        sentence = f"the proxy {proxy.url} did not connect to {NAME}: 407 Proxy Authentication Required"
        with pytest.raises(SwarmError, match=sentence):
            await tags(proxy.url)
    closed = f"http://127.0.0.1:{free_port()}"
    with pytest.raises(SwarmError, match=f"cannot reach the proxy {closed} for {NAME}: "):
        await tags(closed)
