"""Scoped values of context variables. Python 3.14's tokens do this themselves."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TypeVar

T = TypeVar("T")


@contextmanager
def set_in_block(variable: ContextVar[T], value: T) -> Iterator[None]:
    """Give a variable a value in the block, and in the tasks that the block starts."""
    token = variable.set(value)
    try:
        yield
    finally:
        variable.reset(token)
