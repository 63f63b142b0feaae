"""The cluster state that a session's tabs share: an in-memory copy of it, its freshness, and cached queries."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import aclosing
from typing import Final, NoReturn

from swarmpy.client import Change, Client, Code, Consensus, ObjectKind, SwarmError
from swarmpy.dashboard.mirror import ClusterMirror
from swarmpy.dashboard.queries import QueryCache
from swarmpy.model.access.users import LOCAL_USER, CallerIdentity, Grant, Role
from swarmpy.util.aio.exception_groups import unwrap_exception_group
from swarmpy.util.clock import Clock

RETRY_PAUSE_S: Final = 0.5
PROBE_INTERVAL_S: Final = 1.0
IDLE_PROBE_INTERVAL_S: Final = 20.0
PROBE_TIMEOUT_S: Final = 3.0
IDENTITY_INTERVAL_S: Final = 5.0
NO_LEADER: Final = "the managers have no leader: an election is in progress, or the quorum is lost"
RELOADING: Final = "reloading the cluster's state"

_KINDS: Final = (
    *(ObjectKind.NODE, ObjectKind.SERVICE, ObjectKind.TASK),
    *(ObjectKind.NETWORK, ObjectKind.CONFIG, ObjectKind.SECRET),
)


class ClusterState:
    """Keeps a `ClusterMirror` current with one watch, and notifies the open pages of changes.

    A watch stays silent when its manager loses the quorum or hangs, so the manager's Raft status is polled as well.
    """

    def __init__(self, client: Client, clock: Clock) -> None:
        self.client = client
        self.clock = clock
        self.mirror = ClusterMirror()
        self.queries = QueryCache(clock, self._notify)
        self.identity = CallerIdentity(LOCAL_USER, (Grant(Role.ADMIN),))
        """The user's identity. It only selects the controls that pages offer; the manager enforces permissions."""
        self.consensus: Consensus | None = None
        self.confirmed_at = 0.0
        """The Unix time at which the mirror was last known to be current, or 0."""
        self._watch_error = self._probe_error = ""
        self._identified_s = clock.monotonic()
        self._changed = asyncio.Event()

    @property
    def stale_reason(self) -> str:
        """Why the in-memory copy of the cluster state may be out of date; empty if it is current."""
        return self._probe_error or self._watch_error

    def next_change(self) -> asyncio.Event:
        """Return an event that is set at the next change of anything that a page shows."""
        return self._changed

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def identify(self) -> None:
        """Read the roles of the client's token, if it has one. If they have changed, drop the cached data."""
        if self.client.has_node:
            return
        identity = await self.client.users.whoami()
        if identity.grants != self.identity.grants:
            self.mirror = ClusterMirror()
            self.queries.clear()
        self.identity = identity

    async def load(self) -> None:
        """Replace the in-memory copy of the cluster state with a full listing from the manager.

        Raises:
            SwarmError: the manager is unreachable, or the node is not a manager.
        """
        client = self.client
        tasks, revision = await client.tasks.snapshot()  # first, so that a watch from `revision` misses nothing
        services = [listed.service for listed in await client.services.list()]
        nodes, networks = await client.nodes.list(), await client.networks.list()
        configs, secrets = await client.configs.list(), await client.secrets.list()
        mirror = ClusterMirror()
        for rows in (nodes, services, tasks, networks, configs, secrets):
            mirror.apply((Change(object=row) for row in rows), revision)
        self.mirror = mirror
        self._notify()

    async def run(self, is_viewed: Callable[[], bool] = lambda: True) -> None:
        """Follow the cluster until cancelled. Call `identify` and `load` first.

        Args:
            is_viewed: returns whether a page is open. Without one, the manager is polled less often.

        Raises:
            SwarmError: the client's token has expired, was revoked, or has no role left.
        """
        with unwrap_exception_group():
            await self._run(is_viewed)

    async def _run(self, is_viewed: Callable[[], bool]) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self.queries.run())
            following = group.create_task(self._follow(needs_load=False))
            while True:
                before = self.consensus
                await self._probe()
                has_diverged = before and self.consensus and _may_have_diverged(before, self.consensus)
                if has_diverged or await self._have_roles_changed():
                    following.cancel()
                    self._watch_error = RELOADING
                    following = group.create_task(self._follow(needs_load=True))
                await self._until_next_probe(is_viewed)

    async def _until_next_probe(self, is_viewed: Callable[[], bool]) -> None:
        due_s = self.clock.monotonic() + IDLE_PROBE_INTERVAL_S
        await self.clock.sleep(PROBE_INTERVAL_S)
        while not is_viewed() and not self.stale_reason and self.clock.monotonic() < due_s:
            await self.clock.sleep(PROBE_INTERVAL_S)

    async def _follow(self, *, needs_load: bool) -> NoReturn:
        while True:
            try:
                if needs_load:
                    await self.identify()
                    await self.load()
                async with aclosing(self.client.watch(kinds=_KINDS, since=self.mirror.revision)) as stream:
                    async for batch in stream:
                        self.mirror.apply(batch.changes, batch.revision)
                        self._watch_error = ""
                        self._notify()
            except SwarmError as error:
                self._raise_if_access_ended(error)
                self._watch_error = RELOADING if error.code is Code.COMPACTED else error.message
                self._notify()
            needs_load = True  # the cluster may have been restored or replaced in the meantime
            await self.clock.sleep(RETRY_PAUSE_S)

    async def _have_roles_changed(self) -> bool:
        """Return whether the token's roles have changed, checking at most once per `IDENTITY_INTERVAL_S`.

        A role change normally ends the watch. This check catches a change made while the watch is reconnecting.
        """
        now_s = self.clock.monotonic()
        if self.identity.token is None or self._probe_error or now_s < self._identified_s + IDENTITY_INTERVAL_S:
            return False
        self._identified_s = now_s
        try:
            return (await self.client.users.whoami(timeout_s=PROBE_TIMEOUT_S)).grants != self.identity.grants
        except SwarmError as error:
            self._raise_if_access_ended(error)
            return False  # the next probe reports what is wrong

    def _raise_if_access_ended(self, error: SwarmError) -> None:
        if self.identity.token is not None and error.code in (Code.UNAUTHENTICATED, Code.PERMISSION_DENIED):
            raise error

    async def _probe(self) -> None:
        before = self._probe_error
        try:
            self.consensus = await self.client.cluster.consensus(timeout_s=PROBE_TIMEOUT_S)
            self._probe_error = "" if self.consensus.leader_id else NO_LEADER
        except SwarmError as error:
            self._raise_if_access_ended(error)
            self._probe_error = error.message
        if not self.stale_reason:
            self.confirmed_at = self.clock.now()
        if self._probe_error != before:
            self._notify()


def _may_have_diverged(before: Consensus, after: Consensus) -> bool:
    """Return whether the manager's store may have been replaced, for example by a restore from a backup.

    The watch would not show that. The client resumes a broken watch at its last revision, and a store that has not
    reached that revision sends nothing.
    """
    return (after.node_id, after.term) != (before.node_id, before.term) or after.applied_index < before.applied_index
