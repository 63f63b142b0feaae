"""Volumes that are set aside instead of deleted, so that an admin can undo their removal.

Such a volume is an ordinary one whose name has the time of its deletion, as in
`shop_data.removed-until-20260131T130000Z`. So setting it aside is one rename, which is atomic and needs no free space.
"""

from __future__ import annotations

import math
import re
from datetime import UTC, datetime
from typing import Final

MAX_KEPT_S: Final = 7 * 86400.0
_TIME_FORMAT: Final = "%Y%m%dT%H%M%SZ"
_MAX_PREFIX_LENGTH: Final = 224  # the suffix has 31 of the 255 characters that a name may have
_REMOVED: Final = re.compile(r"(.+)\.removed-until-([0-9]{8}T[0-9]{6}Z)")
_REPLACED: Final = re.compile(r"(.+)\.replaced-[0-9a-z]+")
REMOVED_GLOB: Final = "*.removed-until-*Z"


def kept_until(data_since: float, now: float) -> int:
    """Return the Unix time until which a volume that is removed now is kept: for its data's age, up to seven days.

    A preview that lived for an hour thus occupies the disk for one more hour. An unknown age counts as old, and so does
    a negative one, which a wrong clock causes.

    Args:
        data_since: when the data began; 0 if that is unknown.
    """
    age_s = now - data_since if 0 < data_since <= now else MAX_KEPT_S
    return math.ceil(now + min(age_s, MAX_KEPT_S))


def removed_name(volume: str, until: int) -> str:
    """Return the name under which `volume` is kept until a Unix time."""
    return f"{volume[:_MAX_PREFIX_LENGTH]}.removed-until-{datetime.fromtimestamp(until, UTC):{_TIME_FORMAT}}"


def deletion_time(name: str) -> float | None:
    """Return the Unix time at which a removed volume is deleted, or None if the name is not that of such a volume."""
    if (match := _REMOVED.fullmatch(name)) is None:
        return None
    try:
        return datetime.fromisoformat(match[2]).timestamp()
    except ValueError:
        return None


def original_name(name: str) -> str:
    """Return the name that a removed or replaced volume had before; empty if it is neither."""
    match = _REMOVED.fullmatch(name) or _REPLACED.fullmatch(name)
    return match[1] if match else ""
