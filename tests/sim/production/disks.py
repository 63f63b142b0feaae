"""The contents of the simulated nodes' volumes, and the calls that a volume transfer makes on them."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import ExitStack

from swarmpy.errors import SwarmError, not_found, precondition
from swarmpy.model.states import TaskState
from swarmpy.model.storage.copy_check import CopyCheck
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.util.clock import Clock
from tests.sim.production.worker import Worker

CALL_S = 1.0


def is_staging(volume: str) -> bool:
    return ".incoming-" in volume


class Disks:
    """Implements `NodeCalls`. A volume holds the numbers of the writes that tasks have made to it.

    Attributes:
        writes: by volume name, every write on any node.
        faults: by call, a function that runs once, after the call has had its effect and before it responds.
        refusals: by call, the error that it raises instead of having an effect.
        durations_s: by call, how long it takes if not `CALL_S`.
        last_copy: the node and the name of the volume that the latest copy has filled.
    """

    def __init__(self, workers: Mapping[str, Worker], clock: Clock) -> None:
        self._workers, self._clock, self._numbers = workers, clock, itertools.count(1)
        self.contents: defaultdict[tuple[str, str], list[int]] = defaultdict(list)
        self.writes: defaultdict[str, list[int]] = defaultdict(list)
        self.faults: dict[str, Callable[[], Awaitable[None]]] = {}
        self.refusals: dict[str, SwarmError] = {}
        self.durations_s: dict[str, float] = {}
        self.last_copy = "", ""
        self.damaged: set[tuple[str, str]] = set()

    def tick(self) -> None:
        """Let every running task write to each of its volumes, except for the task that only loads a dump."""
        for node, worker in self._workers.items():
            for volume in (one for one in self.in_use(node) if not is_staging(one)):
                if not self.contents[node, volume]:
                    worker.ensure_volume(volume, is_empty=False)
                self.writes[volume].append(next(self._numbers))
                self.contents[node, volume].append(self.writes[volume][-1])

    def put(self, node: str, volume: str, data: Sequence[int]) -> None:
        self.contents[node, volume] = list(data)
        self._workers[node].ensure_volume(volume, is_empty=not data)

    def delete(self, node: str, volume: str, *, gives_up_data: bool = False) -> None:
        """Delete a volume. Only a removal by name gives its data up."""
        worker = self._workers[node]
        copy = worker.volumes.pop(volume)
        if gives_up_data:
            worker.removals.add(copy.removal_key(volume))
        self.contents.pop((node, volume), None)
        worker.report_volumes()

    async def prepare(self, transfer: VolumeTransfer, versions: Sequence[ServiceVersion]) -> None:
        await self._call("prepare", lambda: None, transfer.node_id)

    async def copy(self, transfer: VolumeTransfer, volume: str, changed_since: float, *, is_final: bool) -> float:
        def effect() -> None:
            if is_final:
                self._check_unused(transfer.old_node_id, volume)
            if volume not in self._workers[transfer.old_node_id].volumes:
                raise not_found(f"there is no volume {volume}")
            self.last_copy = transfer.node_id, transfer.staging_name(volume)
            self.put(*self.last_copy, self.contents[transfer.old_node_id, volume])

        await self._call("final copy" if is_final else "copy", effect, transfer.old_node_id, transfer.node_id)
        return self._clock.now()

    async def check(self, transfer: VolumeTransfer, volume: str, since: float, *, is_final: bool) -> CopyCheck:
        await self._call("final check" if is_final else "check", lambda: None, transfer.old_node_id, transfer.node_id)
        staged = self.contents[transfer.node_id, transfer.staging_name(volume)]
        return CopyCheck(self._clock.now(), int(staged != self.contents[transfer.old_node_id, volume]), "rows")

    async def swap(self, transfer: VolumeTransfer) -> Sequence[str]:
        node, present = transfer.node_id, self._workers[transfer.node_id].volumes

        def effect() -> None:
            for volume in transfer.volumes:
                if volume in transfer.directories:
                    self._swap_directory(transfer, volume)
                    continue
                if volume in present and present[volume].transfer_id == transfer.id:
                    continue
                if transfer.staging_name(volume) not in present:
                    raise not_found("the staging volume has been removed")
                self._check_unused(node, volume)
                self._rename(node, volume, transfer.replaced_name(volume))
                self._rename(node, transfer.staging_name(volume), volume)
                self._workers[node].ensure_volume(volume, transfer_id=transfer.id)

        await self._call("swap", effect, node)
        kept = map(transfer.replaced_name, transfer.volumes)
        return [name for name in kept if name in present or (name.startswith("/") and self.contents[node, name])]

    def _swap_directory(self, transfer: VolumeTransfer, path: str) -> None:
        node = transfer.node_id
        running = (one for one in self._workers[node].processes.values() if one.status.state is TaskState.RUNNING)
        assert all(mount.source != path for one in running for mount in one.version.task.container.mounts)
        if (restored := self.contents.pop((node, transfer.staging_name(path)), None)) is not None:
            self.contents[node, transfer.replaced_name(path)] = self.contents[node, path]
            self.contents[node, path] = restored

    async def set_aside(self, transfer: VolumeTransfer) -> None:
        def effect() -> None:
            for volume in transfer.volumes:
                self._check_unused(transfer.old_node_id, volume)
                self._rename(transfer.old_node_id, volume, transfer.replaced_name(volume))

        await self._call("set aside", effect, transfer.old_node_id)

    async def remove(self, node_id: str, volume: str) -> None:
        def effect() -> None:
            if volume not in self._workers[node_id].volumes:
                raise not_found(f"there is no volume {volume}")
            self.delete(node_id, volume, gives_up_data=True)

        await self._call("remove", effect, node_id)

    async def _call(self, name: str, effect: Callable[[], None], *nodes: str) -> None:
        with ExitStack() as stack:
            for node in nodes:
                stack.enter_context(self._workers[node].in_transfer_call(name))
            await self._clock.sleep(self.durations_s.get(name, CALL_S))
        self._check_reachable(nodes)
        if name in self.refusals:
            raise self.refusals[name]
        effect()
        if fault := self.faults.pop(name, None):
            await fault()
        self._check_reachable(nodes)

    def _check_reachable(self, nodes: Sequence[str]) -> None:
        for node in nodes:
            self._workers[node].check_reachable()

    def _check_unused(self, node: str, volume: str) -> None:
        if volume in self.in_use(node):
            raise precondition(f"volume {volume} is in use")

    def _rename(self, node: str, old: str, new: str) -> None:
        worker = self._workers[node]
        if old in worker.volumes:
            worker.volumes[new], self.contents[node, new] = worker.volumes.pop(old), self.contents.pop((node, old), [])
            worker.report_volumes()

    def in_use(self, node: str) -> list[str]:
        running = (one for one in self._workers[node].processes.values() if one.status.state is TaskState.RUNNING)
        return [volume for process in running for volume in process.volumes]
