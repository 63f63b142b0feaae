"""SHA-256 digests of text, for deriving names."""

from __future__ import annotations

import hashlib
import re


def hex_digest(text: str) -> str:
    """Return the SHA-256 digest of a text as 64 hexadecimal digits."""
    return hashlib.sha256(text.encode()).hexdigest()


def is_hex_digest(text: str) -> bool:
    """Return whether a text has the form that `hex_digest` returns."""
    return re.fullmatch("[0-9a-f]{64}", text) is not None
