"""Settings of the C library's memory allocator."""

from __future__ import annotations

import ctypes
from typing import Final

_M_ARENA_MAX: Final = -8


def share_one_arena() -> None:
    """Make all threads allocate from one heap. Call this before the first thread starts.

    By default, glibc gives each thread an arena of its own, and only that arena reuses the memory that is freed in it.
    Every gRPC thread that has carried a bulk transfer would then keep megabytes for the rest of the process's life.
    """
    libc = ctypes.CDLL(None)
    if hasattr(libc, "mallopt"):  # musl has neither this function nor arenas
        libc.mallopt(_M_ARENA_MAX, 1)
