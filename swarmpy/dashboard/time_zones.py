"""The time zone in which pages show times. It is the browser's zone, which `static/zone.js` stores in a cookie."""

from __future__ import annotations

import re
from contextvars import ContextVar
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from aiohttp import web
from aiohttp.typedefs import Handler

from swarmpy.util.aio.context import set_in_block

COOKIE: Final = "swarmpy-zone"
_VALUE: Final = re.compile(r"(?P<name>[A-Za-z0-9_+/-]{1,64}):(?P<offset_minutes>-?[0-9]{1,3})")
_zone: ContextVar[tzinfo | None] = ContextVar("zone", default=None)


def parse_zone(cookie: str) -> tzinfo | None:
    """Return the time zone in a cookie such as `Europe/Berlin:60`. For an unknown zone, use the offset in minutes."""
    if (match := _VALUE.fullmatch(cookie)) is None:
        return None
    try:
        return ZoneInfo(match["name"])
    except (ZoneInfoNotFoundError, ValueError, OSError):
        return timezone(timedelta(minutes=int(match["offset_minutes"])))


@web.middleware
async def use_browser_zone(request: web.Request, handler: Handler) -> web.StreamResponse:
    with set_in_block(_zone, parse_zone(request.cookies.get(COOKIE, ""))):
        return await handler(request)


def in_browser_zone(at: float) -> datetime:
    """Convert a Unix time to the browser's time zone, or to this machine's if the browser has not sent its zone yet."""
    return datetime.fromtimestamp(at, UTC).astimezone(_zone.get())
