"""Typed access to a command's flag values. An invalid value raises a usage error that names the flag."""

from __future__ import annotations

import enum
from collections.abc import Callable, Iterable, Mapping
from typing import Any, TypeVar

import click

from swarmpy.cli.flags.flag import Flag
from swarmpy.errors import Code, SwarmError
from swarmpy.parsing.choices import parse_choice
from swarmpy.util import units

T = TypeVar("T")
E = TypeVar("E", bound=enum.IntEnum)


class FlagValues:
    """The values of a command's flags, looked up by flag name without the leading dashes.

    A value of None or `()` means that the flag was not given. False means `--flag=false`.
    """

    def __init__(self, values: Mapping[str, Any], flags: Iterable[Flag]) -> None:
        self._values = {flag.name: value for flag in flags if (value := values.get(flag.key)) not in (None, ())}

    def any(self, *names: str) -> bool:
        """Return whether any of the named flags was given."""
        return any(name in self._values for name in names)

    def any_except(self, ignoring: Iterable[str] = ()) -> bool:
        """Return whether any flag not in `ignoring` was given."""
        return bool(set(self._values) - set(ignoring))

    def optional_bool(self, name: str) -> bool | None:
        """Return a boolean flag's value, or None if it was not given."""
        return self._values.get(name)

    def enabled(self, name: str) -> bool:
        return bool(self._values.get(name, False))

    def text(self, name: str) -> str | None:
        value = self._values.get(name)
        return None if value is None else str(value)

    def items(self, name: str) -> tuple[str, ...]:
        return tuple(self._values.get(name, ()))

    def parse(self, name: str, parser: Callable[[str], T]) -> T | None:
        """Return the flag's value parsed by `parser`, or None if it was not given."""
        text = self.text(name)
        return None if text is None else self._parse_value(name, text, parser)

    def parse_items(self, name: str, parser: Callable[[str], T]) -> tuple[T, ...]:
        """Parse each value of a repeatable flag."""
        return tuple(self._parse_value(name, text, parser) for text in self.items(name))

    def number(self, name: str, *, lowest: int = 0, highest: int = 2**31 - 1) -> int | None:
        return self.parse(name, lambda text: _parse_int(text, lowest, highest))

    def ratio(self, name: str) -> float | None:
        return self.parse(name, _parse_ratio)

    def duration_s(self, name: str) -> float | None:
        return self.parse(name, units.parse_duration_s)

    def memory_bytes(self, name: str) -> int | None:
        return self.parse(name, units.parse_memory_bytes)

    def nano_cpus(self, name: str) -> int | None:
        return self.parse(name, units.parse_nano_cpus)

    def choice(self, name: str, choices: type[E]) -> E | None:
        return self.parse(name, lambda text: parse_choice(text.lower(), choices))

    def _parse_value(self, name: str, text: str, parser: Callable[[str], T]) -> T:
        try:
            return parser(text)
        except (SwarmError, ValueError) as error:
            if isinstance(error, SwarmError) and error.code is Code.NOT_SUPPORTED:
                raise
            raise usage_error(f'invalid argument "{text}" for "--{name}": {error}') from error


def usage_error(message: str) -> click.UsageError:
    """Return a `click.UsageError` for the current command."""
    return click.UsageError(message, click.get_current_context(silent=True))


def _parse_int(text: str, lowest: int, highest: int) -> int:
    try:
        number = int(text)
    except ValueError:
        raise ValueError("must be an integer") from None
    if not lowest <= number <= highest:
        raise ValueError(f"must be {lowest} or more" if number < lowest else f"must be {highest} or less")
    return number


def _parse_ratio(text: str) -> float:
    try:
        ratio = float(text)
    except ValueError:
        ratio = -1.0
    if not 0.0 <= ratio <= 1.0:
        raise ValueError("must be a number from 0 to 1")
    return ratio
