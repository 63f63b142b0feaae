"""Rejection of unsupported Docker flags. Every command loads this module, for the global flags."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, TypeVar

import click

from swarmpy.errors import not_supported

Command = TypeVar("Command", bound=Callable[..., Any])


def refuse(flags: str, instead: str = "") -> Callable[[Command], Command]:
    """Return a decorator that rejects Docker flags as unsupported, which is clearer than "no such option".

    Args:
        flags: space-separated names. `name=` takes a value, `name/n` has a short form, `name!` is rejected only when
            set to false, and `name=word` accepts only the default value `word`.
        instead: the alternative to suggest in the error message.
    """

    def decorate(command: Command) -> Command:
        for word in flags.split():
            names, equals, usual = word.rstrip("!").partition("=")
            name, _, short = names.partition("/")
            refuse_on = functools.partial(_refuse, usual=usual, instead=instead)
            command = click.option(
                f"--{name}",
                *([f"-{short}"] if short else []),
                is_flag=not equals,
                default=None,
                hidden=True,
                expose_value=False,
                callback=_refuse_off if word.endswith("!") else refuse_on,
            )(command)
        return command

    return decorate


def _refuse(_context: click.Context, option: click.Parameter, value: Any, *, usual: str, instead: str) -> None:
    if value not in (None, False, usual or None):
        raise not_supported(option.opts[0], instead)


def _refuse_off(_context: click.Context, option: click.Parameter, value: Any) -> None:
    if value is False:
        raise not_supported(f"{option.opts[0]}=false")
