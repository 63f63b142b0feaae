"""Numbers in base 36."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from swarmpy.util.ids import base36


@given(st.integers(0, 2**256), st.integers(1, 50))
def test_base36_round_trips_and_pads_to_width(number: int, width: int) -> None:
    text = base36(number, width)
    assert int(text, 36) == number
    assert len(text) == max(width, len(text.lstrip("0")))
