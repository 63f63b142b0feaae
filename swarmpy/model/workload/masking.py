"""Removal of passwords from text that quotes a program's output or a server's reply. Pure.

A program rarely prints a value exactly as it got it, so parts and common encodings of a value are masked too:

    value                               text                        result
    postgres://app:s3cret@db/app        bad password "s3cret"       bad password "<hidden>"
    user=app (newline) key=0123abcd     key 0123abcd is invalid     key <hidden> is invalid
    correct horse                       token=correct ho            token=<hidden>    (the quote was cut short)
    none                                no route to db://a:pw@h     no route to db://a:<hidden>@h
    1                                   1 of 10 failed              <hidden> of 10 failed
    shop (in the variable POSTGRES_DB)  shop, not shopp or shop_1   <hidden>, not shopp or shop_1

A value that the program has transformed in any other way, such as by hashing or in base64, is not recognized.
"""

from __future__ import annotations

import bisect
import json
import re
from collections.abc import Iterable, Iterator
from typing import Final
from urllib.parse import quote, quote_plus, unquote

from swarmpy.model.workload.task import sanitize_text

HIDDEN: Final = "<hidden>"

_SHORT: Final = 4
"""A value shorter than this is masked only as a whole word. A fragment shorter than this is never masked."""
_LONG_PREFIX: Final = 12
"""The minimum length at which a prefix of a secret value is masked. At the end of the text, `_SHORT` is enough."""
_URL_PASSWORD: Final = re.compile(r"://[^\s:/@]{0,256}:([^\s/]{1,256})@")
_ASSIGNED_VALUE: Final = re.compile(r"""(?:=|: |":) ?["']?([^\s"',;&]+)""")
_CREDENTIAL_NAME: Final = re.compile("PASS|PW|SECRET|KEY|TOKEN|AUTH|CRED|PIN|SALT", re.IGNORECASE)
_WORD: Final = r"""(?:"([^"\n]{1,256})"|'([^'\n]{1,256})'|([^\s"'-][^\s"']{0,255}))"""
_NAMED_VALUE: Final = re.compile(
    rf"""(?<![\w.-])(?:(-[\w.-]{{1,64}})[ =]|([\w.-]{{1,64}})["']? *[=:] *"""
    rf"""|(?<![^\n])[ \t]{{0,64}}([\w.-]{{1,64}}) +)(?={_WORD})"""
)
"""A value after a flag, after a name and `=` or `:`, or after the first word of a line."""
_CLIENT_PASSWORD: Final = re.compile(
    r"(?:(?:mysql|mariadb).{0,256}? -p|(?:redis|valkey)-cli.{0,256}? -a |mongo.{0,256}? -p |sqlcmd.{0,256}? -P "
    rf"| (?:-u|--user) [^\s:]{{1,64}}:|: Bearer ){_WORD}"
)
"""The short flags with which common clients take a password, and the HTTP header with a token."""
_SWITCH_VALUES: Final = frozenset({"true", "false", "yes", "no", "on", "off", "none", "null", "0", "1", "{", "["})
_PATH_WORD: Final = re.compile(r"[A-Z]?[a-z]{0,15}[0-9]{0,2}")
_PLACEHOLDER: Final = re.compile(r"\{\{[^{}]{0,256}\}\}")
_TRUNCATION_MARK: Final = " ..."


