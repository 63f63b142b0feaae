"""Regular expressions that users supply, matched in linear time by RE2, whose syntax is that of Go and so of Docker.

Python's `re` backtracks: `(a+)+$` would block a process for hours.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

MAX_CHARACTERS: Final = 4096
_MAX_MEMORY_BYTES: Final = 1024 * 1024
_LITERAL: Final = re.compile(r"[\w/=:-]*")


@dataclass(frozen=True, slots=True)
class Pattern:
    """A compiled regular expression."""

    span_in: Callable[[str], tuple[int, int] | None]
    """Returns the start and the end of the first match in a text."""

    def is_in(self, text: str) -> bool:
        """Return whether any part of `text` matches."""
        return self.span_in(text) is not None


@lru_cache(128)
def parse_pattern(text: str) -> Pattern:
    """Compile a regular expression.

    Raises:
        ValueError: it is invalid or too large.
    """
    if len(text) > MAX_CHARACTERS:
        raise ValueError(f"has {len(text)} characters: the maximum is {MAX_CHARACTERS}")
    if _LITERAL.fullmatch(text):  # most filters are plain names, and commands start faster without RE2
        return Pattern(lambda subject: (start, start + len(text)) if (start := subject.find(text)) >= 0 else None)
    import re2

    options = re2.Options()
    options.log_errors, options.never_capture, options.max_mem = False, True, _MAX_MEMORY_BYTES
    try:
        compiled = re2.compile(text, options)
    except re2.error as error:
        raise ValueError(f"is not a regular expression: {error.args[0].decode(errors='replace')}") from error

    def span_in(subject: str) -> tuple[int, int] | None:
        found = compiled.search(subject.encode(errors="replace").decode())
        return found.span() if found else None

    return Pattern(span_in)
