"""Callback type for volume change events, for both local and plugin volumes."""

from __future__ import annotations

from collections.abc import Callable

VolumeChangeCallback = Callable[[str, str, str], None]
"""Called from any thread with the action (`create`, `update` or `destroy`), the volume's name and its driver."""


def ignore_change(_action: str, _name: str, _driver: str) -> None:
    """Default `VolumeChangeCallback` callback; does nothing."""
