"""Checks of the clients' history and the managers' final state after a round."""

from __future__ import annotations

import hashlib
import tempfile
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from scripts.cluster import Node, until
from scripts.faults.workload import Append
from swarmpy.backup.snapshot.reader import SnapshotFile
from swarmpy.client import Client
from swarmpy.errors import SwarmError
from swarmpy.manager.store.snapshot import SnapshotReader
from swarmpy.manager.store.state import StoreState
from swarmpy.manager.store.tables import CONFIGS, TABLES
from tests.sim.raft.history import History
from tests.sim.raft.linearizability import TooHardError, check

CONVERGENCE_TIMEOUT_S: Final = 60.0


@dataclass(frozen=True)
class ManagerState:
    """A summary of one manager's state. `digest` hashes all rows and request ids; `chain` hashes
    all applied changes.
    """

    revision: int
    chain: str
    digest: str
    configs: Mapping[str, str]

    def __str__(self) -> str:
        return f"revision {self.revision}, chain {self.chain[:12]}, rows {self.digest[:12]}"


@dataclass(frozen=True)
class Verdict:
    """The failures found. `undecided` means that the history had too much concurrency to be checked."""

    wrong: list[str]
    undecided: bool = False


async def wait_for_convergence(nodes: Sequence[Node]) -> list[ManagerState]:
    """Wait until all managers stay at the same revision, and return their states.

    Raises:
        TimeoutError: they do not converge.
    """

    async def poll() -> list[ManagerState] | None:
        try:
            states = [await _fetch_state(node) for node in nodes]
            again = [await _fetch_state(node) for node in nodes]
        except SwarmError:
            return None
        return states if len({state.revision for state in (*states, *again)}) == 1 else None

    return await until(poll, what="all managers are at the same revision", deadline_s=CONVERGENCE_TIMEOUT_S)


async def _fetch_state(node: Node) -> ManagerState:
    with tempfile.NamedTemporaryFile(prefix="swarmpy-faults-") as file:
        async with Client.connect(state_dir=node.state_dir, stale=True) as client:
            async for chunk in client.cluster.save_snapshot():
                file.write(chunk)
        file.flush()
        return summarize_state(_read_snapshot(Path(file.name)))


def _read_snapshot(path: Path) -> StoreState:
    reader = SnapshotReader()
    with SnapshotFile(path) as file:
        for chunk in file.chunks():
            for _ in reader.feed(chunk):
                pass
    return reader.finish()


def summarize_state(state: StoreState) -> ManagerState:
    """Summarize a store's state, independently of the order of its rows."""
    digest = hashlib.blake2b(digest_size=16)
    for table in TABLES:
        for row in sorted(msgspec.msgpack.encode(row) for row in state.rows(table).all()):
            digest.update(row)
    digest.update(msgspec.msgpack.encode(sorted(state.requests.dump())))
    configs = {config.name: config.id for config in state.rows(CONFIGS).all()}
    return ManagerState(state.revision, state.digest.hex(), digest.hexdigest(), configs)


def judge(history: History, appends: Iterable[Append], states: Mapping[str, ManagerState]) -> Verdict:
    """Check the clients' history and the managers' states, which are keyed by node name."""
    wrong = _check_states_match(states)
    known = next(iter(states.values())).configs
    for append in appends:
        wrong += _check_append(append, known)
    try:
        failure = check(history)
    except TooHardError:
        return Verdict(wrong, undecided=True)
    return Verdict(wrong if failure is None else [*wrong, str(failure)])


def _check_states_match(states: Mapping[str, ManagerState]) -> list[str]:
    if len({(state.revision, state.chain, state.digest) for state in states.values()}) == 1:
        return []
    return ["the managers' states differ: " + "; ".join(f"{name}: {state}" for name, state in states.items())]


def _check_append(append: Append, known: Mapping[str, str]) -> list[str]:
    config_ids = set(append.config_ids)
    if len(config_ids) > 1:
        return [f"one request to create {append.name} returned several configs: {sorted(config_ids)}"]
    found = known.get(append.name)
    if config_ids and found is None:
        return [f"{append.name} was acknowledged (config {append.config_ids[0]}) but is missing"]
    if config_ids and found not in config_ids:
        return [f"{append.name} was acknowledged as config {append.config_ids[0]} but is stored as config {found}"]
    return []
