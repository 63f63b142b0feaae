"""Ignoring errors by their code."""

from __future__ import annotations

import asyncio

import pytest

from swarmpy.errors import Code, SwarmError, invalid, not_found
from swarmpy.util.suppress import suppress_code


@pytest.mark.parametrize("code", [Code.NOT_FOUND, Code.NOT_SUPPORTED])
def test_error_with_a_listed_code_ends_the_block(code: Code) -> None:
    steps = []
    with suppress_code(Code.NOT_FOUND, Code.NOT_SUPPORTED):
        steps.append("inside")
        raise SwarmError(code, "expected")
    steps.append("after")
    assert steps == ["inside", "after"]


@pytest.mark.parametrize(
    "error", [invalid("wrong"), OSError(), asyncio.CancelledError(), ExceptionGroup("", [not_found("gone")])]
)
def test_other_exceptions_propagate(error: BaseException) -> None:
    with pytest.raises(type(error)) as raised, suppress_code(Code.NOT_FOUND):
        raise error
    assert raised.value is error
