"""Of the failures of a TaskGroup, the one that is told.

Not by `except*`: Python before 3.11.4, as in Debian 12, puts what such a clause raises into a group again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from swarmpy.errors import SwarmError


def failures(error: BaseException) -> list[BaseException]:
    """Return what failed, in that order, however deep it is in groups."""
    if isinstance(error, BaseExceptionGroup):
        return [failure for part in error.exceptions for failure in failures(part)]
    return [error]


def first(error: BaseException) -> BaseException:
    """Return the failure that the others followed from."""
    return failures(error)[0]


def final_first(error: BaseException) -> BaseException:
    """Return a fault of ours, else the first failure that another try would not get over, else the first."""
    return min(failures(error), key=lambda failure: failure.retryable if isinstance(failure, SwarmError) else -1)


@contextmanager
def ungrouped(choose: Callable[[BaseException], BaseException] = first) -> Iterator[None]:
    """Raise one failure in place of a group."""
    try:
        yield
    except ExceptionGroup as group:
        failure = choose(group)
        raise failure from failure.__cause__
