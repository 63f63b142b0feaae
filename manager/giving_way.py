"""Callback that lets a busy control loop yield to more urgent work."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeAlias

GiveWay: TypeAlias = Callable[[], Awaitable[None]]
"""Awaited before each unit of work; returns when that work may start."""


async def to_nobody() -> None:
    """Return immediately: the default `GiveWay`, which never delays work."""
