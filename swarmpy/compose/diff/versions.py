"""The differences between two versions in a service's history."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from swarmpy.compose.diff.diff import ComposeKeyChange, diff_specs
from swarmpy.errors import not_found
from swarmpy.model.deploys.history import HistoryEntry


@dataclass(frozen=True, slots=True)
class VersionDiff:
    """Two versions of a service, and the Compose keys that differ between them."""

    old: HistoryEntry
    new: HistoryEntry
    changes: tuple[ComposeKeyChange, ...]


def diff_versions(
    history: Sequence[HistoryEntry], old: int | None, new: int | None, networks: Mapping[str, str]
) -> VersionDiff:
    """Compare versions `old` and `new` of a service.

    By default, `new` is the current version, which is the first in `history`, and `old` is the version before `new`.
    `networks` maps network ids to names.

    Raises:
        SwarmError: NOT_FOUND if either version is not kept.
    """
    after = _find(history, new or history[0].number)
    if after.number == 1 and old is None:
        raise not_found(f"service {after.spec.name} has only one version: there is nothing to compare it with")
    before = _find(history, old or after.number - 1)
    return VersionDiff(before, after, tuple(diff_specs(before.spec, after.spec, networks)))


def _find(entries: Sequence[HistoryEntry], number: int) -> HistoryEntry:
    for entry in entries:
        if entry.number == number:
            return entry
    problem = "is no longer kept" if number < entries[0].number else "does not exist"
    numbers = ", ".join(str(entry.number) for entry in reversed(entries))
    raise not_found(f"version {number} of service {entries[0].spec.name} {problem}: choose one of {numbers}")
