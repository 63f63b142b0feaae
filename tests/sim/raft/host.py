"""A simulated host: a disk, a clock, and a member process that can be restarted."""

from __future__ import annotations

import enum
import errno
import random
from pathlib import Path
from typing import TYPE_CHECKING, Final

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.election import ELECTION_KINDS
from swarmpy.manager.raft.log import storage
from swarmpy.manager.raft.log.crypt import SECRET_BYTES, AesGcmCipher, LogEncryptionKey
from swarmpy.manager.raft.types import ConfState, LogMetadata, Message
from tests.sim.raft.options import TICK_US, stream
from tests.sim.raft.run import Run
from tests.sim.raft.shadow import Shadow, ViolationError
from tests.support.disk import Crash, FakeDisk

if TYPE_CHECKING:
    from tests.sim.raft.cluster import Cluster

DIRECTORY: Final = Path("/member")


class Fate(enum.Enum):
    """The lifecycle state of a host."""

    SERVES = "serves"  # its process is restarted when it exits
    LOST = "lost"  # its disk is corrupt, so the member can never return
    GONE = "gone"  # removed from the membership and shut down


class Host:
    """The host of one member.

    Attributes:
        run: the running process, or None.
        rotten: whether its disk was corrupted, so that a failure to start is expected.
        drift: its tick length, relative to the nominal one.
        forgotten_term: its term before its disk was restored, until it knows of the loss or has made up for it; else 0.
    """

    def __init__(self, world: Cluster, member_id: int, conf: ConfState) -> None:
        self.world, self.member_id = world, member_id
        self.metadata = LogMetadata("cluster1", member_id)
        self.directory = DIRECTORY
        self.rng: random.Random = stream(world.options.seed, f"host {member_id}")
        self.disk = FakeDisk()
        self.sealer = self._sealer() if world.options.encrypted else None
        self.run: Run | None = None
        self.fate = Fate.SERVES
        self.rotten = False
        self.drift = 1.0
        self.paused_until_us = 0
        self.runs = 0
        self.forgotten_term = 0
        world.checks.shadows[member_id] = Shadow()
        segment_bytes = world.node_config.segment_bytes
        salt = self.rng.getrandbits(64)
        storage.create(
            self.disk, self.directory, self.metadata, conf, salt=salt, segment_bytes=segment_bytes, sealer=self.sealer
        )

    def _sealer(self) -> AesGcmCipher:
        dice = stream(self.world.options.seed, f"key {self.member_id}")
        return AesGcmCipher(
            [LogEncryptionKey.from_secret(dice.randbytes(SECRET_BYTES))], dice.randbytes, self.directory / "key"
        )

    def start(self) -> None:
        """Start the process. It may crash immediately, or fail to start if the disk is corrupt."""
        if self.run is not None or self.fate is not Fate.SERVES:
            return
        self.runs += 1
        try:
            run = Run(self, self.world, stream(self.world.options.seed, f"run {self.member_id}/{self.runs}"))
        except Crash as crash:
            self._note("dies early", str(crash))
            self._power_off()
            return
        except SwarmError as error:
            self._refuses(error)
            return
        self._note("starts", run.node.term, run.node.status().last_index)
        self.run = run
        run.spawn(self._begin(run))

    async def _begin(self, run: Run) -> None:
        try:
            await run.start()
        except SwarmError as error:
            if error.code is not Code.CORRUPT:
                raise
            self._refuses(error)
        else:
            self.rotten = False  # the corrupted byte was not in use
            self._tick(run)

    def _tick(self, run: Run) -> None:
        run.post(run.node.tick)
        length_us = int(TICK_US * self.drift * self.rng.uniform(0.95, 1.05))
        run.later(length_us, lambda: self._tick(run))

    def _refuses(self, error: SwarmError) -> None:
        """Check a start-up error. Corruption must name the file, and other errors must come from disk faults."""
        self._note("refuses", error.code.value)
        if error.code is Code.CORRUPT and self.rotten:
            assert str(self.directory) in error.message, f"the refusal does not name the file: {error.message}"
            self._stop()
            self.fate = Fate.LOST
        elif error.code in (Code.RESOURCE_EXHAUSTED, Code.INTERNAL):
            self._power_off()
        else:
            raise ViolationError("starts again", f"member {self.member_id} does not start: {error.message}") from error

    def crash(self, *, power: bool | None = None) -> None:
        """Kill the process. With `power`, unsynced writes may be lost too; None chooses randomly."""
        self._note("down")
        self._stop()
        if power if power is not None else self.rng.random() < 0.5:
            self.disk = self.disk.after_power_loss(self.rng)
        else:
            self.disk = self.disk.after_kill()
        self.world.went_down(self)

    def _power_off(self) -> None:
        self.crash(power=True)

    def take_away(self) -> None:
        """Shut down a removed member permanently."""
        self._note("taken away")
        self._stop()
        self.fate = Fate.GONE

    def _stop(self) -> None:
        run, self.run = self.run, None
        if run is not None:
            run.kill()

    def _note(self, what: str, *details: object) -> None:
        self.world.timeline.note(what, f"m{self.member_id}", *details)

    # Faults

    def drops(self, message: Message) -> bool:
        """Return whether a message could break a promise that the member has forgotten without knowing it."""
        return bool(self.forgotten_term) and (message.kind in ELECTION_KINDS or message.term < self.forgotten_term)

    def pause(self, delay_us: int) -> None:
        self.paused_until_us = self.world.timeline.now_us + delay_us

    def jump(self, ticks: int) -> None:
        """Make the clock jump forward by `ticks`."""
        run = self.run
        if run is not None:
            for _ in range(ticks):
                run.post(run.node.tick)

    def fail_sync(self, operations: int) -> None:
        """Make writes and syncs fail after `operations` more operations, until the process restarts."""
        countdown = [operations]

        def fault(what: str, _path: Path) -> int | None:
            countdown[0] -= 1
            return errno.EIO if countdown[0] <= 0 and what in ("datasync", "sync_dir", "pwrite") else None

        self.disk.fault = fault

    def fill(self, spare_bytes: int) -> None:
        self.disk.capacity_bytes = self.disk.used_bytes + spare_bytes

    def free(self) -> None:
        self.disk.capacity_bytes = None
