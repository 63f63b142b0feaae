"""SHA-256 digests of text, for deriving names."""

from __future__ import annotations

import hashlib


def hex_digest(text: str) -> str:
    """Return the SHA-256 digest of a text as 64 hexadecimal digits."""
    return hashlib.sha256(text.encode()).hexdigest()
