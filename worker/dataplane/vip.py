"""Selection and claiming of the loopback /16 that holds a node's VIPs.

Several nodes may share a machine and its loopback interface. A node claims a /16 by binding an abstract UNIX socket
named after it. This lock uses no port, and the kernel releases it when the node's processes exit.
"""

from __future__ import annotations

import hashlib
import socket
from functools import partial
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.dataplane.sockets import NODE_SOCKET_PREFIX, SocketProvider

SECOND_OCTETS: Final = range(32, 64)
ACCEPTED_OCTETS: Final = range(32, 128)
"""The second octets that a node's saved prefix may have.

Earlier releases chose octets from 64 upwards. Those nodes keep their prefix, because programs may rely on their VIPs.
"""
CLAIM_SOCKET_PREFIX: Final = f"{NODE_SOCKET_PREFIX}vips/"
"""Name prefix under which the socket provider holds the claim socket."""


def candidates(node_id: str, previous: str = "") -> list[str]:
    """Return the loopback /16 prefixes (such as "127.93") to try for VIPs, in an order derived from the node ID.

    `previous`, the prefix that the node used before, comes first if it is valid.
    """
    order = sorted(SECOND_OCTETS, key=lambda octet: hashlib.sha256(f"{node_id}/{octet}".encode()).digest())
    prefixes = [f"127.{octet}" for octet in order]
    if previous not in {f"127.{octet}" for octet in ACCEPTED_OCTETS}:
        return prefixes
    return [previous, *(p for p in prefixes if p != previous)]


async def claim(sockets: SocketProvider, node_id: str, previous: str = "") -> str:
    """Claim and return the first prefix that is free on this machine, or return "" if all are taken.

    Raises:
        SwarmError: claiming failed for another reason.
    """
    for prefix in candidates(node_id, previous):
        try:
            sock = await sockets.share(f"{CLAIM_SOCKET_PREFIX}{prefix}", partial(_bind_claim_socket, prefix))
        except SwarmError as error:
            if error.code is not Code.ALREADY_EXISTS:
                raise
            continue  # held by another node
        sock.close()  # the provider keeps a duplicate
        return prefix
    return ""


def _bind_claim_socket(prefix: str) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    try:
        sock.bind(f"\0swarmpy/vips/{prefix}")
    except OSError as error:
        sock.close()
        raise SwarmError(Code.ALREADY_EXISTS, f"{prefix} is in use by another node") from error
    return sock
