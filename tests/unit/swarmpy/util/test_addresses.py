"""Tests of HOST:PORT parsing and default addresses."""

from __future__ import annotations

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.util.addresses import Address, bootstrap_address, metrics_host, parse_address


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [
        ("10.0.0.1", "10.0.0.1", 2377),
        ("10.0.0.1:99", "10.0.0.1", 99),
        ("manager.example", "manager.example", 2377),
        ("::1", "::1", 2377),
        ("[::1]", "::1", 2377),
        ("[::1]:99", "::1", 99),
    ],
)
def test_valid_addresses_are_parsed(text: str, host: str, port: int) -> None:
    assert parse_address(text, "it") == Address(host, port)
    assert parse_address(str(Address(host, port)), "it") == Address(host, port)


@pytest.mark.parametrize("text", ["", ":99", "a:", "a:0", "a:65536", "a:²", "a:b", "[]:9"])
def test_invalid_addresses_are_rejected(text: str) -> None:
    with pytest.raises(SwarmError, match="is not a valid address: use HOST") as raised:
        parse_address(text, "it")
    assert raised.value.code is Code.INVALID_ARGUMENT


def test_bootstrap_port_is_control_port_plus_one() -> None:
    assert bootstrap_address(Address("a", 2377)) == Address("a", 2378)
    with pytest.raises(SwarmError, match="leaves no port"):
        bootstrap_address(Address("a", 65535))


def test_metrics_are_served_on_loopback() -> None:
    assert metrics_host("127.0.0.3") == "127.0.0.3"
    assert metrics_host("10.0.0.1") == "127.0.0.1"
