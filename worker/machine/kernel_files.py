"""Readers for the counter files of procfs and cgroups. A missing or unreadable file is normal: processes exit."""

from __future__ import annotations

import os
from typing import Final

TICKS_PER_S: Final = os.sysconf("SC_CLK_TCK")
_READ_BYTES: Final = 64 * 1024
_SENT_BYTES_COLUMN: Final = 8


def read_file(path: str) -> bytes | None:
    """Return a file's contents, or None if it cannot be read.

    This costs half as much as the built-in `open`, which matters when thousands of files are read.
    """
    try:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            data = b""
            while chunk := os.read(descriptor, _READ_BYTES):
                data += chunk
            return data
        finally:
            os.close(descriptor)
    except OSError:
        return None


def find_value(text: bytes | None, key: bytes) -> int | None:
    """Return the number on the line that starts with `key`, which includes the separator; None if there is none."""
    _, found, rest = (b"\n" + (text or b"")).partition(b"\n" + key)
    return int(rest.split(maxsplit=1)[0]) if found else None


def sum_values(text: bytes | None, *keys: bytes) -> int:
    return sum(find_value(text, key) or 0 for key in keys)


def read_number(path: str) -> int | None:
    """Return the number in a file; None if it cannot be read, or has the "max" of a cgroup without a limit."""
    text = (read_file(path) or b"").strip()
    return int(text) if text.isdigit() else None


def read_interfaces(path: str) -> dict[str, tuple[int, int]]:
    """Return the bytes received and sent by each interface in a `net/dev` file, except loopback."""
    found = {}
    for line in (read_file(path) or b"").splitlines()[2:]:
        name, _, rest = line.rpartition(b":")
        counters = rest.split()
        found[os.fsdecode(name.strip())] = int(counters[0]), int(counters[_SENT_BYTES_COLUMN])
    found.pop("lo", None)
    return found


def sum_interfaces(interfaces: dict[str, tuple[int, int]]) -> tuple[int | None, int | None]:
    """Return the total bytes received and sent; None without any interface."""
    if not interfaces:
        return None, None
    return sum(pair[0] for pair in interfaces.values()), sum(pair[1] for pair in interfaces.values())
