"""How a control loop with much to do lets more urgent work go first."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeAlias

GiveWay: TypeAlias = Callable[[], Awaitable[None]]
"""Is awaited before each piece of work, and returns when that may begin."""


async def to_nobody() -> None:
    """Let each piece of work begin at once."""
