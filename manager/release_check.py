"""The checks that keep a manager out of a running swarm that is too old for this release.

A leader raises older stored state to `LAST_LEVEL`, and then writes rows that an older manager would drop. That is safe
only if no older manager is running, so this manager behaves as follows while the swarm's level is lower:

    the other managers             this manager
    are stopped                    starts, and waits for a quorum of managers with this release
    run an earlier release         stops before it opens its Raft log, so that its previous release still starts
    start on an older one later    exchanges no Raft message with them, and stops unless it has a quorum without them

From `LAST_LEVEL` on, an older manager is sent the log. It finds the level there, and stops by its own level guard.
"""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import Final

from swarmpy.api.v1 import raft_pb2
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.channels import ChannelCache
from swarmpy.manager.leadership.initial_state import wait_for_supported_level
from swarmpy.manager.membership.member_record import LOG_DIRECTORY
from swarmpy.manager.raft.log import storage
from swarmpy.manager.raft.log.crypt import AesGcmCipher, PlaintextCipher, StorageCipher
from swarmpy.manager.raft.log.disk import OsDisk
from swarmpy.manager.raft.log.key_file import key_file_path, load_or_create_key
from swarmpy.manager.recovery.source import read_log
from swarmpy.manager.settings import ManagerSettings
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.view import AppliedStateView, StoreView, find_cluster
from swarmpy.model.cluster.upgrade_path import old_manager_message
from swarmpy.model.features import LAST_LEVEL
from swarmpy.util.aio.cancellation import race
from swarmpy.util.clock import Clock

PROBE_TIMEOUT_S: Final = 3.0
"""Longer than a manager waits for its leader before it reports its Raft status."""
QUORUM_WAIT_S: Final = 5.0


async def refuse_old_swarm(settings: ManagerSettings) -> None:
    """Raise FAILED_PRECONDITION if another manager runs an earlier release below `LAST_LEVEL`. Nothing is written."""
    address = await _find_old_manager(settings)
    if not address:
        return
    stored = _read_stored_state(settings.directory / LOG_DIRECTORY, settings)
    cluster = None if stored is None else find_cluster(stored)
    if stored is None or cluster is None:
        raise precondition(old_manager_message(address))
    # The other manager does not count if it has missed the rise of the level, or a recovery has given it up.
    names = {node.manager.addr: node.name for node in stored.all(NODES) if node.manager is not None}
    if cluster.feature_level < LAST_LEVEL and address in names:
        raise precondition(old_manager_message(names[address]))


async def _find_old_manager(settings: ManagerSettings) -> str:
    """Return the address of the first other manager that responds, if it is too old; otherwise an empty string.

    The first response decides, so that a host that is off does not delay the start.
    """
    channels = ChannelCache(lambda: settings.identity)

    async def probe(address: str) -> str | None:
        try:
            if (await channels.get_health(address, PROBE_TIMEOUT_S)).feature_level >= settings.feature_level:
                return ""
            status = await channels.get_raft_status(address, PROBE_TIMEOUT_S)
        except SwarmError:  # it is stopped or unreachable; `OldPeerGuard` notices if it appears later
            return None
        return address if 0 < status.feature_level < LAST_LEVEL else ""  # 0: it has no state yet

    async with channels.closing(), asyncio.TaskGroup() as group:
        others = set(settings.identity.managers) - {str(settings.advertise)}
        probes = [group.create_task(probe(address)) for address in others]
        for finished in asyncio.as_completed(probes):
            if (found := await finished) is not None:
                for task in probes:
                    task.cancel()
                return found
    return ""


def _read_stored_state(directory: Path, settings: ManagerSettings) -> StoreView | None:
    """Return the state in the Raft log, or None if this manager has no log yet."""
    disk, key_path = OsDisk(), key_file_path(directory)
    if not storage.exists(disk, directory):
        return None
    sealer: StorageCipher = PlaintextCipher(key_path)
    if storage.is_encrypted(disk, directory):
        key = load_or_create_key(key_path, os.urandom, must_exist=True, node_key=settings.node_key)
        sealer = AesGcmCipher((key,), os.urandom, key_path)
    return AppliedStateView(read_log(disk, directory, sealer, settings.identity.cluster_id).state)


class OldPeerGuard:
    """Refuses the Raft streams of older managers until the swarm is at `LAST_LEVEL`."""

    def __init__(self, clock: Clock) -> None:
        self._clock, self._loop = clock, asyncio.get_running_loop()
        self._admits_all = False
        self._refused_peer = ""
        self._has_refused = asyncio.Event()

    def check(self, hello: raft_pb2.RaftHello) -> None:
        """Raise UNAVAILABLE if an authenticated peer is too old. Any thread may call this."""
        if hello.feature_level < LAST_LEVEL and not self._admits_all:
            self._refused_peer = hello.addr or str(hello.member_id)
            self._loop.call_soon_threadsafe(self._has_refused.set)
            raise SwarmError(Code.UNAVAILABLE, old_manager_message(self._refused_peer))

    async def run(self, store: Store) -> None:
        """Return once the swarm is at `LAST_LEVEL`.

        Raises:
            SwarmError: FAILED_PRECONDITION, a peer was refused, and the level did not rise without it.
        """
        await race(wait_for_supported_level(store), self._fail_after_refusal())
        self._admits_all = True

    async def _fail_after_refusal(self) -> None:
        await self._has_refused.wait()
        await self._clock.sleep(QUORUM_WAIT_S)
        raise precondition(old_manager_message(self._refused_peer))
