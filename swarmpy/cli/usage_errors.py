"""Formatting of command-line usage errors."""

from __future__ import annotations

import difflib
from collections.abc import Iterable
from typing import Final

import click

_EQUIVALENTS: Final = {
    "deploy": "`swarmpy stack deploy STACK`",
    "up": "`swarmpy stack deploy STACK`",
    "down": "`swarmpy stack rm STACK`",
    "scale": "`swarmpy service scale SERVICE=N`",
    "service start": "`swarmpy service scale SERVICE=1`",
    "service stop": "`swarmpy service scale SERVICE=0`",
    "service create -v": "--mount",
    "service create --volume": "--mount",
    "service update -e": "--env-add",
    "service update -l": "--label-add",
    "service update -p": "--publish-add",
    "service update -v": "--mount-add",
    **{
        f"stack {command} {flag}": "-c FILE"
        for command in ("config", "deploy", "plan", "up")
        for flag in ("-f", "--file")
    },
}
"""What to use instead of the commands and flags that users know from Compose and `docker run`."""


def suggestion(ctx: click.Context | None, word: str, known: Iterable[str]) -> str:
    """Return the end of the message about an unknown command or flag: its equivalent, a similar word, or nothing."""
    path = ctx.command_path.split()[1:] if ctx else []
    if equivalent := _EQUIVALENTS.get(" ".join((*path, word))):
        return f": use {equivalent}"
    close = difflib.get_close_matches(word, known, n=1)
    return f", did you mean {close[0]}?" if close else ""


def format_usage_error(error: click.UsageError) -> str:
    """Return a usage error's message with a pointer to the relevant `--help`."""
    command = error.ctx.command_path if error.ctx else "swarmpy"
    return f"{_describe_error(error)} (see '{command} --help')"


def _describe_error(error: click.UsageError) -> str:
    match error:
        case click.NoSuchOption():
            hint = suggestion(error.ctx, error.option_name, error.possibilities or ())
            return f"no such option {error.option_name}{hint}"
        case click.MissingParameter() if error.param is not None:
            context = error.ctx or click.Context(click.Command("swarmpy"))
            return f"missing argument {error.param.make_metavar(context)}"
    message = error.format_message().rstrip(".")
    return message[:1].lower() + message[1:]
