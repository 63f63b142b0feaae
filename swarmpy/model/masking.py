"""Removal of passwords from text that quotes a program's output or a server's reply. Pure.

A program rarely prints a value exactly as it got it, so parts and common encodings of a value are masked too:

    value                               text                        result
    postgres://app:s3cret@db/app        bad password "s3cret"       bad password "<hidden>"
    user=app (newline) key=0123abcd     key 0123abcd is invalid     key <hidden> is invalid
    correct horse                       token=correct ho            token=<hidden>    (the quote was cut short)
    1                                   1 of 10 failed              <hidden> of 10 failed

A value that the program has transformed in any other way, such as by hashing or in base64, is not recognized.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from typing import Final
from urllib.parse import quote, unquote

from swarmpy.model.task import sanitize_text

HIDDEN: Final = "<hidden>"

_SHORT: Final = 4
"""A value shorter than this is masked only where it is a word by itself, and a shorter part of a value not at all."""
_LONG_PREFIX: Final = 12
"""This much of the start of a value is masked wherever it stands. At the end of the text, `_SHORT` is enough."""
_URL_PASSWORD: Final = re.compile(r"://[^\s:/@]{0,256}:([^\s/]{1,256})@")
_ASSIGNED_VALUE: Final = re.compile(r"""(?:=|: |":) ?["']?([^\s"',;&]+)""")
_PLACEHOLDER: Final = re.compile(r"\{\{[^{}]{0,256}\}\}")
_TRUNCATION_MARK: Final = " ..."


class ValueMasker:
    """Replaces the given values, and recognizable parts of them, with `HIDDEN`."""

    def __init__(self, values: Iterable[str]) -> None:
        self._parts = {part for value in values for part in _parts(value) if part}

    def mask(self, text: str) -> str:
        """Return one line of sanitized text without the values."""
        spans = sorted(span for part in self._parts if part[:_SHORT] in text for span in _occurrences(part, text))
        pieces, position = list[str](), 0
        for start, end in spans:
            if start > position or not pieces:
                pieces += [text[position:start], HIDDEN]
            position = max(position, end)
        return "".join(pieces) + text[position:]


def _parts(value: str) -> Iterator[str]:
    """Yield the forms in which a value, or a part of it, may appear in sanitized text."""
    yield sanitize_text(value.strip()).removesuffix(_TRUNCATION_MARK)
    pieces = [line.strip() for text in _PLACEHOLDER.split(value) for line in text.splitlines()]
    passwords = _URL_PASSWORD.findall(value)
    for piece in {*pieces, *passwords, *map(unquote, passwords), *_ASSIGNED_VALUE.findall(value)}:
        if len(piece) >= _SHORT or piece in passwords:
            yield piece
            if not piece.isalnum() or not piece.isascii():
                yield from (" ".join(piece.split()), quote(piece, safe="", errors="replace"), json.dumps(piece)[1:-1])


def _occurrences(part: str, text: str) -> Iterator[tuple[int, int]]:
    start, last = text.find(part[:_SHORT]), len(text.removesuffix(_TRUNCATION_MARK))
    while start >= 0:
        end = start + _common_length(part, text[start : start + len(part)])
        if len(part) < _SHORT:
            is_match = not _continues_word(text[max(0, start - 2) : start][::-1]) and not _continues_word(text[end:])
        else:
            is_match = end - start >= min(len(part), _LONG_PREFIX) or end >= last
        if is_match:
            yield start, end
        start = text.find(part[:_SHORT], end if end - start >= _LONG_PREFIX else start + 1)


def _common_length(one: str, other: str) -> int:
    return next((index for index, (a, b) in enumerate(zip(one, other, strict=False)) if a != b), len(other))


def _continues_word(neighbor: str) -> bool:
    """Return whether adjacent text makes a match part of a longer word, or of a number such as 10.0.0.1."""
    return neighbor.removeprefix(".")[:1].isalnum()
