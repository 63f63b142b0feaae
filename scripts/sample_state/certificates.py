"""Unfinished ACME orders, with HTTP and DNS challenges."""

from __future__ import annotations

import json
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Final

from scripts.cluster import Node, until
from scripts.sample_state.commands import run_commands, serving
from tests.support.bind import PRIMARY, ZONE, credentials, named_command, new_key, write_zones

CA_PORT: Final = 14000
ACME_COMMANDS: Final = (
    f"swarm update --acme-directory https://localhost:{CA_PORT}/dir --acme-ca {{root}}/ca.pem"
    " --acme-email admin@shop.example",
    f"service update -d --route-add public.{ZONE}:8000,tls=acme routed",
)
DNS_COMMANDS: Final = (
    "secret create dns {root}/dns",
    f"swarm update --acme-dns ddns --acme-dns-zone {ZONE} --acme-dns-secret dns --acme-dns-wildcard *.{ZONE}",
)


async def order_certificate(node: Node, root: Path) -> None:
    async with _serving_ca(node, root) as output:
        await run_commands(node, ACME_COMMANDS)
        await until(lambda: "/chalZ/" in output.read_text(), what="the order is placed")
    await until(lambda: "certificate_failed" in node.log(), what="the CA is missed")


async def set_dns_provider(node: Node, root: Path) -> None:
    """Set a DNS provider, and stop it once it has been checked and holds the challenge of an order."""
    key, directory = new_key(), root / "bind"
    directory.mkdir()
    write_zones(directory, "", "")
    (root / "dns").write_bytes(credentials(key) + f"name_servers={PRIMARY}".encode())
    async with serving(node, 53, *named_command(directory, key)) as output, _serving_ca(node, root) as ca:
        await run_commands(node, DNS_COMMANDS)
        await until(lambda: output.read_text().count("deleting an RR") >= 2, what="the provider is checked")
        await until(lambda: "/chalZ/" in ca.read_text(), what="the challenge is published")


def _serving_ca(node: Node, root: Path) -> AbstractAsyncContextManager[Path]:
    """Run an ACME CA whose orders stay open, because it delays their validation for years."""
    pem, config = str(root / "server.pem"), root / "pebble.json"
    settings = {"listenAddress": f"127.0.0.1:{CA_PORT}", "certificate": pem, "privateKey": pem, "httpPort": 8880}
    config.write_text(json.dumps({"pebble": settings}))
    delayed = ("env", "PEBBLE_VA_SLEEPTIME=1000000000", "PEBBLE_WFE_NONCEREJECT=0")
    return serving(node, CA_PORT, *delayed, "pebble", f"-config={config}", "-dnsserver=127.0.0.1:1")
