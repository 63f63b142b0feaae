"""The true history of each volume's data, taken from the simulated disks and never from the managers' claims.

Every write has a unique number, and a copy only grows, so its last write identifies all that it contains. Here the
database's node is cut off, and a backup is restored elsewhere:

    event                       w1         w2       newest data
    it runs on w1               1 2 3               3, on w1
    w1 is cut off, and runs on  1 2 3 4             4, on w1
    the user restores [1 2]     1 2 3 4 5  1 2      2, on w2: the user has given up 3 and 4
    it runs on w2               1 2 3 4 5  1 2 6    6, on w2

A start on w1 would now break rule 10.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from tests.sim.production.cluster import SimulatedCluster
from tests.sim.production.disks import is_staging


def last_write(contents: Sequence[int]) -> int:
    """Return 0 for an empty copy."""
    return contents[-1] if contents else 0


@dataclass
class NewestData:
    """Attributes:
    node: where its replicas last started, or a transfer has put it.
    last_write: the latest write that counts.
    observed_at: when a replica last wrote to it while the managers could hear its node.
    since: when it got there, or its replicas last started.
    is_given_up: a command allows the next task to start without it.
    tolerated_writes: the last writes of disk snapshots that are so recent that the manual lets a task start on them.
    is_forgotten: the swarm was restored to a time when it may have been on another node.
    is_rolled_back: its disk has returned to before a task's start. A node notices that even if the task wrote nothing.
    is_destroyed: a fault or a command has deleted its last copy.
    """

    node: str
    last_write: int = 0
    since: float = 0.0
    observed_at: float = 0.0
    is_given_up: bool = False
    is_destroyed: bool = False
    is_forgotten: bool = False
    is_rolled_back: bool = False
    tolerated_writes: set[int] = field(default_factory=set)


class Lineage:
    def __init__(self, cluster: SimulatedCluster) -> None:
        self._workers, self._disks, self._clock = cluster.workers, cluster.disks, cluster.clock
        self.newest: dict[str, NewestData] = {}

    def on_disk(self, node: str, volume: str) -> int:
        return last_write(self._disks.contents.get((node, volume), ()))

    def count_writes(self) -> None:
        """Count the latest writes, except those of a replaced task on a node that is cut off."""
        for volume, newest in self.newest.items():
            if volume in self._disks.in_use(newest.node):
                newest.last_write, newest.is_destroyed = self.on_disk(newest.node, volume), False
                if self._workers[newest.node].has_session:
                    newest.observed_at = self._clock.now()

    def erase(self, node: str, volumes: Iterable[str], *, gives_up_data: bool = False) -> None:
        """Delete volumes of a node, by a fault or on a user's command."""
        for volume in sorted(volumes):
            self._disks.delete(node, volume, gives_up_data=gives_up_data)
        self.note_destruction()

    def continue_from(self, node: str, volume: str) -> None:
        """Make a node's copy the newest data."""
        self.newest[volume] = NewestData(node, self.on_disk(node, volume), self._clock.now())

    def is_newest(self, node: str, volume: str) -> bool:
        return volume not in self.newest or self.on_disk(node, volume) == self.newest[volume].last_write

    def is_in_place(self, volume: str) -> bool:
        """Return whether the newest data is where its replicas left it."""
        newest = self.newest[volume]
        return volume in self._workers[newest.node].volumes and self.is_newest(newest.node, volume)

    def is_available(self, volume: str) -> bool:
        """Return whether a node has the newest data under the volume's own name."""
        return any(volume in one.volumes and self.is_newest(one.name, volume) for one in self._workers.values())

    def copies(self, volume: str) -> list[tuple[str, str]]:
        """Return the node and the name of each copy that has the newest data. One that is being filled is not safe."""
        wanted = self.newest[volume].last_write
        copies = (item for item in self._disks.contents.items() if item[0][1].startswith(volume))
        return [(node, name) for (node, name), data in copies if wanted in data and not is_staging(name)]

    def lost(self) -> list[str]:
        """Return the volumes whose newest data is on no disk."""
        return [volume for volume, newest in self.newest.items() if newest.last_write and not self.copies(volume)]

    def note_destruction(self) -> None:
        """Call this after a fault or a user's command has deleted copies.

        A move's old copy is no survivor if its node is already removing it: the new one existed when that was ordered.
        """
        removing = {name for name, worker in self._workers.items() if "remove" in worker.transfer_calls}
        for volume, newest in self.newest.items():
            if newest.last_write and all(node in removing and name != volume for node, name in self.copies(volume)):
                newest.is_destroyed = True

    def give_up(self, volumes: Iterable[str]) -> None:
        for volume in self.newest.keys() & volumes:
            self.newest[volume].is_given_up = True
