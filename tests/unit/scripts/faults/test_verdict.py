"""The verdict of a fault round reports every consistency violation, and no false positives."""

from __future__ import annotations

import dataclasses

import msgspec
import pytest

from scripts.faults.verdict import ManagerState, judge, summarize_state
from scripts.faults.workload import Append
from swarmpy.manager.store.snapshot import Snapshot, SnapshotReader
from swarmpy.manager.store.state import StoreState
from swarmpy.manager.store.tables import CONFIGS
from swarmpy.model.spec.config import Config, ConfigSpec
from tests.sim.raft.history import History, Kind
from tests.sim.raft.linearizability import TooHardError

HELD = ManagerState(revision=9, chain="c", digest="d", configs={"a": "1", "b": "2"})
AGREED = {"node1": HELD, "node2": HELD}


def judged(*appends: Append, held: dict[str, ManagerState] = AGREED) -> list[str]:
    verdict = judge(History(), appends, held)
    assert not verdict.undecided
    return verdict.wrong


def test_consistent_round_passes() -> None:
    assert judged(Append("a", ["1", "1"]), Append("b", []), Append("never", [])) == []


def test_lost_append_is_reported() -> None:
    assert judged(Append("gone", ["3"])) == ["gone was acknowledged (config 3) but is missing"]


def test_append_stored_under_another_id_is_reported() -> None:
    assert judged(Append("a", ["3"])) == ["a was acknowledged as config 3 but is stored as config 1"]


def test_request_applied_twice_is_reported() -> None:
    assert judged(Append("a", ["1", "3"])) == [
        "one request to create a returned several configs: ['1', '3']",
    ]


def test_diverged_managers_are_reported() -> None:
    for other in ({"revision": 8}, {"chain": "x"}, {"digest": "x"}):
        wrong = judged(held={"node1": HELD, "node2": dataclasses.replace(HELD, **other)})
        assert len(wrong) == 1
        assert wrong[0].startswith("the managers' states differ: node1: revision 9, chain c, rows d; node2: ")


def test_stale_read_is_reported() -> None:
    history = History()
    for value in ("1", "2"):
        history.answer(history.invoke(0, Kind.WRITE, "r0", value), "")
    history.answer(history.invoke(1, Kind.READ, "r0"), "1")
    wrong = judge(history, (), AGREED).wrong
    assert len(wrong) == 1
    assert wrong[0].startswith("the answers for r0 contradict each other")


def test_inconclusive_history_does_not_hide_other_violations(monkeypatch: pytest.MonkeyPatch) -> None:
    def gives_up(history: History) -> None:
        raise TooHardError

    monkeypatch.setattr("scripts.faults.verdict.check", gives_up)
    verdict = judge(History(), [Append("gone", ["3"])], AGREED)
    assert verdict.undecided
    assert verdict.wrong == ["gone was acknowledged (config 3) but is missing"]


def test_digest_depends_on_row_content_but_not_order() -> None:
    rows = [Config(id=name, spec=ConfigSpec(name=name, data=b"x")) for name in ("a", "b")]
    changed = [rows[0], msgspec.structs.replace(rows[1], spec=ConfigSpec(name="b", data=b"y"))]
    assert summarize_state(_state(rows)) == summarize_state(_state(rows[::-1]))
    assert summarize_state(_state(rows)).digest != summarize_state(_state(changed)).digest
    assert summarize_state(_state(rows)).configs == {"a": "a", "b": "b"}


def _state(configs: list[Config]) -> StoreState:
    state = StoreState()
    state.rows(CONFIGS).load(configs)
    reader = SnapshotReader()
    for chunk in Snapshot(state):
        for _ in reader.feed(chunk):
            pass
    return reader.finish()
