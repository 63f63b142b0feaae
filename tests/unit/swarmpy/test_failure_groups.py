"""Which failure of a group is told."""

from __future__ import annotations

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.failure_groups import final_first, ungrouped


def test_the_first_is_raised_with_its_cause_however_deep_it_is() -> None:
    failure, cause = SwarmError(Code.UNAVAILABLE, "it is away"), OSError("refused")
    failure.__cause__ = cause
    with pytest.raises(SwarmError) as raised, ungrouped():
        raise ExceptionGroup("outer", [ExceptionGroup("inner", [failure, KeyError()]), ValueError()])
    assert (raised.value, raised.value.__cause__) == (failure, cause)


@pytest.mark.parametrize("final", [SwarmError(Code.NOT_FOUND, "no such layer"), KeyError("a fault of ours")])
def test_what_will_not_pass_may_come_first(final: Exception) -> None:
    assert final_first(ExceptionGroup("all", [SwarmError(Code.UNAVAILABLE, "it is away"), final])) is final


def test_a_fault_of_ours_is_not_hidden_by_a_sentence() -> None:
    fault = KeyError("layer")
    assert final_first(ExceptionGroup("all", [SwarmError(Code.NOT_FOUND, "no such layer"), fault])) is fault
