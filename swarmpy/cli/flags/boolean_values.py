"""Support for Docker flag syntax that click cannot parse: `--detach=false` and `-e=A=1`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypeAlias

import click

from swarmpy.errors import SwarmError
from swarmpy.parsing.choices import parse_bool

_ArgumentGroup: TypeAlias = tuple[click.Parameter | None, tuple[str, ...]]
"""A group of command-line words: an option with its value, or a positional argument."""


def normalize_arguments(command: click.Command, args: Sequence[str]) -> tuple[list[str], dict[str, bool]]:
    """Rewrite Docker-style arguments so that click can parse them.

    Return the new arguments, and a dict that maps the parameter name of each `--flag=false` to False.

    `--init=true` becomes `--init`. `--init=false` is dropped along with any earlier `--init`, so the last one wins.
    `-e=A=1` becomes `-e A=1`.

    Raises:
        click.UsageError: a boolean flag's value is neither true nor false.
    """
    options = {name: option for option in command.params for name in (*option.opts, *option.secondary_opts)}
    if not any(_is_option(word) and "=" in word for word in args):
        return list(args), {}
    interspersed = command.context_settings.get("allow_interspersed_args", command.allow_interspersed_args)
    groups: list[_ArgumentGroup] = []
    disabled: dict[str, bool] = {}
    rest = list(args)
    while rest:
        word = rest.pop(0)
        name, equals, value = word.partition("=")
        option = options.get(name)
        if word == "--" or (not _is_option(word) and not interspersed):
            groups.append((None, (word, *rest)))
            break
        if equals and option is not None and _is_boolean_flag(option):
            groups = [group for group in groups if group[0] is not option]
            if _parse_boolean(name, value):
                groups.append((option, (name,)))
            else:
                disabled[option.name or ""] = False
        elif option is not None and equals and not word.startswith("--"):
            groups.append((option, (name, value)))
        elif option is None and _is_option(word) and not word.startswith("--"):
            first, others = word[:2], word[2:]  # split `-it` into flags until one takes a value
            if others and _is_boolean_flag(options.get(first)):
                groups.append((options[first], (first,)))
                rest.insert(0, f"-{others}")
            else:
                groups.append((None, (word,)))
        elif option is not None and not equals and not _is_boolean_flag(option):
            groups.append((option, (word, *rest[:1])))
            del rest[:1]
        else:
            groups.append((option, (word,)))
    return [word for _, words in groups for word in words], disabled


def _is_option(word: str) -> bool:
    return word.startswith("-") and word != "-"


def _is_boolean_flag(option: click.Parameter | None) -> bool:
    return isinstance(option, click.Option) and option.is_flag


def _parse_boolean(name: str, value: str) -> bool:
    try:
        return parse_bool(value)
    except SwarmError:
        raise click.UsageError(
            f'invalid argument "{value}" for "{name}": use true or false', click.get_current_context(silent=True)
        ) from None
