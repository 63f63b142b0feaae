"""Callback type for volume create and remove events, for both local and plugin volumes."""

from __future__ import annotations

from collections.abc import Callable

Changed = Callable[[str, str, str], None]
"""Called from any thread with the action (`create` or `destroy`), the volume's name and its driver."""


def nobody_listens(_action: str, _name: str, _driver: str) -> None:
    """Default `Changed` callback; does nothing."""
