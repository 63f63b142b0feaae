"""Tests of prune filters."""

from __future__ import annotations

import pytest

from swarmpy.model.spec.labels import PruneFilter, parse_label_filters

OLD, NEW = 10.0, 20.0


@pytest.mark.parametrize(
    ("asked", "labels", "at", "goes"),
    [
        (PruneFilter(), {}, NEW, True),
        (PruneFilter(labels=parse_label_filters(["of=test"])), {"of": "test", "more": ""}, NEW, True),
        (PruneFilter(labels=parse_label_filters(["of=test"])), {"of": "work"}, NEW, False),
        (PruneFilter(labels=parse_label_filters(["of"])), {"of": "work"}, NEW, True),
        (PruneFilter(kept=parse_label_filters(["keep"])), {"keep": "yes"}, NEW, False),
        (PruneFilter(kept=parse_label_filters(["keep=yes", "of=test"])), {"keep": "yes"}, NEW, True),
        (PruneFilter(before=NEW), {}, OLD, True),
        (PruneFilter(before=NEW), {}, NEW, False),
    ],
)
def test_prune_filters_select_objects(asked: PruneFilter, labels: dict[str, str], at: float, goes: bool) -> None:
    assert asked.takes(labels, at) is goes
