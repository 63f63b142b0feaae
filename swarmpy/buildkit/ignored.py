"""Parsing of `.dockerignore` into the exclude patterns that are sent to BuildKit clients."""

from __future__ import annotations

import posixpath
from collections.abc import Sequence
from typing import Final

NAME: Final = ".dockerignore"
_TAKES_BACK: Final = "!"


def patterns(text: str) -> tuple[str, ...]:
    """Return the normalized patterns of an ignore file; negations keep their leading `!`."""
    found = []
    for line in text.removeprefix("\ufeff").split("\n"):
        word = line.strip()
        if not word or line.startswith("#"):
            continue
        path = word.removeprefix(_TAKES_BACK).strip()
        if path:
            clean = posixpath.normpath(path)
            found.append((_TAKES_BACK if word.startswith(_TAKES_BACK) else "") + (clean.lstrip("/") or "/"))
    return tuple(found)


def tellable(wanted: Sequence[str]) -> tuple[str, ...]:
    """Return the patterns that can be sent to the client, since gRPC metadata must be ASCII.

    The client may then send too many files, but never too few: if a negation cannot be sent, no patterns are.
    """
    told = tuple(pattern for pattern in wanted if pattern.isascii() and pattern.isprintable())
    return () if any(pattern.startswith(_TAKES_BACK) for pattern in set(wanted) - set(told)) else told
