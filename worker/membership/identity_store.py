"""Storage of this node's identity, encrypted at rest while the cluster has autolock enabled."""

from __future__ import annotations

import asyncio
import os
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.security import identity as identities
from swarmpy.security import node_key
from swarmpy.security.identity import Identity, with_node_address
from swarmpy.security.sealing import KEY_BYTES, seal
from swarmpy.security.unlock_key import unlock_key_id
from swarmpy.util.background_writer import BackgroundWriter
from swarmpy.util.clock import Clock, wait_with_timeout

log = structlog.get_logger()

RESEND_INTERVAL_S: Final = 30.0
"""How often the key that encrypts the node's identity is resent to swarmpyd, which loses the key if it is killed."""


class IdentityStore:
    """Owns the identity file and the node key file.

    The node key encrypts the identity and the manager's keys, and is always written before them. So after a crash,
    encrypted data always has its key on disk. A node key that has not encrypted anything yet is replaced.
    """

    def __init__(self, state_dir: Path, clock: Clock) -> None:
        self._writer = BackgroundWriter()
        self._update: Future[None] | None = None
        self._state_dir, self._clock = state_dir, clock
        self._stored: node_key.StoredKey | None = None
        self._key = b""
        self._node_id = self._former_manager_addr = ""
        self._key_changed = asyncio.Event()

    @property
    def unlock_key(self) -> str:
        """The ID of the unlock key that locks this node, or an empty string."""
        return self._stored.unlock_key if self._stored is not None else ""

    @property
    def has_failed_update(self) -> bool:
        """Whether the latest `update` stalled, so that its caller went on, and then failed."""
        return self._update is not None and self._update.done() and self._update.exception() is not None

    def load(self, addr: str) -> Identity | None:
        """Load this node's identity, and update it to the node's current address `addr`.

        If decrypting the identity needs the unlock key, it is returned still encrypted (`is_locked`).
        """
        found = identities.load(self._state_dir)
        if found is None:
            return None
        if found.is_locked:
            self._stored = node_key.read(self._state_dir)
            if self._stored is not None and not self._stored.unlock_key:
                self._key = self._stored.secret
                found = self._decrypt(found)
        identity = with_node_address(found, addr)
        if identity.advertise_addr != found.advertise_addr:
            log.info("node_address_changed", before=found.advertise_addr, now=identity.advertise_addr)
        if found.node_addr not in ("", addr) and found.managers == (found.advertise_addr,):
            self._former_manager_addr = found.dial_address(found.advertise_addr)
        if identity is not found:
            try:
                self.save(identity)
            except SwarmError as error:
                log.warning("node_address_save_failed", reason=error.message)  # the next start tries again
        return identity

    def take_former_manager_addr(self) -> str:
        """Return, once, where the swarm's only manager listened if this node is that manager and has just moved.

        If a manager still responds there, this machine is a clone of it. No other node could notice that.
        """
        address, self._former_manager_addr = self._former_manager_addr, ""
        return address

    def save(self, identity: Identity) -> None:
        """Store the identity, with its key encrypted if autolock is on. Raise `SwarmError` on a disk error."""
        self._writer.flush()
        identities.save(self._state_dir, identity, self._key)
        self._share_key_of(identity)

    def update(self, identity: Identity) -> None:
        """Store a newer identity of the same node. Unlike `save`, this does not wait for a stalled disk."""
        write = partial(identities.save, self._state_dir, identity, self._key)
        self._update = self._writer.write(identities.FILE, write)
        self._share_key_of(identity)

    async def wait_until_updated(self) -> None:
        """Wait until the latest `update` is on the disk. Raise `SwarmError` if it has failed."""
        if self._update is not None:
            await asyncio.wrap_future(self._update)

    def seal(self, purpose: str, data: bytes) -> bytes:
        """Encrypt data that is written to disk for this node's manager. Without a node key, return it unchanged."""
        return seal(self._key, purpose, data, os.urandom) if self._key else data

    def set_unlock_key(self, unlock_key: str) -> bool:
        """Protect the node key, which encrypts this node's data on disk, with a new unlock key ("" disables locking).

        Return True if the node key had to be created. Data that was saved earlier must then be saved again, encrypted.
        """
        if unlock_key_id(unlock_key) == self.unlock_key:
            return False
        is_first = not self._key
        key = self._key or os.urandom(KEY_BYTES)
        self._stored = node_key.write(self._state_dir, key, unlock_key)
        self._key = key
        log.info("manager_lock_changed", unlock_key=self.unlock_key or "none")
        return is_first

    async def unlock_from_supervisor(self, identity: Identity) -> Identity:
        """Decrypt a locked identity if swarmpyd still has the node key from an earlier unlock."""
        self._key = await node_key.find(self._state_dir, identity.node_id)
        return self._decrypt(identity) if self._key else identity

    async def unlock(self, identity: Identity, unlock_key: str) -> Identity:
        """Decrypt a locked identity with the unlock key, and share the node key with the node's other processes.

        Raises:
            SwarmError: PERMISSION_DENIED for a wrong key; INVALID_ARGUMENT for a malformed one; UNAVAILABLE if swarmpyd
                does not respond.
        """
        if self._stored is None:
            raise precondition(
                f"{node_key.key_file_path(self._state_dir)} is missing: restore it, or run `swarmpy swarm "
                "leave --force` "
                "and join again"
            )
        key = self._stored.decrypt(unlock_key)
        if key is None:
            raise SwarmError(
                Code.PERMISSION_DENIED,
                "swarm could not be unlocked: invalid key provided; if the key was rotated while this node was "
                "offline, `swarmpy swarm unlock-key` on another manager shows the key for this node",
            )
        self._key = key
        opened = self._decrypt(identity)
        await self.send_key()
        return opened

    async def run(self) -> None:
        """Keep sending the node key to swarmpyd, so that restarted processes can get it, until cancelled."""
        while True:
            self._key_changed.clear()
            try:
                await self.send_key()
            except SwarmError as error:
                log.warning("node_key_send_failed", reason=error.message)
            await wait_with_timeout(self._clock, RESEND_INTERVAL_S, self._key_changed.wait())

    async def send_key(self) -> None:
        """Send the node key, if any, to swarmpyd. Raise UNAVAILABLE if it does not respond."""
        if self._key and self._node_id:
            await node_key.store_in_supervisor(self._state_dir, self._node_id, self._key)

    async def erase(self) -> None:
        """Erase the identity, the manager's stored state and the node key."""
        self._writer.flush()
        identities.erase(self._state_dir)
        node_key.key_file_path(self._state_dir).unlink(missing_ok=True)
        if self._key:
            await node_key.remove_from_supervisor(self._state_dir, self._node_id)
        self._stored, self._key, self._node_id = None, b"", ""

    def _share_key_of(self, identity: Identity) -> None:
        """Have `run` send the node key now, since other processes need it to read the identity that was just stored."""
        self._node_id = identity.node_id
        self._key_changed.set()

    def _decrypt(self, identity: Identity) -> Identity:
        opened = identities.decrypt_identity(identity, self._key)
        if opened.is_locked:
            raise SwarmError(
                Code.CORRUPT,
                f"the node's key cannot decrypt {identities.identity_directory(self._state_dir) / identities.FILE}: "
                "restore both files from the same backup, or run `swarmpy swarm leave --force` and join again",
            )
        self._node_id = opened.node_id
        return opened
