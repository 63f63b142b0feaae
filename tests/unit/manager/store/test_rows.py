"""Tests of the sorted ids used for pagination."""

from __future__ import annotations

from itertools import islice

from hypothesis import given
from hypothesis import strategies as st

from swarmpy.manager.store.rows import SortedIds
from tests.support.sampling import min_examples


@min_examples(60)
@given(st.lists(st.tuples(st.booleans(), st.integers(0, 30)), max_size=200), st.integers(0, 30))
def test_pages_match_a_sorted_list(steps: list[tuple[bool, int]], start: int) -> None:
    live: dict[str, None] = {}
    order = SortedIds(live)
    for create, number in steps:
        name = f"{number:02}"
        if create and name not in live:
            live[name] = None
            order.added([name])
        elif not create and name in live:
            del live[name]
            order.removed()
        assert list(islice(order.after(f"{start:02}"), 5)) == sorted(x for x in live if x > f"{start:02}")[:5]


def test_many_new_ids_are_merged() -> None:
    live = {f"{number:05}": None for number in range(0, 10_000, 2)}
    order = SortedIds(live)
    assert next(order.after("")) == "00000"
    for number in range(1, 10_000, 2):
        live[f"{number:05}"] = None
        order.added([f"{number:05}"])
    assert list(order.after("")) == [f"{number:05}" for number in range(10_000)]
