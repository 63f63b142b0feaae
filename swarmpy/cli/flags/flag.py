"""Declarative flag definitions, and the decorator that adds them to a click command."""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from typing import Any, TypeVar

import click

from swarmpy.errors import InvalidSpecError

Command = TypeVar("Command", bound=Callable[..., Any])


@dataclass(frozen=True, slots=True)
class Flag:
    """A command-line flag. An empty `metavar` makes it boolean, and `many` allows repetition."""

    name: str
    metavar: str
    help: str
    short: str = ""
    alias: str = ""
    many: bool = False

    @property
    def key(self) -> str:
        """The keyword argument name that click uses for the value."""
        return self.name.replace("-", "_")


def add_flags(flags: Iterable[Flag]) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return a decorator that adds these flags to a command, sorted by name.

    The decorator also makes the command's validation errors name flags instead of spec fields.
    """
    flags = sorted(flags, key=lambda f: f.name, reverse=True)

    def decorate(command: Callable[..., Any]) -> Callable[..., Any]:
        command = _with_flag_names_in_errors(command, [flag.name for flag in flags])
        for flag in flags:
            names = [f"--{flag.name}", flag.key, *([f"-{flag.short}"] if flag.short else [])]
            names += [f"--{flag.alias}"] if flag.alias else []
            command = click.option(
                *names,
                is_flag=not flag.metavar,
                multiple=flag.many,
                metavar=flag.metavar or None,
                help=f"{flag.help}.",
                default=None,
            )(command)
        return command

    return decorate


def _with_flag_names_in_errors(command: Callable[..., Any], flags: Collection[str]) -> Callable[..., Any]:
    """Wrap a command so that validation errors name command-line flags instead of spec fields."""

    @functools.wraps(command)
    def wrapper(*arguments: Any, **values: Any) -> Any:
        try:
            return command(*arguments, **values)
        except InvalidSpecError as error:
            from swarmpy.cli.flags.field_mapping import replace_fields_with_flags  # only needed on errors

            raise replace_fields_with_flags(error, flags) from error

    return wrapper
