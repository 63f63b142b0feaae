"""Numbers in base 36."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from swarmpy.ids import base36


@given(st.integers(0, 2**256), st.integers(1, 50))
def test_a_number_reads_as_itself_and_has_no_more_zeros_than_its_width_takes(number: int, width: int) -> None:
    text = base36(number, width)
    assert int(text, 36) == number
    assert len(text) == max(width, len(text.lstrip("0")))
