"""Tests of detecting support for task networks."""

from __future__ import annotations

from swarmpy.worker.network.link.support import networking_unsupported_reason


def test_networks_need_an_ipv4_address() -> None:
    assert networking_unsupported_reason("127.0.0.1") == networking_unsupported_reason()
    said = networking_unsupported_reason("fd00::1")
    assert (
        said == networking_unsupported_reason()
        or "fd00::1, is not IPv4; on a server with only IPv6, use the mesh" in said
    )
