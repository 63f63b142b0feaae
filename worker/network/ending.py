"""Teardown of a node's networking when the node stops along with its tasks. Runs after the worker has exited."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final

from swarmpy.daemon.publishing import LED
from swarmpy.errors import SwarmError
from swarmpy.worker.machine.netfilter import dump
from swarmpy.worker.machine.netfilter.sock import NetfilterSocket
from swarmpy.worker.network.esp.protection import IpsecManager
from swarmpy.worker.network.link import names, routing
from swarmpy.worker.network.link.ability import why_unsupported
from swarmpy.worker.network.link.links import Links
from swarmpy.worker.network.link.paths import Place
from swarmpy.worker.network.nft.forwarding import Forwarding
from swarmpy.worker.network.nft.host_table import PREFIX, delete_table
from swarmpy.worker.network.nft.ingress import PREFIX as PORTS_PREFIX
from swarmpy.worker.network.nft.legacy_iptables import LegacyTables

_NOWHERE: Final = IPv4Address("127.0.0.1")


def end_networks(state_dir: Path, key: str) -> list[str]:
    """Remove the node's links, namespaces, nftables tables and rules. Return an error message for each failed step.

    Args:
        key: the node's key, from which all their names derive.
    """
    place = Place(state_dir, key, _NOWHERE)
    if why_unsupported() or not place.gateway_record.exists():
        return []  # no task was ever attached on this node
    problems = []
    ends: tuple[Callable[[Place], None], ...] = (_end_links, _end_rules, _end_protection)
    for end in ends:
        try:
            end(place)
        except SwarmError as error:
            problems.append(error.message)
    if not problems:
        for made in (place.wiring, place.leases):  # otherwise the next worker would assume that tasks exist
            shutil.rmtree(made, ignore_errors=True)
        (state_dir / "run" / LED).unlink(missing_ok=True)
    return problems


def _end_links(place: Place) -> None:
    with Links(place, clock=time.monotonic) as links:
        links.clear()


def _end_protection(place: Place) -> None:
    protection = IpsecManager(place)
    try:
        protection.clear()
    finally:
        protection.close()


def _end_rules(place: Place) -> None:
    with NetfilterSocket.open() as sock:
        ours = {f"{PREFIX}{place.key}", f"{PORTS_PREFIX}{place.key}"}
        if not any(row.name.startswith(PREFIX) for row in dump.tables(sock) if row.name not in ours):
            routing.stop()  # before removing the rules that restrict forwarding; other nodes on this host need it
        for table in sorted(ours):
            delete_table(sock, table)
        Forwarding(sock, place.key, names.prefix(place.key), legacy=LegacyTables()).remove()
