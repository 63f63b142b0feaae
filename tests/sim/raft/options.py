"""The parameters of a run, derived from its seed unless overridden."""

from __future__ import annotations

import random
from dataclasses import dataclass
from typing import Final

FAULTS: Final = (
    "loss",  # messages are dropped, duplicated, delayed and reordered
    "late",  # duplicates arrive seconds later
    "partition",  # members are cut off, in one or both directions
    "crash",  # processes crash at any point, even during a write
    "power",  # machines lose power: unsynced writes are torn
    "sync",  # a disk fails a sync
    "full",  # a disk has no space for a while
    "rot",  # a stored byte is corrupted
    "clock",  # ticks drift, jump and pause
    "members",  # managers join, are promoted, demoted and removed
    "transfer",  # leaders transfer leadership or step down
    "snapshot",  # logs are compacted, so that lagging followers need snapshots
    "lag",  # disks and state machines are slow
)
TICK_US: Final = 100_000
FIRST_RESTORE_SEED: Final = 2 * 10**9
"""From this seed on, disks are also restored from older copies."""


@dataclass(frozen=True, slots=True)
class Options:
    """The parameters of one run.

    Args:
        seed: the source of all randomness.
        members: the initial number of members, 1 to 7.
        clients: the number of concurrent clients.
        think_us: the mean time between a response and a client's next request.
        keys: the number of registers and lists.
        faults: the enabled subset of `FAULTS`; disabled ones still consume their random streams.
        chaos_ticks: the length of the fault phase, in nominal ticks.
        fault_every_ticks: the mean time between faults of one kind.
        segment_bytes, keep_entries, max_message_bytes, max_inflight: small values, so that these limits are reached.
        encrypted: whether each member encrypts its storage with its own key.
        snapshot_entries: the number of entries between snapshots; 0 disables them.
    """

    seed: int
    members: int
    clients: int
    think_us: int
    keys: int
    faults: frozenset[str]
    chaos_ticks: int
    fault_every_ticks: int
    segment_bytes: int
    keep_entries: int
    max_message_bytes: int
    max_inflight: int
    snapshot_entries: int
    encrypted: bool

    def __str__(self) -> str:
        named = " ".join(fault for fault in (*FAULTS, "restore") if fault in self.faults)
        return (
            f"seed {self.seed}: {self.members} members, {self.clients} clients on {self.keys} keys,"
            f" {self.chaos_ticks} ticks, a fault every {self.fault_every_ticks}; {named or 'no faults'}"
        )


def draw(seed: int) -> Options:
    """Return the options for `seed`. Each run enables a different subset of faults, so that none masks another."""
    rng = stream(seed, "options")
    share = rng.choice((0.35, 0.65, 0.9))
    faults = frozenset(fault for fault in FAULTS if rng.random() < share)
    return Options(
        seed=seed,
        members=rng.choice((1, 2, 3, 3, 3, 4, 5, 5, 7)),
        clients=rng.randint(2, 6),
        think_us=rng.choice((10_000, 50_000, 150_000)),
        keys=rng.randint(3, 8),
        faults=faults | {"restore"} if seed >= FIRST_RESTORE_SEED else faults,
        chaos_ticks=rng.choice((80, 150, 250)),
        fault_every_ticks=rng.choice((6, 12, 24, 40)),
        segment_bytes=rng.choice((8, 16, 64)) * 1024,
        keep_entries=rng.choice((0, 1, 5)),
        max_message_bytes=rng.choice((300, 2_000, 1 << 20)),
        max_inflight=rng.choice((1, 4, 64)),
        snapshot_entries=rng.choice((3, 7, 25)) if "snapshot" in faults else 0,
        encrypted=rng.random() < 0.25,
    )


def stream(seed: int, purpose: str) -> random.Random:
    """Return an independent random stream, so that disabling one kind of fault does not shift the others."""
    return random.Random(f"{seed}/{purpose}")
