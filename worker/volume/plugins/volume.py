"""What a volume plugin says of a volume."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec


class PluginVolume(msgspec.Struct, frozen=True):
    """A volume as its plugin describes it; `mountpoint` is empty while it is not mounted, of some plugins."""

    name: str
    mountpoint: str = ""


def go_fields(document: Mapping[str, Any]) -> dict[str, Any]:
    """Return a JSON object as Go decodes it into a struct: the case of keys does not matter, and null means unset."""
    return {key.lower(): value for key, value in document.items() if value is not None}
