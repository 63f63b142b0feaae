"""The syntax of a route's headers, redirects, rate limit and forward auth. An empty text turns an option off."""

from __future__ import annotations

import re
from typing import Final

from swarmpy.errors import invalid
from swarmpy.model.networking.route_options import (
    RATE_PERIODS_S,
    ForwardAuthSpec,
    RateLimitSpec,
    RedirectSpec,
    split_header,
)

_HEADER: Final = re.compile(r"([^:=]*)[:=](.*)", re.DOTALL)
_REDIRECT: Final = re.compile(r" *(\S+) +(\S+)(?: +([0-9]{3}))? *")
_RATE: Final = re.compile(r"([0-9]{1,9})/([a-z]+)")
_FORWARD_AUTH: Final = re.compile(r"([^:/]+):([0-9]{1,5})(/.*)?")


def parse_header(text: str) -> str:
    """Parse `NAME:VALUE` or `NAME=VALUE` into a header's stored form."""
    if not (match := _HEADER.fullmatch(text)):
        raise invalid("a header needs a colon: use NAME:VALUE to set it, or NAME: to remove it")
    return f"{match[1].strip(' ')}={match[2].strip(' ')}"


def format_header(entry: str) -> str:
    return ":".join(split_header(entry))


def parse_redirect(text: str) -> RedirectSpec:
    """Parse `FROM TO [STATUS]`."""
    if not (match := _REDIRECT.fullmatch(text)):
        raise invalid(f"{text[:100]!r} is not a redirect: use FROM TO [STATUS], such as '/blog/* /news/* 301'")
    return RedirectSpec(match[1], match[2], int(match[3])) if match[3] else RedirectSpec(match[1], match[2])


def parse_rate_limit(text: str) -> RateLimitSpec | None:
    """Parse `REQUESTS/s`, `REQUESTS/m` or `REQUESTS/h`."""
    if not text:
        return None
    if not (match := _RATE.fullmatch(text)) or match[2] not in RATE_PERIODS_S:
        raise invalid(f"{text[:100]!r} is not a rate limit: use requests per second, minute or hour: 9/s, 9/m or 9/h")
    return RateLimitSpec(int(match[1]), RATE_PERIODS_S[match[2]])


def parse_forward_auth(text: str) -> ForwardAuthSpec | None:
    """Parse `SERVICE:PORT[/PATH]`."""
    if not text:
        return None
    if not (match := _FORWARD_AUTH.fullmatch(text)):
        raise invalid(
            f"{text[:100]!r} is not an auth service: use SERVICE:PORT[/PATH] with a service of the swarm, such as "
            "authelia:9091/api/authz/forward-auth"
        )
    return ForwardAuthSpec(match[1], int(match[2]), match[3] or "/")
