"""The node key, which encrypts a locked node's other keys on disk.

Its file is encrypted with the cluster's unlock key, so rotating the unlock key rewrites only this file. While the node
runs, swarmpyd holds a socket with the key in its receive buffer, so a restarted process needs no manual unlock. The key
is then in kernel memory and does not appear in core dumps of processes that do not use it.
"""

from __future__ import annotations

import os
import socket
from pathlib import Path
from typing import Final

import msgspec

from swarmpy.daemon.client import AsyncSupervisorClient, socket_path
from swarmpy.errors import Code, SwarmError
from swarmpy.model.base import Model
from swarmpy.security.sealing import KEY_BYTES, seal, unseal
from swarmpy.security.unlock_key import unlock_key_bytes, unlock_key_id
from swarmpy.util.files import write_atomic

FILE: Final = "node-key"
_PURPOSE: Final = "node key"


class StoredKey(Model, frozen=True):
    """The node key file. `unlock_key` is the ID of the unlock key that encrypts `secret`, or empty for plaintext."""

    secret: bytes
    unlock_key: str = ""

    def decrypt(self, unlock_key: str) -> bytes | None:
        """Decrypt and return the node key; return None if the unlock key is wrong."""
        return unseal(unlock_key_bytes(unlock_key), _PURPOSE, self.secret) if self.unlock_key else self.secret


def key_file_path(state_dir: Path) -> Path:
    """Return the path of the node key file; the worker owns it."""
    return state_dir / "worker" / FILE


def read(state_dir: Path) -> StoredKey | None:
    """Read the node key file; return None if the node was never locked.

    Raises:
        SwarmError: CORRUPT, the file cannot be decoded.
    """
    path = key_file_path(state_dir)
    try:
        return msgspec.msgpack.decode(path.read_bytes(), type=StoredKey)
    except FileNotFoundError:
        return None
    except msgspec.DecodeError as error:
        raise SwarmError(
            Code.CORRUPT,
            f"{path} is corrupt ({error}): restore a copy of it, or run `swarmpy swarm leave --force` and join again",
        ) from error


def write(state_dir: Path, node_key: bytes, unlock_key: str) -> StoredKey:
    """Store the node key, encrypted with `unlock_key` unless that is empty; return the stored record."""
    secret = seal(unlock_key_bytes(unlock_key), _PURPOSE, node_key, os.urandom) if unlock_key else node_key
    stored = StoredKey(secret=secret, unlock_key=unlock_key_id(unlock_key))
    key_file_path(state_dir).parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    write_atomic(key_file_path(state_dir), msgspec.msgpack.encode(stored))
    return stored


async def find(state_dir: Path, node_id: str) -> bytes:
    """Return the node key, or empty bytes while the node is locked.

    The key comes from its file if that is not encrypted, and otherwise from swarmpyd's memory.
    """
    stored = read(state_dir)
    if stored is not None and not stored.unlock_key:
        return stored.secret
    supervisor = AsyncSupervisorClient(socket_path(state_dir))
    try:
        with await supervisor.fetch_socket(_socket_name(node_id)) as sock:
            return sock.recv(KEY_BYTES, socket.MSG_PEEK)
    except (SwarmError, BlockingIOError):
        return b""  # swarmpyd never got the key, or it was removed
    finally:
        supervisor.close()


async def store_in_supervisor(state_dir: Path, node_id: str, node_key: bytes) -> None:
    """Store the key in swarmpyd's memory, unless it already holds one for this node.

    Raises:
        SwarmError: UNAVAILABLE, swarmpyd does not respond.
    """
    supervisor = AsyncSupervisorClient(socket_path(state_dir))
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
    with ours, theirs:
        ours.send(node_key)
        try:
            await supervisor.store_socket(_socket_name(node_id), theirs)
        finally:
            supervisor.close()


async def remove_from_supervisor(state_dir: Path, node_id: str) -> None:
    """Remove the key from swarmpyd's memory after the node has left its cluster."""
    supervisor = AsyncSupervisorClient(socket_path(state_dir))
    try:
        with await supervisor.fetch_socket(_socket_name(node_id)) as sock:
            sock.recv(KEY_BYTES)
    except (SwarmError, BlockingIOError):
        return  # no key is stored
    finally:
        supervisor.close()


def _socket_name(node_id: str) -> str:
    return f"key/{node_id}"
