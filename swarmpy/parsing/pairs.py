"""Parsers for `KEY=value` pairs: labels, environment variables and env files."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from swarmpy.errors import invalid
from swarmpy.util.encodings import decode_text

MAX_ENV_FILE_BYTES: Final = 1 << 20
_BRACKETS: Final = re.compile(r"(?<=:)\[([^\[]*)\]$")


def split_csv(text: str) -> list[str]:
    """Split a flag's value at its commas; a field in double quotes may contain commas.

    Raises:
        SwarmError: INVALID_ARGUMENT.
    """
    import csv  # few flags need it

    try:
        return next(csv.reader([text]), [])
    except csv.Error as error:
        raise invalid(f"{text[:100]!r} is not a single line of comma-separated fields") from error


def parse_labels(items: Iterable[str]) -> dict[str, str]:
    """Parse `key=value` items into labels. A bare `key` has an empty value."""
    labels = {}
    for item in items:
        key, _, value = item.partition("=")
        if not key.strip():
            raise invalid(f'invalid label "{item}": it has no key')
        labels[key.strip()] = value
    return labels


def parse_env(items: Iterable[str], environ: Mapping[str, str], *, keep_unset: bool = False) -> tuple[str, ...]:
    """Parse environment variables into `KEY=value` entries. A bare `KEY` takes its value from `environ`, if set.

    For a repeated key, the last value wins and keeps the first one's position.

    Args:
        keep_unset: keep an unset `KEY` as a bare entry, which unsets the image's variable, instead of dropping it.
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


def normalize_host_entry(text: str) -> str:
    """Normalize a hosts entry to `NAME:ADDRESS`, accepting `NAME=ADDRESS` and a bracketed IPv6 address.

    The entry is validated later, with the spec.
    """
    return _BRACKETS.sub(r"\1", text.replace("=", ":", 1))


def read_env_file(path: Path) -> list[str]:
    """Read an `--env-file`: one `KEY=value` or `KEY` per line, skipping blank lines and `#` comments.

    Values are verbatim, including quotes and spaces. For Compose's syntax, see `swarmpy.compose.files.dotenv`.

    Raises:
        SwarmError: INVALID_ARGUMENT if the file cannot be read or a line is invalid.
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
    """Read and decode an env file.

    Raises:
        SwarmError: INVALID_ARGUMENT if it cannot be read or is too large.
    """
    try:
        with path.open("rb") as file:  # a pipe or device has no size to check beforehand
            data = file.read(MAX_ENV_FILE_BYTES + 1)
        if len(data) > MAX_ENV_FILE_BYTES:
            raise invalid(f"environment file {path} is larger than {MAX_ENV_FILE_BYTES >> 20} MiB: make it smaller")
        return decode_text(data)
    except (OSError, UnicodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else error
        raise invalid(f"cannot read environment file {path}: {reason}") from error


def merge_env(current: Iterable[str], added: Iterable[str], removed: Iterable[str] = ()) -> tuple[str, ...]:
    """Return `current` without the `removed` keys and with `added`, which replace entries with the same key."""
    removed_keys = set(removed)
    entries = {key: entry for entry in current if (key := entry.partition("=")[0]) not in removed_keys}
    entries.update({entry.partition("=")[0]: entry for entry in added})
    return tuple(entries.values())
