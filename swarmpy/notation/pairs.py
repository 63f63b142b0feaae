"""`KEY=value` pairs: labels, environments, and files of them."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from swarmpy.errors import invalid
from swarmpy.notation.encodings import decoded, not_text

_BRACKETS: Final = re.compile(r"(?<=:)\[([^\[]*)\]$")


def csv_fields(text: str) -> list[str]:
    """Split a flag's value at its commas; a field in double quotes may contain commas.

    Raises:
        SwarmError: INVALID_ARGUMENT.
    """
    import csv  # few flags need it

    try:
        return next(csv.reader([text]), [])
    except csv.Error as error:
        raise invalid(f"{text[:100]!r} is not a list of fields on one line, separated by commas") from error


def parse_labels(items: Iterable[str]) -> dict[str, str]:
    """Return labels from `key=value` items; `key` alone has an empty value."""
    labels = {}
    for item in items:
        key, _, value = item.partition("=")
        if not key.strip():
            raise invalid(f'invalid label "{item}": it has no key')
        labels[key.strip()] = value
    return labels


def parse_env(items: Iterable[str], environ: Mapping[str, str], *, keep_unset: bool = False) -> tuple[str, ...]:
    """Return `KEY=value` entries; `KEY` alone takes its value from `environ`, and is left out where it is not set.

    A later entry of the same key wins, in the place of the first.

    Args:
        keep_unset: return `KEY` where it is not set, which takes an image's variable away.
    """
    values: dict[str, str | None] = {}
    for item in items:
        key, equals, value = item.partition("=")
        if not key or any(c.isspace() for c in key):
            raise invalid(f'invalid environment variable "{item}": use KEY=value')
        if equals:
            values[key] = value
        elif keep_unset or key in environ:
            values[key] = environ.get(key)
    return tuple(key if value is None else f"{key}={value}" for key, value in values.items())


def host_entry(text: str) -> str:
    """Return `NAME:ADDRESS`, which may be written `NAME=ADDRESS`, too, and an IPv6 address in brackets.

    Whether it is one shows with the whole spec.
    """
    return _BRACKETS.sub(r"\1", text.replace("=", ":", 1))


def read_env_file(path: Path) -> list[str]:
    """Return the entries of a file: one `KEY=value` or `KEY` a line, between empty lines and `#` comments.

    A value is all that is behind the `=`, quotes and spaces included. Compose reads such files in another way: see
    `swarmpy.stack.files.dotenv`.

    Raises:
        SwarmError: INVALID_ARGUMENT, the file cannot be read or a line is not an entry (named by file and line).
    """
    entries = []
    for number, raw in enumerate(read_text(path).split("\n"), 1):
        line = raw.lstrip()
        if not line or line.startswith("#"):
            continue
        key = line.partition("=")[0]
        if not key or any(c.isspace() for c in key):
            raise invalid(f'{path}:{number}: invalid environment variable "{line}": use KEY=value')
        entries.append(line)
    return entries


def read_text(path: Path) -> str:
    """Return the text of a file of variables.

    Raises:
        SwarmError: INVALID_ARGUMENT, it cannot be read.
    """
    try:
        return decoded(path.read_bytes())
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else not_text(error)
        raise invalid(f"cannot read environment file {path}: {reason}") from error


def merge_env(present: Iterable[str], added: Iterable[str], removed: Iterable[str] = ()) -> tuple[str, ...]:
    """Return `present` without the keys in `removed`, and with the entries of `added` in the place of theirs."""
    gone = set(removed)
    entries = {key: entry for entry in present if (key := entry.partition("=")[0]) not in gone}
    entries.update({entry.partition("=")[0]: entry for entry in added})
    return tuple(entries.values())
