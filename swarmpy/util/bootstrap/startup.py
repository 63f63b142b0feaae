"""Garbage collector settings for the start of a process.

Importing modules creates many objects that live as long as the process. Collecting during the imports, or scanning
these objects later, would only waste CPU time.
"""

from __future__ import annotations

import gc


def disable_gc() -> None:
    """Turn garbage collection off; call this before the imports, and `enable_gc` after them."""
    gc.disable()


def enable_gc() -> None:
    """Turn garbage collection on again, for objects that are created from now on."""
    gc.freeze()
    gc.enable()
