"""Deterministic bounds on work: tests count executed lines of Python instead of measuring time.

Work inside a single C call is not counted. For regular expressions, see `tests/test_regular_expressions.py`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress

from swarmpy.errors import SwarmError


class StepLimitExceeded(BaseException):
    """Aborts the measured code. It is not an `Exception`, so that the code cannot handle it."""


def count_steps(work: Callable[[], object], *, limit: int, refusals=(SwarmError,)) -> int:
    """Return the number of lines that `work` executes until it returns or raises one of `refusals`.

    Raises:
        AssertionError: it was aborted after `limit` lines.
    """
    steps = 0

    def trace(frame, event, argument):
        nonlocal steps
        steps += 1
        if steps > limit:
            raise StepLimitExceeded
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        with suppress(*refusals):
            work()
    except StepLimitExceeded as error:
        raise AssertionError(f"the work takes more than {limit} steps") from error
    finally:
        sys.settrace(previous)
    return steps


def assert_linear(work: Callable[[int], object], *, size: int = 100, refusals=(SwarmError,)) -> None:
    """Assert that `work(4 * size)` takes at most five times the steps of `work(size)`."""
    count_steps(lambda: work(1), limit=10**7, refusals=refusals)  # imports and caches do not count
    small = count_steps(lambda: work(size), limit=10**7, refusals=refusals)
    count_steps(lambda: work(4 * size), limit=5 * small + 1000, refusals=refusals)
