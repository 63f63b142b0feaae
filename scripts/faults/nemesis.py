"""Injects the faults of a round, and reverts them."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

import msgspec

from scripts.cluster import Namespaces, Node, until
from scripts.faults.plan import Episode, Fault
from scripts.faults.testbed import FaultTestbed
from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.config import MAX_CONFIG_BYTES, ConfigSpec
from swarmpy.model.states import NodeRole
from swarmpy.util.addresses import CONTROL_PORT

TIMEOUT_S: Final = 60.0
CALL_TIMEOUT_S: Final = 5.0
FLAPS: Final = 6
FLOOD_CONFIGS: Final = 70
TRANSIENT_CODES: Final = frozenset({Code.UNAVAILABLE, Code.NOT_LEADER, Code.DEADLINE_EXCEEDED, Code.RESOURCE_EXHAUSTED})
"""Error codes that are expected while a fault is active."""
CLOCK_JUMPS_S: Final = (-86_400.0, -600.0, -2.0, 2.0, 600.0, 86_400.0)

Hold = Callable[[], Awaitable[None]]


class Nemesis:
    """Injects the faults of a plan. `log` records each action with its time since the start of the round."""

    def __init__(self, testbed: FaultTestbed) -> None:
        self._testbed, self._cluster = testbed, testbed.cluster
        self._started_s = time.monotonic()
        self.log: list[str] = []
        self._faults: dict[Fault, Callable[[random.Random, Hold], Awaitable[None]]] = {
            Fault.KILL_LEADER: self._kill_leader,
            Fault.KILL_FOLLOWER: self._kill_follower,
            Fault.KILL_ALL: self._kill_all,
            Fault.POWER_CUT: self._power_cut,
            Fault.PAUSE_LEADER: self._pause_leader,
            Fault.PAUSE_FOLLOWER: self._pause_follower,
            Fault.CUT_PAIR: self._cut_pair,
            Fault.CUT_ONE_WAY: self._cut_one_way,
            Fault.SPLIT: self._split,
            Fault.ISOLATE_LEADER: self._isolate_leader,
            Fault.FLAPPING: self._flap,
            Fault.FULL_DISK: self._fill_disk,
            Fault.CLOCK: self._move_clock,
            Fault.RESTART: self._restart,
            Fault.DEMOTE_LEADER: self._demote_leader,
            Fault.REPLACE_MEMBER: self._replace_member,
        }

    def note(self, line: str) -> None:
        self.log.append(f"{time.monotonic() - self._started_s:7.3f} s  {line}")

    async def inject(self, episodes: Sequence[Episode]) -> None:
        """Inject and revert several faults concurrently.

        Raises:
            TimeoutError, SwarmError: the cluster failed an operation that should have succeeded.
        """
        async with asyncio.TaskGroup() as group:
            for episode in episodes:
                group.create_task(self._inject_episode(episode))

    async def _inject_episode(self, episode: Episode) -> None:
        await asyncio.sleep(episode.pause_s)
        self.note(f"{episode.fault.value} ...")

        async def hold() -> None:
            await asyncio.sleep(episode.hold_s)

        await self._faults[episode.fault](random.Random(episode.seed), hold)
        self.note(f"... {episode.fault.value}: done")

    # Processes

    async def _kill_leader(self, rng: random.Random, hold: Hold) -> None:
        self._kill(await self._cluster.leader())
        await hold()

    async def _kill_follower(self, rng: random.Random, hold: Hold) -> None:
        self._kill(await self._follower(rng))
        await hold()

    async def _kill_all(self, rng: random.Random, hold: Hold) -> None:
        for node in self._cluster.managers:
            self._kill(node)
        await hold()

    def _kill(self, node: Node) -> None:
        if "manager" in node.pids():
            self.note(f"killed the manager of {node.name}, pid {node.kill('manager')}")

    async def _power_cut(self, rng: random.Random, hold: Hold) -> None:
        node = rng.choice(self._cluster.managers)
        await node.close()
        await asyncio.to_thread(node.power_off)
        self.note(f"{node.name} is powered off")
        await hold()
        node.start()
        await node.ready()

    async def _pause_leader(self, rng: random.Random, hold: Hold) -> None:
        await self._pause(await self._cluster.leader(), hold)

    async def _pause_follower(self, rng: random.Random, hold: Hold) -> None:
        await self._pause(await self._follower(rng), hold)

    async def _pause(self, node: Node, hold: Hold) -> None:
        if "manager" in node.pids():  # another fault may have killed it
            self.note(f"{node.name}'s manager is paused")
            node.freeze("manager")
        await hold()
        node.thaw()

    async def _restart(self, rng: random.Random, hold: Hold) -> None:
        node = rng.choice(self._cluster.managers)
        self.note(f"{node.name}'s manager")
        await asyncio.to_thread(node.restart_process, "manager")
        await hold()

    # Links

    async def _cut_pair(self, rng: random.Random, hold: Hold) -> None:
        await self._cut(rng, hold, both_ways=True)

    async def _cut_one_way(self, rng: random.Random, hold: Hold) -> None:
        await self._cut(rng, hold, both_ways=False)

    async def _cut(self, rng: random.Random, hold: Hold, *, both_ways: bool) -> None:
        first, other = rng.sample(range(1, len(self._cluster.nodes) + 1), 2)
        self.note(f"from node{first} to node{other}")
        self._links.cut(first, other, both_ways=both_ways)
        await hold()
        self._links.restore_all()

    async def _split(self, rng: random.Random, hold: Hold) -> None:
        numbers = list(range(1, len(self._cluster.nodes) + 1))
        some = rng.sample(numbers, rng.randint(1, len(numbers) - 1))
        self.note(f"nodes {sorted(some)} and the others")
        self._links.split(some)
        await hold()
        self._links.restore_all()

    async def _isolate_leader(self, rng: random.Random, hold: Hold) -> None:
        leader = await self._cluster.leader()
        self.note(leader.name)
        self._links.isolate(self._testbed.number(leader))
        await hold()
        self._links.restore_all()

    async def _flap(self, rng: random.Random, hold: Hold) -> None:
        leader, other = await self._cluster.leader(), await self._follower(rng)
        self.note(f"between {leader.name} and {other.name}")
        pair = self._testbed.number(leader), self._testbed.number(other)
        for _ in range(FLAPS):
            self._links.cut(*pair)
            await asyncio.sleep(rng.uniform(0.05, 0.4))
            self._links.restore(*pair)
            await asyncio.sleep(rng.uniform(0.02, 0.3))
        await hold()

    @property
    def _links(self) -> Namespaces:
        assert self._testbed.namespaces is not None, "a plan has such faults only where links can be cut"
        return self._testbed.namespaces

    # Disks and clocks

    async def _fill_disk(self, rng: random.Random, hold: Hold) -> None:
        """Fill a disk, then write enough that the Raft log needs a new segment."""
        node = next(node for node in self._cluster.nodes if node.name == self._testbed.small_disk)
        self._testbed.fill_disk(node)
        self.note(f"{node.name}'s disk is full")
        written: list[str] = []
        for number in range(FLOOD_CONFIGS):
            name = f"flood-{rng.getrandbits(64):016x}-{number}"
            try:
                config = ConfigSpec(name=name, data=rng.randbytes(MAX_CONFIG_BYTES - 1024))
                await self._cluster.client.configs.create(config, timeout_s=CALL_TIMEOUT_S)
            except SwarmError as error:
                if error.code not in TRANSIENT_CODES:
                    raise
                self.note(f"after {len(written)} large configs: {error.message}")
                break
            written.append(name)
        await hold()
        self._testbed.free_disk(node)
        for name in written:
            await self._cluster.client.configs.remove(name, timeout_s=TIMEOUT_S)

    async def _move_clock(self, rng: random.Random, hold: Hold) -> None:
        node, offset_s = rng.choice(self._cluster.managers), rng.choice(CLOCK_JUMPS_S)
        self.note(f"{node.name}'s clock, by {offset_s:g} s")
        self._testbed.set_clock(node, offset_s)
        await hold()
        self._testbed.set_clock(node, 0.0)

    # Members

    async def _demote_leader(self, rng: random.Random, hold: Hold) -> None:
        leader = await self._cluster.leader()
        self.note(leader.name)
        await self._set_role(leader, NodeRole.WORKER)
        await hold()
        await self._set_role(leader, NodeRole.MANAGER)

    async def _replace_member(self, rng: random.Random, hold: Hold) -> None:
        await until(self._testbed.is_healthy, what="all managers are healthy", deadline_s=TIMEOUT_S)
        node = rng.choice(self._cluster.managers)
        self.note(f"{node.name} leaves")
        await node.client.node.leave(force=True, timeout_s=TIMEOUT_S)
        others = [other for other in self._cluster.managers if other is not node]
        await hold()
        client = others[0].client
        old = next((row for row in await client.nodes.list(timeout_s=TIMEOUT_S) if row.name == node.name), None)
        if old is not None:
            await client.nodes.remove(old.id, force=True, timeout_s=TIMEOUT_S)
        token = (await client.cluster.join_tokens(timeout_s=TIMEOUT_S)).tokens.manager
        await node.client.node.join(f"{others[0].address}:{CONTROL_PORT}", token, timeout_s=TIMEOUT_S)
        self.note(f"{node.name} rejoined with a new identity")

    async def _set_role(self, node: Node, role: NodeRole) -> None:
        """Change a node's role, retrying until the cluster accepts the change."""

        async def try_update() -> bool:
            try:
                row = next(row for row in await self._cluster.list_nodes() if row.name == node.name)
                spec = msgspec.structs.replace(row.spec, role=role)
                await self._cluster.client.nodes.update(row, spec, timeout_s=CALL_TIMEOUT_S)
            except SwarmError as error:
                if error.code not in {*TRANSIENT_CODES, Code.FAILED_PRECONDITION, Code.OUT_OF_SEQUENCE}:
                    raise
                return False
            return True

        await until(try_update, what=f"{node.name}'s role is set to {role.name.lower()}", deadline_s=TIMEOUT_S)

    async def _follower(self, rng: random.Random) -> Node:
        leader = await self._cluster.leader()
        return rng.choice([node for node in self._cluster.managers if node is not leader])
