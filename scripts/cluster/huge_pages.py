"""Puts what a process has loaded into huge pages: a fork of it, and that one's end, then take about half the time."""

from __future__ import annotations

import ctypes
from pathlib import Path
from typing import Final

_MADV_COLLAPSE: Final = 25


def collapse() -> None:
    """Ask for that, for all memory that is no file's. Before Linux 6.1, and where it has none, all stays as it is."""
    madvise = ctypes.CDLL(None).madvise
    madvise.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)
    for line in Path("/proc/self/maps").read_text().splitlines():
        addresses, permissions, _, _, _, *name = line.split()
        if permissions == "rw-p" and name in ([], ["[heap]"]):
            start, end = (int(address, 16) for address in addresses.split("-"))
            madvise(start, end - start, _MADV_COLLAPSE)
