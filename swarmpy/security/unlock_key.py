"""Unlock keys, `SWMKEY-1-<32 random bytes, base64>`, which decrypt the keys that a locked manager stores on disk."""

from __future__ import annotations

import base64
import binascii
from typing import Final

from swarmpy.errors import invalid
from swarmpy.security.sealing import KEY_BYTES
from swarmpy.util.digest import hex_digest
from swarmpy.util.ids import RandomBytes

_PREFIX: Final = "SWMKEY-1-"


def new_unlock_key(random_bytes: RandomBytes) -> str:
    """Generate an unlock key in its text form."""
    return _PREFIX + base64.b64encode(random_bytes(KEY_BYTES)).decode().rstrip("=")


def unlock_key_bytes(text: str) -> bytes:
    """Decode an unlock key from its text form.

    Raises:
        SwarmError: INVALID_ARGUMENT, the key is malformed; the message does not quote it.
    """
    try:
        key = base64.b64decode(text.strip().removeprefix(_PREFIX) + "=", validate=True)
    except (binascii.Error, ValueError):
        key = b""
    if not text.strip().startswith(_PREFIX) or len(key) != KEY_BYTES:
        raise invalid(
            "the unlock key is malformed: expected SWMKEY-1-<43 characters>; print it on another manager with "
            "`swarmpy swarm unlock-key`"
        )
    return key


def unlock_key_id(text: str) -> str:
    """Return a non-secret ID for an unlock key, or an empty string for no key."""
    return hex_digest(unlock_key_bytes(text).hex())[:16] if text else ""
