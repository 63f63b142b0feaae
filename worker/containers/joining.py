"""Puts containers of users on networks, this node's and the cluster's, and keeps what managers know of them true."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

import msgspec
import structlog

from swarmpy.clock import Clock
from swarmpy.errors import Code, SwarmError, invalid, not_found, precondition
from swarmpy.model.attachment import ContainerAttachment
from swarmpy.model.spec import NetworkAttachment
from swarmpy.worker.assignments import Assignment, OnNetwork
from swarmpy.worker.backoff import full_jitter_s
from swarmpy.worker.containers import life, networks
from swarmpy.worker.containers.keeper import Keeper
from swarmpy.worker.containers.local.networks import LocalNetworks
from swarmpy.worker.containers.record import Record

_RETRY_BASE_S: Final = 0.1
_RETRY_CAP_S: Final = 10.0
_GOODBYE_S: Final = 2.0
_log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class Kept:
    """What the managers answer to the list of all containers: see `KeepAttachedResponse`."""

    revision: int = 0
    again: bool = False
    unknown: tuple[str, ...] = ()


class Managers(Protocol):
    """The cluster's managers, as a node's containers need them. Calls raise UNAVAILABLE if none answers."""

    async def attach(self, container: ContainerAttachment) -> tuple[OnNetwork, ...]:
        """Put a container on exactly its networks, and return them in their order with its addresses."""

    async def keep(self, containers: Sequence[ContainerAttachment], revision: int) -> Kept:
        """Say all containers that are on networks; `revision` is the newest that was heard of."""


class Joining:
    """Which containers are on which networks. Changes of that wait for each other.

    The managers are asked for new addresses only: who leaves a network, or starts again, needs none of them.
    For networks of this node nobody is asked.
    """

    def __init__(
        self,
        keeper: Keeper,
        local: LocalNetworks,
        rewire: Callable[[Assignment], Awaitable[None]],
        clock: Clock,
        rng: random.Random,
    ) -> None:
        """
        Args:
            local: this node's networks.
            rewire: gives a container that runs the links that its assignment says.
        """
        self._keeper = keeper
        self._local = local
        self._rewire = rewire
        self._clock = clock
        self._rng = rng
        self._managers: Managers | None = None
        self._said: list[ContainerAttachment] | None = None
        self._revision = 0
        self._to_join: set[str] = set()
        self._to_wire: set[str] = set()
        self._lock = asyncio.Lock()
        self._changed, self._unwired = asyncio.Event(), asyncio.Event()
        keeper.on_change, keeper.on_start = self._wake, self._renew_links

    def _wake(self) -> None:
        self._changed.set()
        self._unwired.set()

    def _renew_links(self, container_id: str) -> None:
        """Have those that are linked to a container know its address on the node's bridge: each run has another."""
        for record in self._keeper.records.values():
            if record.is_running and container_id in networks.linked(record.config):
                self.name_anew(record.id)

    async def look_after_links(self) -> None:
        """Have containers that run have the links that their records say, in a cluster or not, until cancelled."""
        await self._keeper.ready.wait()
        self._to_wire.update(self._keeper.records)  # a former worker may have been killed over it
        while True:
            self._unwired.clear()
            await self._wire_all()
            await self._unwired.wait()

    async def _wire_all(self) -> None:
        for container_id in [one for one in self._to_wire if not self._is_starting(one)]:
            async with self._lock:
                await self._wire_quietly(container_id)

    async def run(self, managers: Managers) -> None:
        """Have containers on their networks, and the managers of a cluster know of it, as long as the node is in it."""
        await self._keeper.ready.wait()
        self._managers = managers
        self.say_again()
        self._to_join = {record.id for record in self._keeper.records.values() if not networks.has_joined(record)}
        self._to_wire = set(self._keeper.records)  # a former worker may have been killed over it
        failures = 0
        try:
            while True:
                self._changed.clear()
                try:
                    await self._catch_up(managers)
                except SwarmError as error:
                    self._said, failures = None, failures + 1
                    if failures == 1:
                        _log.warning("managers are not told of containers on networks", error=error.message)
                    pause_s = full_jitter_s(failures, self._rng, base_s=_RETRY_BASE_S, cap_s=_RETRY_CAP_S)
                    await self._clock.sleep(pause_s)
                else:
                    failures = 0
                    await self._changed.wait()
        finally:
            self._managers = None

    def say_again(self) -> None:
        """Tell the managers everything once more: others lead now, and what they know may be of an earlier day."""
        self._said, self._revision = None, 0
        self._changed.set()

    async def settle(self, container_id: str, *, starts: bool = False) -> Record:
        """Have a container's addresses on all networks that it is to be on; return its record with them.

        Args:
            starts: whether it is about to run: then nobody else may run with its address.

        Raises:
            SwarmError: what the managers say against it; NOT_FOUND, there is no such network; FAILED_PRECONDITION, an
                address is in use.
        """
        record = self._keeper.get(container_id)
        if networks.has_joined(record) and self._has_places(record, self._places(record, starts=starts)):
            return record
        async with self._lock:
            return await self._join(self._keeper.get(container_id), starts=starts)

    def _places(self, record: Record, *, starts: bool) -> dict[str, OnNetwork]:
        others = (other for other in self._keeper.records.values() if other.id != record.id)
        return self._local.places(record, others, starts=starts or record.is_live)

    def _has_places(self, record: Record, own: Mapping[str, OnNetwork]) -> bool:
        return set(own.values()).issubset(record.networks)

    def name_anew(self, container_id: str) -> None:
        """Have a container found by the name that it has now."""
        self._to_wire.add(container_id)
        self._unwired.set()

    async def connect(self, container_id: str, joined: NetworkAttachment) -> Record:
        """Have a container join one more network, at once if it runs."""

        async def change() -> Record:
            async with self._lock:
                before = self._keeper.get(container_id)
                wanted = networks.with_one(before, joined)
                await self._join(wanted)
                try:
                    await self._wire(container_id)
                except SwarmError:
                    if container_id in self._keeper.records:
                        self._write(before)
                        await self._wire_quietly(container_id)
                    raise
                return self._keeper.get(container_id)

        # Who asked may go away meanwhile; it is done all the same, or not at all.
        return await asyncio.shield(change())

    async def disconnect(self, container_id: str, name: str) -> Record:
        """Have a container leave a network, at once if it runs. Without any it is on the bridge alone."""

        async def change() -> Record:
            async with self._lock:
                left = self._write(networks.without(self._keeper.get(container_id), name))
                if not networks.has_joined(left):
                    self._to_join.add(container_id)  # it may have been that network which kept it from the others
                await self._wire(container_id)
                return self._keeper.get(container_id)

        return await asyncio.shield(change())

    async def leave(self) -> None:
        """Take all containers off the cluster's networks: the node leaves it. Never raises."""
        for container_id in [one.id for one in self._keeper.records.values() if networks.cluster_places(one)]:
            async with self._lock:
                self._take_off(container_id)
                await self._wire_quietly(container_id)
        if self._managers is not None:
            self._said = None
            try:
                async with asyncio.timeout(_GOODBYE_S):
                    await self._tell(self._managers)
            except (SwarmError, TimeoutError) as error:
                _log.warning("managers are not told that containers have left their networks", error=str(error))

    async def _catch_up(self, managers: Managers) -> None:
        """Do what could not be done when it was asked for, and tell the managers, until they know what there is.

        Raises:
            SwarmError: to be called again.
        """
        while True:
            for container_id in sorted(self._to_join):
                async with self._lock:
                    await self._join_anew(container_id)
                self._to_join.discard(container_id)
            await self._wire_all()
            if await self._tell(managers):
                return

    async def _tell(self, managers: Managers) -> bool:
        """Say all containers that are on networks, if that is news; return whether nothing is left to do."""
        # With the lock no address is on its way here, which would not be in what is said. The call itself holds nobody
        # up: what managers write after it has begun is newer than its revision.
        async with self._lock:
            present = self._present()
        if present == self._said:
            return True
        await self._say(managers, present)
        return False

    def _present(self) -> list[ContainerAttachment]:
        records = sorted(self._keeper.records.values(), key=lambda record: record.id)
        return [
            networks.attachment(record) for record in records if networks.cluster_places(record) and not record.removing
        ]

    async def _say(self, managers: Managers, present: list[ContainerAttachment]) -> None:
        self._said = present
        kept = await managers.keep(present, self._revision)
        self._revision = kept.revision
        self._to_join.update(kept.unknown)
        if kept.again:
            self._said = None

    async def _join(self, wanted: Record, *, starts: bool = False, anew: bool = False) -> Record:
        """Have a container on the networks that `wanted` says; return its record with its addresses there.

        Args:
            anew: whether its managers are asked even if it has addresses on their networks.
        """
        own = self._places(wanted, starts=starts)
        rest = networks.of_cluster(wanted, own)
        given = rest.networks
        if not networks.has_joined(rest) or (anew and rest.config.task.networks):
            others = (other for other in self._keeper.records.values() if other.id != wanted.id)
            if not (anew or starts or wanted.is_live) and networks.has_predecessor(rest, others):
                return self._write(wanted)  # which will be gone when this one starts
            try:
                given = await self._ask(rest)
            except SwarmError as error:
                # Names take precedence over id prefixes, and only the managers know the cluster's names.
                if error.code is not Code.NOT_FOUND or (expanded := self._local.with_full_ids(wanted)) == wanted:
                    raise
                return await self._join(expanded, starts=starts, anew=anew)
        return self._write(networks.joined(wanted, own, given))

    async def _ask(self, asked: Record) -> tuple[OnNetwork, ...]:
        """Have the managers put a container on their networks."""
        if self._managers is None:
            raise not_found(
                f"network {asked.config.task.networks[0].target} not found: this node has none of that name, and is in "
                "no swarm that could; run `swarmpy network create` first"
            )
        wanted = asked.config.task.networks
        if choosy := next((one for one in wanted if one.links or one.mac_address), None):
            what = "links" if choosy.links else "a MAC address"
            raise invalid(f"{what} can be chosen on networks of this node only: {choosy.target} is none")
        try:
            # Who has just gone may have had it, and nobody else can say so as long as we have the lock.
            while any(one.address for one in wanted) and (present := self._present()) != self._said:
                await self._say(self._managers, present)
            given = await self._managers.attach(networks.attachment(asked))
            for one, has in zip(wanted, given, strict=True):
                if one.address not in ("", has.address):
                    raise precondition(f"the managers' release cannot give the address {one.address}: upgrade them")
            return given
        finally:
            self._said = None  # whatever was stored and is not had is to be forgotten
            self._changed.set()

    def _write(self, wanted: Record) -> Record:
        """Write down the networks of `wanted`; all else is as it has become meanwhile.

        Raises:
            SwarmError: NOT_FOUND, the container was removed; RESOURCE_EXHAUSTED, the disk is full.
        """
        now = self._keeper.get(wanted.id)
        task = msgspec.structs.replace(now.config.task, networks=wanted.config.task.networks)
        config = msgspec.structs.replace(now.config, task=task)
        return self._keeper.change(now, config=config, networks=wanted.networks)

    async def _join_anew(self, container_id: str) -> None:
        """Have a container on its networks that has no address there, or one that the managers do not know as its own.

        It may get others. Where it cannot join any more it is on none until its next start, which says why.
        """
        record = self._keeper.records.get(container_id)
        if record is None or record.removing:
            return
        try:
            await self._join(record, anew=True)
        except SwarmError as error:
            if error.retryable:
                raise
            _log.error("container cannot join its networks", container=container_id, error=error.message)
            self._take_off(container_id)
        await self._wire_quietly(container_id)

    def _take_off(self, container_id: str) -> None:
        record = self._keeper.records.get(container_id)
        if record is not None and networks.cluster_places(record):
            self._keeper.note(networks.taken_off(record))

    async def _wire(self, container_id: str) -> None:
        """Have a container that runs have the links that its record says; one that is being started a little later."""
        if self._is_starting(container_id):
            self._to_wire.add(container_id)
            return
        self._to_wire.discard(container_id)
        record = self._keeper.records.get(container_id)
        if record is None or not record.is_running or networks.excluding(record):
            return
        try:
            await self._rewire(life.assignment(networks.as_linked(record)))
        except SwarmError:
            now = self._keeper.records.get(container_id)
            if now is not None and now.is_running and now.run == record.run:
                self._to_wire.add(container_id)
                raise
            # It has ended over it: its next run has the right links.

    async def _wire_quietly(self, container_id: str) -> None:
        try:
            await self._wire(container_id)
        except SwarmError as error:
            _log.error("links of a container not changed", container=container_id, error=error.message)

    def _is_starting(self, container_id: str) -> bool:
        record = self._keeper.records.get(container_id)
        return record is not None and record.is_live and not record.is_running
