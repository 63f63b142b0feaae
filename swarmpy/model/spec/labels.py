"""Label filters, and the filters of the prune commands."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from swarmpy.model.base import Model

PRUNE_FILTERS: Final = ("label", "label!", "until")
"""The filter names that prune commands accept."""


def parse_label_filters(texts: Iterable[str]) -> dict[str, str]:
    """Parse label filters of the form `key` or `key=value`."""
    return {key: value for key, _, value in (text.partition("=") for text in texts)}


def has_labels(labels: Mapping[str, str], wanted: Mapping[str, str]) -> bool:
    """Return whether all wanted labels are present. An empty wanted value matches any value."""
    return all(key in labels and value in ("", labels[key]) for key, value in wanted.items())


class PruneFilter(Model, frozen=True):
    """The filter of a prune command.

    It selects the objects that were created before the time `before` and have all of `labels`. If `kept` is not empty,
    an object that has all the labels in `kept` is excluded.
    """

    labels: dict[str, str] = {}
    kept: dict[str, str] = {}
    before: float = math.inf

    def takes(self, labels: Mapping[str, str], created_at: float) -> bool:
        is_kept = bool(self.kept) and has_labels(labels, self.kept)
        return created_at < self.before and not is_kept and has_labels(labels, self.labels)


def parse_prune_filter(filters: Mapping[str, Sequence[str]], parse_time: Callable[[str], float]) -> PruneFilter:
    """Build a `PruneFilter` from prune filters. Of several `until` values, the earliest applies.

    Args:
        filters: the values of `label`, `label!` and, optionally, `until`.
        parse_time: parses a time string into a Unix timestamp.
    """
    before = min(map(parse_time, filters.get("until", ())), default=math.inf)
    return PruneFilter(parse_label_filters(filters["label"]), parse_label_filters(filters["label!"]), before)
