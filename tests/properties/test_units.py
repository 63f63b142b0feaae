"""Properties of unit parsing and formatting."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.errors import Code, SwarmError
from swarmpy.util import units
from tests.support.sampling import min_examples


@given(st.integers(0, 2**42), st.sampled_from(("B", "KiB", "MiB", "GiB")))
def test_memory_is_read_exactly(number: int, unit: str) -> None:
    factor = 1024 ** ("B", "KiB", "MiB", "GiB").index(unit)
    if number * factor < 2**63:
        assert units.parse_memory_bytes(f"{number}{unit}") == number * factor
    else:
        with pytest.raises(SwarmError, match="too large"):
            units.parse_memory_bytes(f"{number}{unit}")


@given(st.integers(0, 2**32), st.integers(0, 10**9 - 1))
def test_cpus_are_read_exactly(cores: int, nanos: int) -> None:
    assert units.parse_nano_cpus(f"{cores}.{nanos:09}") == cores * 10**9 + nanos


@given(st.integers(0, 10**17))
def test_durations_round_trip_to_the_nanosecond(total_ns: int) -> None:
    seconds = total_ns / 1e9
    assert units.parse_duration_s(units.format_duration(seconds)) == seconds


@given(st.text(max_size=12))
def test_any_text_parses_or_raises_invalid_argument(text: str) -> None:
    for parse in (units.parse_memory_bytes, units.parse_nano_cpus, units.parse_duration_s):
        try:
            assert parse(text) >= 0
        except SwarmError as error:
            assert error.code is Code.INVALID_ARGUMENT
            assert repr(text) in error.message


@min_examples(60)
@given(st.floats(0, 10**10), st.floats(0, 10**10))
def test_human_readable_sizes_and_ages_are_short(size: float, seconds: float) -> None:
    assert len(units.human_bytes(int(size))) <= 9
    assert len(units.human_duration(seconds)) <= 18
