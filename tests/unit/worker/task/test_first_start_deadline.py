"""The time that a database gets to initialize its volume does not depend on the wall clock."""

import pytest

from swarmpy.worker.task.tracked_task import FirstStartState
from tests.support.clock import FakeClock


@pytest.mark.parametrize("jump_s", [3600.0, -900.0])
@pytest.mark.parametrize("is_reattached", [False, True])
async def test_a_jump_of_the_wall_clock_does_not_move_the_deadline(jump_s, is_reattached):
    clock = FakeClock()
    state = FirstStartState(clock.now() + 60)
    if is_reattached:
        assert state.is_in_time(clock)
    else:
        state.set_deadline(clock, state.until)
    clock.shift_wall_clock(jump_s)
    await clock.advance(59)
    assert state.is_in_time(clock)
    await clock.advance(2)
    assert not state.is_in_time(clock)