class ValueMasker:
    """Replaces the given values, and recognizable parts of them, with `HIDDEN`.

    The time to mask a text depends on its length, and hardly on the number or size of the values.

    Args:
        env: environment variables as NAME=VALUE, whose values are masked too.
    """

    def __init__(self, values: Iterable[str], env: Iterable[str] = ()) -> None:
        entries = {entry: entry.partition("=")[2] for entry in env}
        values = [*values, *(value for entry, value in entries.items() if not _is_name(entry))]
        parts = {part for value in values for part in _parts(value) if part}
        self._names = {value for entry, value in entries.items() if _is_name(entry)} - parts
        self._parts = parts | self._names
        self._sorted = sorted(self._parts)
        self._first_characters = {part[0] for part in self._parts}

    def mask(self, text: str) -> str:
        """Return a line of sanitized text with all sensitive values masked."""
        pieces, copied, start = list[str](), 0, 0
        while start < len(text):
            length = self._match_length(text, start) if text[start] in self._first_characters else 0
            if length:
                if start > copied or not pieces:
                    pieces += [text[copied:start], HIDDEN]
                copied = max(copied, start + length)
            start += max(1, length - _LONG_PREFIX)  # another value may overlap this one
        masked = "".join(pieces) + text[copied:]
        return _URL_PASSWORD.sub(lambda match: f"{masked[match.start() : match.start(1)]}{HIDDEN}@", masked)

    def _match_length(self, text: str, start: int) -> int:
        """Return how many characters from `start` on must be masked."""
        rest = text[start:]
        index = bisect.bisect(self._sorted, rest)  # the value that matches best is next to this position
        neighbors = self._sorted[max(0, index - 1) : index + 1]
        common = max(_common_length(part, rest) for part in neighbors)
        is_cut_short = common >= max(_SHORT, len(rest.removesuffix(_TRUNCATION_MARK)))
        if common >= _LONG_PREFIX or (is_cut_short and rest[:common] not in self._names):
            return common
        starts_word = not _continues_word(text[max(0, start - 2) : start][::-1])
        for length in range(common, 0, -1):
            if rest[:length] in self._names:
                if not _continues_name(text[start - 1 : start]) and not _continues_name(rest[length : length + 1]):
                    return length
            elif rest[:length] in self._parts and (
                length >= _SHORT or (starts_word and not _continues_word(rest[length:]))
            ):
                return length
        return 0


def find_passwords(text: str) -> Iterator[str]:
    """Yield the passwords in a command line or a configuration file, whose other words explain many failures."""
    yield from _URL_PASSWORD.findall(text)
    yield from ("".join(groups) for groups in _CLIENT_PASSWORD.findall(text))
    for groups in _NAMED_VALUE.findall(text):
        value = "".join(groups[3:5]) or groups[5].rstrip(",;")
        is_setting = value.lower() in _SWITCH_VALUES or is_plain_path(f"={value}")
        if _CREDENTIAL_NAME.search("".join(groups[:3])) and not is_setting:
            yield value


def _is_name(entry: str) -> bool:
    """Return whether an environment variable's value is a plain word, such as a database name, not a password."""
    name, _, value = entry.partition("=")
    return value.isalpha() and len(value) < _LONG_PREFIX and not _CREDENTIAL_NAME.search(name)


def is_plain_path(entry: str) -> bool:
    """Return whether an environment variable's value is a file's path made of words, such as `/data/app-2.db`."""
    name, _, value = entry.partition("=")
    path = value.removeprefix("sqlite:").lstrip(".")
    words = re.split("[/._-]+", path)
    return path.startswith("/") and all(map(_PATH_WORD.fullmatch, words)) and not _CREDENTIAL_NAME.search(name)


def _continues_name(character: str) -> bool:
    return character.isalnum() or character in ("_", "-")


def _parts(value: str) -> Iterator[str]:
    """Yield the forms in which a value, or a part of it, may appear in sanitized text."""
    yield sanitize_text(value.strip()).removesuffix(_TRUNCATION_MARK)
    pieces = [line.strip() for text in _PLACEHOLDER.split(value) for line in text.splitlines()]
    passwords = _URL_PASSWORD.findall(value)
    for piece in {*pieces, *passwords, *map(unquote, passwords), *_ASSIGNED_VALUE.findall(value)}:
        if len(piece) >= _SHORT or piece in passwords:
            yield piece
            if not piece.isalnum() or not piece.isascii():
                yield from _encodings(piece)


def _encodings(text: str) -> Iterator[str]:
    """Yield a text as it appears on one line, in URLs and forms, in JSON, and in Python's tracebacks."""
    data = text.encode(errors="replace")
    yield from (" ".join(text.split()), quote(data, safe=""), quote_plus(data))
    yield from (json.dumps(text)[1:-1], json.dumps(text, ensure_ascii=False)[1:-1])
    yield from (repr(text)[1:-1], repr(data)[2:-1])


def _common_length(text: str, other: str) -> int:
    pairs = enumerate(zip(text, other, strict=False))
    return next((index for index, (a, b) in pairs if a != b), min(len(text), len(other)))


def _continues_word(neighbor: str) -> bool:
    """Return whether adjacent text makes a match part of a longer word, or of a number such as 10.0.0.1."""
    return neighbor.removeprefix(".")[:1].isalnum()
