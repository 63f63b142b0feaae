"""Helpers that pick one exception to raise from an ExceptionGroup.

They avoid `except*`: before Python 3.11.4 (Debian 12 has 3.11.2), an exception raised in such a clause is wrapped in a
group again.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from swarmpy.errors import SwarmError


def leaf_exceptions(error: BaseException) -> list[BaseException]:
    """Return the leaf exceptions of a possibly nested group, in order."""
    if isinstance(error, BaseExceptionGroup):
        return [failure for part in error.exceptions for failure in leaf_exceptions(part)]
    return [error]


def first_exception(error: BaseException) -> BaseException:
    """Return the first exception of a group, which normally caused the others."""
    return leaf_exceptions(error)[0]


def most_severe_exception(error: BaseException) -> BaseException:
    """Return an unexpected exception if there is one, else the first non-retryable error, else the first error."""
    return min(leaf_exceptions(error), key=lambda failure: failure.retryable if isinstance(failure, SwarmError) else -1)


@contextmanager
def unwrap_exception_group(choose: Callable[[BaseException], BaseException] = first_exception) -> Iterator[None]:
    """Replace an ExceptionGroup raised in the block with the one exception that `choose` picks."""
    try:
        yield
    except ExceptionGroup as group:
        failure = choose(group)
        raise failure from failure.__cause__
