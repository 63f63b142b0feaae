"""One lifetime of a member's process: the real Raft node, driven by virtual time."""

from __future__ import annotations

import asyncio
import functools
import random
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.delivery import ApplyBatch
from swarmpy.manager.raft.log.errors import LogFailedError
from swarmpy.manager.raft.node import RaftNode
from swarmpy.manager.raft.types import (
    ABSTAINS,
    ConfState,
    Entry,
    Message,
    MessageKind,
    PersistentRaftState,
    SnapshotMark,
)
from tests.sim.raft.checks import Seen
from tests.sim.raft.loop import Event
from tests.sim.raft.machine import Machine
from tests.sim.raft.shadow import ViolationError
from tests.support.disk import Crash

if TYPE_CHECKING:
    from tests.sim.raft.cluster import Cluster
    from tests.sim.raft.host import Host

T = TypeVar("T")
TURN_US: Final = 30
MOST_MAIL: Final = 1000
CHATTER: Final = frozenset({MessageKind.HEARTBEAT, MessageKind.HEARTBEAT_RESPONSE})


class Run:
    """A simulated process: the node's `RaftOutput`, the Raft thread's queue and loop, and the main loop's tasks.

    Raises:
        SwarmError: the directory cannot be opened.
        Crash: the process crashed during start-up.
    """

    def __init__(self, host: Host, world: Cluster, rng: random.Random) -> None:
        self.host, self.world, self._rng = host, world, rng
        self.member_id = host.member_id
        self.alive = True
        self.is_receiving = False
        self.node = RaftNode.open(
            host.disk, host.directory, host.metadata, world.node_config, rng=rng, sealer=host.sealer
        )
        core = self.node._core
        shadow = world.checks.shadows[self.member_id]
        entries = core.log.slice(core.log.first_index, core.log.last_index)
        shadow.check_found(self.member_id, core.hard_state, self.node.status().snapshot, entries)
        world.checks.found(self.member_id, max(core.term, host.forgotten_term), entries)
        self._seen = self._now()
        self._watch()
        self.machine = Machine(self)
        self._inbox: deque[Callable[[], object]] = deque()
        self._mail: deque[Message] = deque()
        self._proposals: list[tuple[bytes, object]] = []
        self._busy = self._woken = self.started = False
        self._tasks: list[asyncio.Task[None]] = []
        self._handed = self.node.status().snapshot.index

    async def start(self) -> None:
        """Restore the snapshot, then start the node."""
        reader = self.node.snapshot_reader()
        if reader is not None:
            await self.machine.restore(reader)
        self.world.checks.conf_at(self.member_id, self._handed, self.node._core.conf)
        self.started = True
        self.spawn(self.machine.store.run())
        if self.world.options.snapshot_entries:
            self.spawn(self.machine.take_snapshots(self.world.options.snapshot_entries))
        self.post(lambda: self.node.start(self))

    # RaftOutput

    def send(self, messages: Sequence[Message]) -> None:
        messages = [message for message in messages if not self.host.drops(message)]
        for message in messages:
            self.world.checks.sent(self.member_id, message)
            if message.kind not in CHATTER:
                self.note("sends", message.kind.name, f"to m{message.to}", message.term, message.index)
        self.world.network.send(messages)

    def send_snapshot(self, message: Message) -> None:
        reader = self.node.snapshot_reader()
        assert reader is not None and reader.mark == message.snapshot, f"{message} without its snapshot"
        self.spawn(self.world.stream_snapshot(self, message, reader))

    def deliver(self, delivery: ApplyBatch) -> None:
        if delivery.restore is not None:
            self._handed = delivery.restore.index
            self.world.checks.conf_at(self.member_id, self._handed, delivery.restore.conf)
        if delivery.entries:
            self.world.checks.handed_out(self.member_id, delivery.entries, self._handed)
            self._handed = delivery.entries[-1].index
        self.machine.deliver(delivery, self.node.snapshot_reader() if delivery.restore is not None else None)

    def applied(self, index: int) -> None:
        """Notify the node that the store has applied everything up to `index`."""
        self.post(lambda: self.node.applied(index))

    # The Raft thread

    def receive(self, message: Message) -> None:
        """Queue a message from the network, or drop it if the queue is full."""
        if self.started and len(self._mail) < MOST_MAIL and not self.host.drops(message):
            self._mail.append(message)
            self._wake()

    def post(self, action: Callable[[], object]) -> None:
        """Queue an action for the Raft thread."""
        if self.alive:
            self._put(action)

    def post_proposal(self, data: bytes, waiter: object) -> None:
        """Queue a proposal, batched with any others made before the node's next iteration."""
        if not self.alive:
            return
        self._proposals.append((data, waiter))
        if len(self._proposals) == 1:
            self._put(self._propose)

    async def order(self, action: Callable[[], T]) -> T:
        """Run an action on the Raft thread, and return its result."""
        waiter = self.new_waiter()

        def act() -> None:
            try:
                result: object = action()
            except LogFailedError:
                raise
            except SwarmError as error:
                if not waiter.done():
                    waiter.set_exception(error)
            else:
                if not waiter.done():
                    waiter.set_result(result)

        self.post(act)
        answer: T = await waiter
        return answer

    def _put(self, action: Callable[[], object]) -> None:
        self._inbox.append(action)
        self._wake()

    def _wake(self) -> None:
        if not self._woken and not self._busy:
            self._woken = True
            self.later(TURN_US, self._turn)

    def _turn(self) -> None:
        self._woken = False
        self._take_in()
        self._proceed()

    def _take_in(self) -> None:
        """Process the queued messages and actions, randomly choosing which queue goes first."""
        mail, self._mail = self._mail, deque()
        posted, self._inbox = self._inbox, deque()
        letters: list[Callable[[], object]] = [functools.partial(self._step, message) for message in mail]
        for action in (*letters, *posted) if self._rng.random() < 0.5 else (*posted, *letters):
            action()
            self.observe()

    def _proceed(self) -> None:
        if self.node.prepare():
            self._busy = True
            self.later(self.world.sync_delay_us(self._rng), self._finish)
        elif self._inbox or self._mail:
            self._wake()

    def _finish(self) -> None:
        if self._rng.random() < 0.5:  # the real driver yields to its senders before persisting, and may receive input
            self._take_in()
        self.node.process_ready()
        self._busy = False
        self.observe()
        self._proceed()

    def _step(self, message: Message) -> None:
        before = self.node.term
        matched = self._matched(message)
        self.node.step((message,))
        if message.kind is MessageKind.PRE_VOTE and self.node.term != before:
            raise ViolationError("pre-vote", f"member {self.member_id} went to term {self.node.term} for a pre-vote")
        self.world.checks.matched(self.member_id, message, matched, self._matched(message))

    def _matched(self, message: Message) -> int:
        """Return the leader's match index for the sender of an append response."""
        if message.kind is not MessageKind.APPEND_RESPONSE:
            return 0
        return next((peer.match for peer in self.node._core.peers() if peer.member_id == message.sender), 0)

    def _propose(self) -> None:
        proposals, self._proposals = self._proposals, []
        self.node.propose(proposals)

    # Observation

    def _now(self) -> Seen:
        core = self.node._core
        return Seen(core.term, core.commit_index, core.role)

    def observe(self) -> None:
        now, seen = self._now(), self._seen
        if now != seen:
            self.world.checks.observed(self.member_id, seen, now, self.node._core.conf, self._term_of)
            if (now.term, now.role) != (seen.term, seen.role):
                self.note("is", now.role.value, now.term)
                self.world.role_changed(self)
            self._seen = now

    def _term_of(self, index: int) -> int | None:
        try:
            return self.node._core.log.term(index)
        except SwarmError as error:
            return None if error.code is Code.COMPACTED else 0

    def _watch(self) -> None:
        """Wrap the storage to record durable writes in the shadow, and to check every membership change."""
        node, checks, shadow = self.node, self.world.checks, self.world.checks.shadows[self.member_id]
        storage, snapshots = node._storage, node._snapshots
        append, activate, install = storage.append, storage.activate_snapshot, storage.install_snapshot
        note_members = snapshots.note_members

        def appended(entries: Sequence[Entry], hard_state: PersistentRaftState | None) -> None:
            shadow.begins(entries)
            append(entries, hard_state)
            if entries:
                checks.stored(self.member_id, entries, node._core.role, node._delivered)
            shadow.appended(entries, hard_state)
            if shadow.vote == ABSTAINS or (entries and entries[-1].term > self.host.forgotten_term):
                self.host.forgotten_term = 0

        def activated(mark: SnapshotMark, hard_state: PersistentRaftState, *, keep_from: int) -> None:
            activate(mark, hard_state, keep_from=keep_from)
            shadow.activated(mark)

        def installed(mark: SnapshotMark, hard_state: PersistentRaftState) -> None:
            install(mark, hard_state)
            shadow.installed(mark, hard_state)

        def noted(index: int, conf: ConfState) -> None:
            note_members(index, conf)
            checks.conf_applied(self.member_id, index, conf)
            self.note("members", index, *conf.voters, "was", *conf.voters_outgoing, "learn", *conf.learners)

        for owner, name, method in (
            (storage, "append", appended),
            (storage, "activate_snapshot", activated),
            (storage, "install_snapshot", installed),
            (snapshots, "note_members", noted),
        ):
            setattr(owner, name, method)

    # Lifecycle

    def note(self, what: str, *details: object) -> None:
        self.world.timeline.note(what, f"m{self.member_id}", *details)

    def new_waiter(self) -> asyncio.Future[Any]:
        return self.world.timeline.loop.create_future()

    def later(self, delay_us: int, action: Callable[[], object]) -> Event:
        """Schedule `action` in this process. It is skipped after a crash, and delayed during a pause."""
        return self.world.timeline.after(delay_us, lambda: self._act(action))

    def _act(self, action: Callable[[], object]) -> None:
        asleep_us = self.host.paused_until_us - self.world.timeline.now_us
        if asleep_us > 0:
            self.later(asleep_us, action)
        else:
            self.attempt(action)

    def attempt(self, action: Callable[[], T]) -> T | None:
        """Run `action` in this process. Return None if the process is dead or crashes."""
        if not self.alive:
            return None
        try:
            return action()
        except Crash as crash:
            self.note("crash", str(crash))
            self.host.crash()
        except LogFailedError as failure:
            self.note("log failed", failure.message)
            self.host.crash()
        return None

    def spawn(self, work: Coroutine[Any, Any, object]) -> None:
        """Run a task that is cancelled when this process ends."""
        self._tasks = [task for task in self._tasks if not task.done()]
        task = self.world.timeline.loop.create_task(self._guarded(work))
        task.add_done_callback(lambda _: work.close())  # the coroutine may never have started
        self._tasks.append(task)

    async def _guarded(self, work: Coroutine[Any, Any, object]) -> None:
        try:
            await work
        except asyncio.CancelledError:
            raise
        except (Crash, LogFailedError) as end:
            if self.alive:
                self.note("crash", str(end))
                self.host.crash()
        except BaseException as failure:  # noqa: BLE001 - task boundary: the timeline re-raises it
            self.world.timeline.failures.append(failure)

    def kill(self) -> None:
        """Kill the process, cancelling all its tasks."""
        self.alive = False
        for task in self._tasks:
            task.cancel()
