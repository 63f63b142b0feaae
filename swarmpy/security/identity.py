"""A node's identity on disk: its key and certificate, the cluster's root CA, and the managers' addresses."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from swarmpy.errors import Code, SwarmError
from swarmpy.model.base import Model
from swarmpy.model.states import NodeRole
from swarmpy.security.names import CertificateSubject
from swarmpy.security.sealing import seal, unseal
from swarmpy.security.tokens import root_digest
from swarmpy.util.addresses import Address, parse_address
from swarmpy.util.files import write_atomic

FILE: Final = "identity.msgpack"
MAX_FORMER_ADDRS: Final = 4
_WILDCARD_ADDRESSES: Final = ("0.0.0.0", "::")
BACKDATE_S: Final = 3600.0
"""Releases up to 0.4.0 backdate certificates by this much, and derive the time of issue from that."""


class Identity(Model, frozen=True):
    """A node's credentials and cluster membership, stored in one file so that key and certificate always match.

    Attributes:
        cert_pem: the node's certificate, possibly followed by that of its issuer.
        managers: the last known `host:port` of the managers' control ports.
        node_addr: the node's IP address at the time the other addresses were set.
        former_addrs: the latest values that `advertise_addr` has had, newest first.
        contact_addr: a manager's address that the user has given, until the node has learned those of all managers.
        issued_at, expires_at: the certificate's Unix times, copied so that reading them needs no cryptography library.
        valid_from: the start of the certificate's validity; None for `BACKDATE_S` before `issued_at`.
        issuer: the digest of the root that issued the certificate; empty for the trusted root.
        sealed_key: on a locked node, the private key encrypted with the node key; it replaces `key_pem` on disk.
        clone_id: set while the managers refuse this machine as a clone. It then runs no task and no manager.
        former_root_pem: the root CA before the last rotation. It only identifies managers that have older state.
    """

    cluster_id: str
    node_id: str
    role: NodeRole
    key_pem: bytes
    cert_pem: bytes
    root_pem: bytes
    managers: tuple[str, ...] = ()
    advertise_addr: str = ""
    listen_addr: str = ""
    node_addr: str = ""
    issued_at: float = 0.0
    expires_at: float = 0.0
    issuer: str = ""
    sealed_key: bytes = b""
    former_addrs: tuple[str, ...] = ()
    contact_addr: str = ""
    valid_from: float | None = None
    clone_id: str = ""
    former_root_pem: bytes = b""

    @property
    def name(self) -> CertificateSubject:
        return CertificateSubject(self.cluster_id, self.node_id, self.role)

    @property
    def trusted_root_digest(self) -> str:
        """The digest of the root CA certificate that this node trusts."""
        return root_digest(self.root_pem)

    @property
    def is_locked(self) -> bool:
        """Whether the private key is still encrypted, because the node key was not available."""
        return bool(self.sealed_key)

    def dial_address(self, manager: str) -> str:
        """Return the address to dial for `manager`: the listen address if it is this node's own, else `manager`."""
        if manager != self.advertise_addr or not self.listen_addr:
            return manager
        listen = _parse_node_address(self.listen_addr)
        return (
            str(Address(self.node_addr, listen.port))
            if listen.host in _WILDCARD_ADDRESSES and self.node_addr
            else str(listen)
        )

    def is_valid_at(self, now_s: float) -> bool:
        """Return whether the certificate is valid at the Unix time `now_s`."""
        start_s = self.issued_at - BACKDATE_S if self.valid_from is None else self.valid_from
        return start_s <= now_s < self.expires_at


def with_node_address(identity: Identity, node_addr: str) -> Identity:
    """Return the identity updated for the node's current address, or the same object if that has not changed.

    The advertise and listen addresses are updated too, but only if their host was the old node address. The certificate
    contains no address, so it stays valid.
    """
    if identity.node_addr == node_addr:
        return identity
    # Older files lack `node_addr`; by default the manager listened on that address.
    previous = identity.node_addr or (identity.listen_addr and _parse_node_address(identity.listen_addr).host)

    def moved(text: str) -> str:
        address = _parse_node_address(text) if text else None
        return str(Address(node_addr, address.port)) if address is not None and address.host == previous else text

    identity = with_advertise_address(identity, moved(identity.advertise_addr))
    return msgspec.structs.replace(identity, node_addr=node_addr, listen_addr=moved(identity.listen_addr))


