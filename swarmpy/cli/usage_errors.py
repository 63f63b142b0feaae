"""Formatting of command-line usage errors."""

from __future__ import annotations

import click


def usage_sentence(error: click.UsageError) -> str:
    """Return a usage error's message with a pointer to the relevant `--help`."""
    command = error.ctx.command_path if error.ctx else "swarmpy"
    return f"{_fault(error)} (see '{command} --help')"


def _fault(error: click.UsageError) -> str:
    match error:
        case click.NoSuchOption():
            import difflib  # only needed for typos

            close = difflib.get_close_matches(error.option_name, error.possibilities or [], n=1)
            return f"no such option {error.option_name}" + (f", did you mean {close[0]}?" if close else "")
        case click.MissingParameter() if error.param is not None:
            context = error.ctx or click.Context(click.Command("swarmpy"))
            return f"missing argument {error.param.make_metavar(context)}"
    sentence = error.format_message().rstrip(".")
    return sentence[:1].lower() + sentence[1:]
