"""Parsing and formatting of memory sizes, CPU counts and durations."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from decimal import Decimal, InvalidOperation
from typing import Final

from swarmpy.errors import invalid

_MEMORY: Final = re.compile(r"(\d+(?:\.\d+)?|\.\d+)\s*(?:([kmgtp])(?:i?b)?|b)?", re.IGNORECASE | re.ASCII)
_POWERS: Final = {"k": 1, "m": 2, "g": 3, "t": 4, "p": 5}
_PERCENTAGE: Final = re.compile(r"[0-9]{1,6}(?:\.[0-9]{1,6})?%")
_DURATION: Final = re.compile(r"(?<![\d.])(\d+(?:\.\d+)?|\.\d+)(h|ms|m|us|µs|ns|s)", re.ASCII)
_SECONDS: Final = {
    "h": Decimal(3600),
    "m": Decimal(60),
    "s": Decimal(1),
    "ms": Decimal("1e-3"),
    "us": Decimal("1e-6"),
    "µs": Decimal("1e-6"),
    "ns": Decimal("1e-9"),
}
_MAX_INT64: Final = 2**63 - 1
_NANO: Final = 10**9
_MAX_CHARACTERS: Final = 100
"""The maximum length of a text to parse."""
_MAX_DIGITS: Final = 20


def is_whole_number(text: str) -> bool:
    """Return whether `text` is at most 20 ASCII digits. `str.isdigit` also accepts texts that `int` rejects."""
    return len(text) <= _MAX_DIGITS and text.isascii() and text.isdigit()


def parse_memory_bytes(text: str) -> int:
    """Parse a memory size such as `512m`, `1.5g`, `64MiB` or `1048576` into bytes. A kilobyte is 1,024 bytes.

    Raises:
        SwarmError: INVALID_ARGUMENT.
    """
    match = _MEMORY.fullmatch(text.strip())
    if match is None or len(text) > _MAX_CHARACTERS:
        raise invalid(f"invalid amount of memory {text!r}: write a number and a unit, such as 512m or 1.5g")
    size = Decimal(match[1]) * 1024 ** _POWERS.get((match[2] or "").lower(), 0)
    if size > _MAX_INT64:
        raise invalid(f"the amount of memory {text!r} is too large")
    return int(size)


def parse_nano_cpus(text: str) -> int:
    """Parse a number of CPUs into nano-CPUs: `0.5` is half a core, 500,000,000.

    Raises:
        SwarmError: INVALID_ARGUMENT.
    """
    try:
        cpus = Decimal(text.strip())
    except InvalidOperation:
        cpus = Decimal("nan")
    if not cpus.is_finite() or not 0 <= cpus <= Decimal(_MAX_INT64) / _NANO:
        raise invalid(f"invalid number of CPUs {text!r}: write a number of cores, such as 0.5 or 2")
    nano = cpus * _NANO
    if nano != nano.to_integral_value():
        raise invalid(f"the number of CPUs {text!r} is too precise: at most nine decimals")
    return int(nano)


def parse_percentage(text: str) -> float:
    """Parse a percentage such as `2%` or `0.5%` into a ratio, which may be above 1.

    Raises:
        SwarmError: INVALID_ARGUMENT, also for a number without the percent sign.
    """
    if not _PERCENTAGE.fullmatch(text):
        raise invalid(f"invalid percentage {text!r}: write a number with a percent sign, such as 5% or 0.5%")
    return float(Decimal(text.removesuffix("%")) / 100)


def format_percentage(ratio: float) -> str:
    """Return a ratio as `parse_percentage` reads it: `2%`, `0.5%`."""
    return f"{ratio * 100:.6f}".rstrip("0").removesuffix(".") + "%"


def format_rounded_percentage(ratio: float) -> str:
    """Return a ratio with two significant digits: `31%`, `0.12%`."""
    return format_percentage(float(f"{ratio:.2g}"))


def format_utc(unix_time: float) -> str:
    """Return a time for a message that may be read in any time zone: `2026-03-01 12:00:05 UTC`."""
    return f"{datetime.fromtimestamp(unix_time, UTC):%Y-%m-%d %H:%M:%S} UTC"


def parse_duration_s(text: str) -> float:
    """Parse a duration such as `10s`, `1h30m`, `500ms` or `0` into seconds.

    Raises:
        SwarmError: INVALID_ARGUMENT, also for a nonzero number without a unit.
    """
    stripped = text.strip()
    if stripped == "0":
        return 0.0
    parts = _DURATION.findall(stripped[:_MAX_CHARACTERS])
    if not parts or "".join(number + unit for number, unit in parts) != stripped:
        hint = f"did you mean {stripped}s?" if stripped.replace(".", "", 1).isdigit() else "such as 10s or 1h30m"
        raise invalid(f"invalid duration {text!r}: write numbers with units (h, m, s, ms), {hint}")
    seconds = sum(Decimal(number) * _SECONDS[unit] for number, unit in parts)
    if seconds * _NANO > _MAX_INT64:
        raise invalid(f"the duration {text!r} is too long: the limit is 292 years")
    return float(seconds)


def parse_lifetime_s(text: str) -> float:
    """Parse a duration, or a whole number of days such as `90d`, into seconds. Raises as `parse_duration_s` does."""
    days = text.removesuffix("d")
    return parse_duration_s(f"{int(days) * 24}h" if days != text and is_whole_number(days) else text)


def format_duration(seconds: float) -> str:
    """Return a duration (finite, to the nanosecond) as `parse_duration_s` reads it: `1h30m0s`, `1.5s`, `500ms`."""
    total_ns = int((Decimal(seconds) * _NANO).to_integral_value())
    if total_ns < _NANO:
        for unit, size_ns in (("ms", 1_000_000), ("us", 1000), ("ns", 1)):
            if total_ns >= size_ns:
                return f"{_format_decimal(total_ns, size_ns)}{unit}"
        return "0s"
    minutes, rest_ns = divmod(total_ns, 60 * _NANO)
    hours, minutes = divmod(minutes, 60)
    text = f"{hours}h" if hours else ""
    text += f"{minutes}m" if hours or minutes else ""
    return f"{text}{_format_decimal(rest_ns, _NANO)}s"


def _format_decimal(number: int, unit: int) -> str:
    """Return `number / unit` without trailing zeros."""
    whole, rest = divmod(number, unit)
    digits = str(rest).rjust(len(str(unit)) - 1, "0").rstrip("0") if rest else ""
    return f"{whole}.{digits}" if digits else str(whole)


def human_bytes(size_bytes: int, separator: str = "") -> str:
    """Return a human-readable size: `23.5GiB`, `512B`. `separator` goes before the unit."""
    size = float(size_bytes)
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if size < 1024:
            return f"{size:.4g}{separator}{unit}"
        size /= 1024
    return f"{size:.4g}{separator}PiB"


def human_duration(seconds: float) -> str:
    """Return how long ago something was, in Docker's words: `3 seconds`, `About a minute`, `5 weeks`."""
    if seconds < 1:
        return "Less than a second"
    if seconds < 2:
        return "1 second"
    if seconds < 60:
        return f"{int(seconds)} seconds"
    minutes, hours = int(seconds // 60), int(seconds / 3600 + 0.5)
    if minutes == 1:
        return "About a minute"
    if minutes < 60:
        return f"{minutes} minutes"
    if hours == 1:
        return "About an hour"
    if hours < 48:
        return f"{hours} hours"
    days = hours // 24
    if days < 14:
        return f"{days} days"
    if days < 60:
        return f"{days // 7} weeks"
    if days < 730:
        return f"{days // 30} months"
    return f"{days // 365} years"
