"""Tests of the text formats of `wg`."""

from __future__ import annotations

from swarmpy.worker.network.mesh.wg_config import DeviceConfig, PeerConfig, PeerStatus, parse_dump, render

CONFIG = DeviceConfig("secret=", 4788, {"a=": PeerConfig("10.253.0.2/32", 20), "b=": PeerConfig("10.253.0.3/32")})


def test_only_the_given_endpoints_are_rendered() -> None:
    assert render(CONFIG, {"b=": "[2001:db8::3]:4788"}).splitlines() == [
        *("[Interface]", "PrivateKey = secret=", "ListenPort = 4788"),
        *("[Peer]", "PublicKey = a=", "AllowedIPs = 10.253.0.2/32", "PersistentKeepalive = 20"),
        *("[Peer]", "PublicKey = b=", "AllowedIPs = 10.253.0.3/32", "PersistentKeepalive = 0"),
        "Endpoint = [2001:db8::3]:4788",
    ]


def test_a_dump_equals_the_settings_that_were_applied() -> None:
    dump = (
        "secret=\tpublic=\t4788\toff\n"
        "b=\t(none)\t(none)\t10.253.0.3/32\t0\t0\t148\toff\n"
        "a=\t(none)\t203.0.113.2:61000\t10.253.0.2/32\t1798511459\t92\t180\t20\n"
    )
    statuses = {"a=": PeerStatus("203.0.113.2:61000", True, 92, 180), "b=": PeerStatus(sent_bytes=148)}
    assert parse_dump(dump) == (CONFIG, statuses)


def test_the_private_key_is_not_printed() -> None:
    assert "secret" not in repr(CONFIG)
