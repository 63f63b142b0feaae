"""The `--exit-code` flag, which makes the exit status distinguish "found something" from "could not check"."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import click

from swarmpy.cli.flags.flag import Command

EXIT_UNKNOWN: Final = 3
"""The status that monitoring plugins use for "unknown". 2 is taken by usage errors."""


def exit_code_option(finding: str) -> Callable[[Command], Command]:
    """Return a decorator that adds `--exit-code`, with which errors exit with status 3.

    The command itself must return 1 when it detects the condition that `finding` describes.
    """

    def set_error_status(context: click.Context, _option: click.Parameter, is_set: bool) -> bool:
        if is_set:
            context.obj.ending.error_status = EXIT_UNKNOWN
        return is_set

    help_text = f"Exit with 1 if {finding}, and with {EXIT_UNKNOWN} if that could not be checked."
    return click.option("--exit-code", is_flag=True, callback=set_error_status, help=help_text)
