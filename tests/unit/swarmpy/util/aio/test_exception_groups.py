"""Tests of picking one exception from an ExceptionGroup."""

from __future__ import annotations

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.util.aio.exception_groups import most_severe_exception, unwrap_exception_group


def test_first_nested_exception_is_raised_with_its_cause() -> None:
    failure, cause = SwarmError(Code.UNAVAILABLE, "it is away"), OSError("refused")
    failure.__cause__ = cause
    with pytest.raises(SwarmError) as raised, unwrap_exception_group():
        raise ExceptionGroup("outer", [ExceptionGroup("inner", [failure, KeyError()]), ValueError()])
    assert (raised.value, raised.value.__cause__) == (failure, cause)


@pytest.mark.parametrize("final", [SwarmError(Code.NOT_FOUND, "no such layer"), KeyError("a fault of ours")])
def test_non_retryable_error_is_preferred(final: Exception) -> None:
    assert most_severe_exception(ExceptionGroup("all", [SwarmError(Code.UNAVAILABLE, "it is away"), final])) is final


def test_unexpected_exception_is_preferred_to_swarm_error() -> None:
    fault = KeyError("layer")
    assert most_severe_exception(ExceptionGroup("all", [SwarmError(Code.NOT_FOUND, "no such layer"), fault])) is fault
