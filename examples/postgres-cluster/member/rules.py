"""The supervisor's decisions. Pure.

Silence proves nothing: a member that does not respond may have the only copy of the data. So a new etcd cluster or a
new database needs a response from every member.
"""

import enum
from collections.abc import Sequence
from dataclasses import dataclass

STRANDED_S = 60.0
"""How long a standby may make no progress, while it can reach the primary, before it is rebuilt."""
_TRUE = ("on", "true", "yes", "1")
_DURABLE_VALUES = {"fsync": _TRUE, "synchronous_commit": (*_TRUE, "remote_apply")}


@dataclass(frozen=True)
class MemberState:
    """What a member has in its volume."""

    has_joined: bool
    has_database: bool


class EtcdStart(enum.Enum):
    """How a member without etcd data starts. The first two values are those of `--initial-cluster-state`."""

    FORM = "new"
    JOIN = "existing"
    WAIT = "wait"


def choose_etcd_start(states: Sequence[MemberState | None]) -> EtcdStart:
    """`states` has an entry for every member, which is None if the member does not respond."""
    if any(state and state.has_joined for state in states):
        return EtcdStart.JOIN
    return EtcdStart.FORM if all(states) else EtcdStart.WAIT


def needs_new_database(states: Sequence[MemberState | None]) -> bool | None:
    """Return whether no member has a database, or None if that is not known yet."""
    if any(state and state.has_database for state in states):
        return False
    return True if all(states) else None


class StandbyProgress:
    """Detects a standby that Patroni cannot repair, as when pg_rewind fails or the primary has dropped its WAL."""

    def __init__(self, now_s: float) -> None:
        self._progress_at_s = now_s
        self._furthest_segment = ""

    def reset(self, now_s: float) -> None:
        """Note that nothing is wrong with the member, or that a rebuild could not help it now."""
        self._progress_at_s = now_s

    def is_stranded(self, now_s: float, segment: str) -> bool:
        """`segment` is the WAL file that PostgreSQL is replaying. Repeating a recovery after a crash is no progress."""
        if segment > self._furthest_segment:
            self._furthest_segment, self._progress_at_s = segment, now_s
        return now_s - self._progress_at_s >= STRANDED_S


def parse_settings(arguments: Sequence[str]) -> dict[str, str]:
    """Return the settings among the arguments of `postgres`, which must be `-c NAME=VALUE` or `--NAME=VALUE`."""
    settings = {}
    words = iter(arguments)
    for word in words:
        setting = next(words, "") if word == "-c" else word[2:] if word.startswith(("-c", "--")) else ""
        name, has_value, value = setting.partition("=")
        if not (name and has_value):
            raise ValueError(f"the command has the argument {word!r}: write each setting as `-c NAME=VALUE`")
        settings[name.lower().replace("-", "_")] = value
    for name, allowed in _DURABLE_VALUES.items():
        if settings.get(name, "on").lower() not in allowed:
            raise ValueError(f"{name}={settings[name]} can lose acknowledged writes: remove it from the command")
    return settings
