"""Redirection of a task's DNS queries to another port, so that the task itself can bind port 53."""

from __future__ import annotations

from ipaddress import IPv4Address
from typing import Final

from swarmpy.worker.machine.netfilter.batch import ENDPOINT, NetfilterHook, NftBaseChain, NftSet, NftSetField
from swarmpy.worker.machine.netfilter.expressions import (
    FIRST_REGISTER,
    FIRST_WORD,
    CompareRegister,
    DestinationNat,
    NftSetLookup,
)
from swarmpy.worker.machine.netfilter.matches import PROTOCOLS, destination, destination_port, endpoint, protocol
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.machine.netfilter.table import NftChain, NftTable, ensure_table

TABLE: Final = "swarmpy-names"
SERVER: Final = "server"
DNS_PORT: Final = 53


def redirect_dns(sock: Netfilter, server: IPv4Address, port: int) -> None:
    """Redirect traffic for port 53 of `server` to `port` within a task's namespace. Idempotent.

    Args:
        sock: a netfilter socket in the task's namespace.

    Raises:
        SwarmError: the kernel rejects the change.
    """
    servers = NftSet(SERVER, (NftSetField.ADDRESS,), ENDPOINT)
    to_dns_port = (destination_port(FIRST_REGISTER), CompareRegister(DNS_PORT.to_bytes(2)))
    redirect = (
        destination(),
        NftSetLookup(SERVER, into=FIRST_REGISTER),
        DestinationNat(FIRST_REGISTER, FIRST_WORD + 1),
    )
    rules = [(*protocol(number), *to_dns_port, *redirect) for number in PROTOCOLS.values()]
    output = NftChain(rules, NftBaseChain("nat", NetfilterHook.OUTPUT, -100))
    sets = {servers: {server.packed: endpoint(server, port)}}
    ensure_table(sock, NftTable(TABLE, {"output": output}, sets, comment=f"swarmpy names 1 {server}:{port}"))