def with_advertise_address(identity: Identity, address: str) -> Identity:
    """Return the identity with another advertised `host:port`, also in its list of managers."""
    before = identity.advertise_addr
    former = (former for former in dict.fromkeys((before, *identity.former_addrs)) if former and former != address)
    return msgspec.structs.replace(
        identity,
        advertise_addr=address,
        former_addrs=tuple(former)[:MAX_FORMER_ADDRS],
        managers=tuple(address if manager == before else manager for manager in identity.managers),
    )


def _parse_node_address(text: str) -> Address:
    return parse_address(text, "this node's address")


def identity_directory(state_dir: Path) -> Path:
    """Return the directory that holds the identity file; the worker owns it."""
    return state_dir / "worker"


def load(state_dir: Path, node_key: bytes = b"") -> Identity | None:
    """Load this node's identity; return None if the node is not in a cluster.

    Args:
        node_key: decrypts the private key of a locked node; without it the identity stays locked.

    Raises:
        SwarmError: CORRUPT, the file cannot be decoded; it is left untouched.
    """
    path = identity_directory(state_dir) / FILE
    try:
        return decrypt_identity(msgspec.msgpack.decode(path.read_bytes(), type=Identity), node_key)
    except FileNotFoundError:
        return None
    except msgspec.DecodeError as error:
        manager = state_dir / "manager"
        damaged_paths = f"{path} and {manager}" if manager.exists() else f"{path}"
        raise SwarmError(
            Code.CORRUPT,
            f"{path} is corrupt ({error}): restore a copy, or move {damaged_paths} away, restart swarmpyd, "
            "and join again",
        ) from error


def decrypt_identity(identity: Identity, node_key: bytes) -> Identity:
    """Return the identity with its private key decrypted, or unchanged if `node_key` cannot decrypt it."""
    key_pem = unseal(node_key, identity.node_id, identity.sealed_key) if identity.sealed_key and node_key else None
    return identity if key_pem is None else msgspec.structs.replace(identity, key_pem=key_pem, sealed_key=b"")


def save(state_dir: Path, identity: Identity, node_key: bytes = b"") -> None:
    """Write the identity, readable only by this user. With a `node_key`, the private key is encrypted.

    Raises:
        SwarmError: the disk is full or not writable; the old identity remains.
    """
    directory = identity_directory(state_dir)
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    if node_key and not identity.is_locked:
        sealed_key = seal(node_key, identity.node_id, identity.key_pem, os.urandom)
        identity = msgspec.structs.replace(identity, key_pem=b"", sealed_key=sealed_key)
    write_atomic(directory / FILE, msgspec.msgpack.encode(identity))


def erase(state_dir: Path) -> None:
    """Delete the node's identity and any manager state."""
    (identity_directory(state_dir) / FILE).unlink(missing_ok=True)
    shutil.rmtree(state_dir / "manager", ignore_errors=True)


class ReloadingIdentity:
    """Reloads the identity when its file changes. Thread-safe.

    Args:
        first: the identity read at start-up, used until the file can be read.
        node_key: returns the node key, or empty bytes if it is not available; it may arrive after the encrypted file.
    """

    def __init__(self, state_dir: Path, first: Identity, node_key: Callable[[], bytes] = bytes) -> None:
        self._node_key = node_key
        self._state_dir, self._path = state_dir, identity_directory(state_dir) / FILE
        self._cached: tuple[object, Identity] = (None, first)

    def current(self) -> Identity:
        """Return the current identity; it is the same object until it changes."""
        stamp, identity = self._cached
        try:
            found = self._path.stat()
            present = (found.st_ino, found.st_mtime_ns, found.st_size)
            if present == stamp:
                return identity
            renewed = load(self._state_dir, self._node_key())
        except (OSError, SwarmError):
            return identity  # the worker, which owns the file, reports the error; keep the last good identity
        if renewed is None or renewed.node_id != identity.node_id or renewed.is_locked:
            return identity
        if renewed != identity:
            identity = renewed
        self._cached = (present, identity)
        return identity
