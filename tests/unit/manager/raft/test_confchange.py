"""Changes of the members, by scenarios as text in tests/testdata/raft/confchange.

A block is a command (`simple`, `enter-joint autoleave=true`, `leave-joint`, or `change auto`, `change implicit`,
`change explicit` for what a log entry asks) and a line of changes: v3 adds voter 3, l3 makes it a learner, r3 removes
it, u3 updates it. Then come the configuration and what a leader knows of each member. The log grows by one entry a
block, so that a member's `next` tells when it was first heard of.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft import confchange
from swarmpy.manager.raft.confchange import MembershipConfig, MembershipConfigChanger
from swarmpy.manager.raft.quorum import JointQuorum, MajorityQuorum
from swarmpy.manager.raft.types import ConfState, JointConsensusMode, MemberChange, MembershipChangeEntry
from tests.support.raft_text import TRANSITIONS, ProgressTracker, parse_changes, peers_text
from tests.support.scenario import check_scenario

SCENARIOS = sorted((Path(__file__).parents[3] / "testdata" / "raft" / "confchange").glob("*.txt"))


class Session:
    """Carries out a scenario's blocks on one configuration."""

    def __init__(self) -> None:
        self._config = MembershipConfig()
        self._progress = ProgressTracker()
        self._last_index = 0

    def execute(self, lines: list[str]) -> list[str]:
        words = lines[0].split()
        changes = parse_changes(lines[1].split()) if len(lines) > 1 else ()
        try:
            self._config = self._change(words, changes)
            peers = self._progress.apply(self._config, self._last_index)
        except SwarmError as error:
            assert error.code is Code.FAILED_PRECONDITION
            return [str(error)]
        finally:
            self._last_index += 1
        return [str(self._config), *peers_text(peers).splitlines()]

    def _change(self, words: list[str], changes: tuple[MemberChange, ...]) -> MembershipConfig:
        changer = MembershipConfigChanger(self._config)
        match words[0]:
            case "simple":
                return changer.simple(changes)
            case "enter-joint":
                return changer.enter_joint("autoleave=true" in words, changes)
            case "leave-joint":
                return changer.leave_joint()
            case "change":
                return confchange.apply(self._config, MembershipChangeEntry(changes, TRANSITIONS[words[1]]))
            case other:
                raise AssertionError(f"no command {other}")


@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_scenario(path: Path) -> None:
    check_scenario(path, Session().execute)


@pytest.mark.parametrize(
    ("make", "what"),
    [
        (
            lambda: MembershipConfig(JointQuorum(MajorityQuorum((1,))), learners=frozenset({1})),
            r"\(1\) are both voters and learners",
        ),
        (
            lambda: MembershipConfig(JointQuorum(MajorityQuorum((1,)), MajorityQuorum((2,))), learners=frozenset({2})),
            r"\(2\) are both voters and learners",
        ),
        (
            lambda: MembershipConfig(JointQuorum(MajorityQuorum((1,))), learners_next=frozenset({2})),
            "but not outgoing voters",
        ),
        (
            lambda: MembershipConfig(
                JointQuorum(MajorityQuorum((1,)), MajorityQuorum((1,))), learners_next=frozenset({1})
            ),
            "both in learners_next and incoming voters",
        ),
        (lambda: MembershipConfig(JointQuorum(MajorityQuorum(), MajorityQuorum((1,)))), "has no incoming voters"),
        (
            lambda: MembershipConfig(JointQuorum(MajorityQuorum((1,))), auto_leave=True),
            "auto_leave is set on a configuration that is not joint",
        ),
        (lambda: MembershipConfig(JointQuorum(MajorityQuorum((0, 1)))), "id 0 is reserved"),
    ],
)
def test_invalid_configuration_is_rejected(make: Callable[[], MembershipConfig], what: str) -> None:
    with pytest.raises(SwarmError, match=what) as caught:
        make()
    assert caught.value.code is Code.FAILED_PRECONDITION


def test_configuration_round_trips_through_conf_state() -> None:
    stored = ConfState((1, 2), (4, 5), (2, 3), (3,), auto_leave=True)
    config = MembershipConfig.from_conf_state(stored)
    assert str(config) == "voters=(1 2)&&(2 3) learners=(4 5) learners_next=(3) autoleave"
    assert config.to_conf_state() == stored
    assert config.members == {1, 2, 3, 4, 5}
    assert MembershipConfig.from_conf_state(ConfState()).to_conf_state() == ConfState()


@pytest.mark.parametrize(
    "change",
    [
        MembershipChangeEntry(),
        MembershipChangeEntry(parse_changes(["v1", "l2", "r3", "u4"]), JointConsensusMode.JOINT_EXPLICIT),
        MembershipChangeEntry(parse_changes(["r18446744073709551615"]), JointConsensusMode.JOINT_IMPLICIT),
    ],
)
def test_conf_change_encoding_round_trips(change: MembershipChangeEntry) -> None:
    assert confchange.decode(confchange.encode(change)) == change


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\xa1x", b"\x81\xaatransition\x09", b"\x80\x80"])
def test_malformed_conf_change_is_rejected(data: bytes) -> None:
    with pytest.raises(SwarmError, match="not a membership change") as caught:
        confchange.decode(data)
    assert caught.value.code is Code.CORRUPT
