"""Validation and application of Raft membership changes.

A simple change adds or removes one voter (Raft thesis, 4.1), so any majority of the old voters overlaps any majority of
the new ones. Larger changes go through a joint configuration (Raft paper, section 6), in which both groups must agree.
Everything here is pure, and an invalid `MembershipConfig` cannot be constructed.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import assert_never

import msgspec

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.raft.quorum import JointQuorum, MajorityQuorum
from swarmpy.manager.raft.types import (
    NO_MEMBER,
    ConfState,
    JointConsensusMode,
    MemberChange,
    MemberChangeKind,
    MembershipChangeEntry,
)


@dataclass(frozen=True, slots=True)
class MembershipConfig:
    """A Raft membership: the voters and the learners.

    Attributes:
        voters: `outgoing` is not empty while the configuration is joint.
        learners: receive the log but count toward no quorum.
        learners_next: outgoing voters that become learners when the joint configuration ends; until then they vote.
        auto_leave: the leader ends the joint configuration automatically.

    Raises:
        SwarmError: FAILED_PRECONDITION if the fields are inconsistent.
    """

    voters: JointQuorum = field(default_factory=JointQuorum)
    learners: frozenset[int] = frozenset()
    learners_next: frozenset[int] = frozenset()
    auto_leave: bool = False

    def __post_init__(self) -> None:
        incoming, outgoing = self.voters.incoming, self.voters.outgoing
        _require_none(self.learners & self.voters.ids, "both voters and learners")
        _require_none(self.learners_next - set(outgoing), "in learners_next but not outgoing voters")
        _require_none(self.learners_next & set(incoming), "both in learners_next and incoming voters")
        _require_none({NO_MEMBER} & self.members, "invalid, because id 0 is reserved")
        if outgoing and not incoming:
            raise precondition(f"a joint configuration has no incoming voters ({self}): keep or add at least one")
        if self.auto_leave and not self.is_joint:
            raise precondition(f"auto_leave is set on a configuration that is not joint ({self})")

    def __str__(self) -> str:
        parts = [f"voters={self.voters}"]
        if self.learners:
            parts.append(f"learners={MajorityQuorum(self.learners)}")
        if self.learners_next:
            parts.append(f"learners_next={MajorityQuorum(self.learners_next)}")
        if self.auto_leave:
            parts.append("autoleave")
        return " ".join(parts)

    @property
    def is_joint(self) -> bool:
        return len(self.voters.outgoing) > 0

    @property
    def members(self) -> frozenset[int]:
        """All members that receive the log: the voters of both groups and the learners."""
        return self.voters.ids | self.learners

    @classmethod
    def from_conf_state(cls, conf: ConfState) -> MembershipConfig:
        """Build a configuration from its stored form. Raises FAILED_PRECONDITION if it is inconsistent."""
        voters = JointQuorum(MajorityQuorum(conf.voters), MajorityQuorum(conf.voters_outgoing))
        return cls(voters, frozenset(conf.learners), frozenset(conf.learners_next), conf.auto_leave)

    def to_conf_state(self) -> ConfState:
        """Return the stored and transmitted form, with sorted lists."""
        return ConfState(
            voters=self.voters.incoming.ids,
            learners=tuple(sorted(self.learners)),
            voters_outgoing=self.voters.outgoing.ids,
            learners_next=tuple(sorted(self.learners_next)),
            auto_leave=self.auto_leave,
        )


@dataclass(frozen=True, slots=True)
class MembershipConfigChanger:
    """Derives the next configuration from `config`.

    Changes apply in order, so the last one for a member wins. Removing an unknown member, UPDATE, and changes to member
    0 are no-ops. Invalid changes raise a SwarmError with FAILED_PRECONDITION.
    """

    config: MembershipConfig

    def enter_joint(self, auto_leave: bool, changes: Sequence[MemberChange]) -> MembershipConfig:
        """Return the joint configuration with the current voters as outgoing and the new voters as incoming."""
        if self.config.is_joint:
            raise precondition(f"config is already joint ({self.config}): leave it first")
        now = self.config.voters.incoming
        if not now:
            raise precondition("can't make a zero-voter config joint: add the first voter by a simple change")
        joint = replace(self.config, voters=JointQuorum(now, now))
        return replace(_apply_changes(joint, changes), auto_leave=auto_leave)

    def leave_joint(self) -> MembershipConfig:
        """Return the configuration with only the incoming voters."""
        if not self.config.is_joint:
            raise precondition(f"can't leave a non-joint config ({self.config})")
        voters = JointQuorum(self.config.voters.incoming)
        return MembershipConfig(voters, self.config.learners | self.config.learners_next)

    def simple(self, changes: Sequence[MemberChange]) -> MembershipConfig:
        """Return the configuration after `changes`, which may add or remove at most one voter."""
        if self.config.is_joint:
            raise precondition(f"can't apply simple config change in joint config ({self.config}): leave it first")
        changed = _apply_changes(self.config, changes)
        differing = set(self.config.voters.incoming) ^ set(changed.voters.incoming)
        if len(differing) > 1:
            raise precondition(
                f"more than one voter changed without entering joint config ({self.config} to {changed}):"
                " change one at a time, or make a joint change"
            )
        return changed


def apply(config: MembershipConfig, change: MembershipChangeEntry) -> MembershipConfig:
    """Apply a change: leave the joint configuration, enter one, or make a simple change.

    Raises:
        SwarmError: FAILED_PRECONDITION if the change is invalid for this configuration.
    """
    changer = MembershipConfigChanger(config)
    if leaves_joint(change):
        return changer.leave_joint()
    if change.transition is not JointConsensusMode.AUTO or len(change.changes) > 1:
        return changer.enter_joint(change.transition is not JointConsensusMode.JOINT_EXPLICIT, change.changes)
    return changer.simple(change.changes)


def leaves_joint(change: MembershipChangeEntry) -> bool:
    """Return whether `change` is the one that ends a joint configuration."""
    return not change.changes and change.transition is JointConsensusMode.AUTO


def encode(change: MembershipChangeEntry) -> bytes:
    """Encode a change as the data of a CONF_CHANGE entry."""
    return msgspec.msgpack.encode(change)


def decode(data: bytes) -> MembershipChangeEntry:
    """Decode the data of a CONF_CHANGE entry.

    Raises:
        SwarmError: CORRUPT if the bytes are not a membership change.
    """
    try:
        return msgspec.msgpack.decode(data, type=MembershipChangeEntry)
    except (msgspec.DecodeError, ValueError) as error:
        raise SwarmError(
            Code.CORRUPT,
            f"an entry of {len(data)} bytes is not a membership change that this version can decode: {error}",
        ) from error


def _apply_changes(config: MembershipConfig, changes: Iterable[MemberChange]) -> MembershipConfig:
    """Apply `changes` to the incoming voters and the learners. The outgoing voters are unchanged."""
    voters, outgoing = set(config.voters.incoming), config.voters.outgoing
    learners, learners_next = set(config.learners), set(config.learners_next)
    for change in changes:
        member_id, kind = change.member_id, change.kind
        if member_id == NO_MEMBER or kind is MemberChangeKind.UPDATE:
            continue
        for group in (voters, learners, learners_next):
            group.discard(member_id)
        if kind is MemberChangeKind.ADD_VOTER:
            voters.add(member_id)
        elif kind is MemberChangeKind.ADD_LEARNER:
            # An outgoing voter must not be a learner at the same time.
            (learners_next if member_id in outgoing else learners).add(member_id)
        elif kind is not MemberChangeKind.REMOVE:
            assert_never(kind)
    if not voters:
        raise precondition(f"removed all voters of {config}: keep or add at least one")
    return replace(
        config,
        voters=JointQuorum(MajorityQuorum(voters), outgoing),
        learners=frozenset(learners),
        learners_next=frozenset(learners_next),
    )


def _require_none(ids: Iterable[int], problem: str) -> None:
    invalid_ids = MajorityQuorum(ids)
    if invalid_ids:
        raise precondition(f"invalid configuration: members {invalid_ids} are {problem}")
