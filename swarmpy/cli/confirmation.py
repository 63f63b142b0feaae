"""The confirmation prompt of commands that discard data or interrupt tasks, and the `--yes` flag that skips it."""

from __future__ import annotations

from typing import Final

import click

from swarmpy.cli.session import Session
from swarmpy.deploy.console import format_effects as format_effects
from swarmpy.errors import precondition

_HELP: Final = "Do not prompt for confirmation."

yes_option: Final = click.option("-y", "--yes", is_flag=True, help=_HELP)
force_option: Final = click.option("-y", "-f", "--yes", "--force", "force", is_flag=True, help=_HELP)
"""A variant of `yes_option` that also accepts `--force`, as Docker's `prune` commands do."""
ignored_yes_option: Final = click.option("-y", "--yes", is_flag=True, hidden=True, expose_value=False)
"""A hidden `--yes` that does nothing, for destructive commands without a prompt. Scripts can thus always pass it."""


def confirm(session: Session, warning: str, *, yes: bool = False) -> bool:
    """Print a warning, ask for confirmation on standard input, and return whether to continue.

    `yes` skips the prompt.
    """
    if yes:
        session.echo(warning)
        return True
    # A user who has redirected the output must still see the question.
    stream = session.err if session.is_interactive and not session.terminal else session.out
    stream.write(f"{warning}\nAre you sure you want to continue? [y/N] ")
    stream.flush()
    accepted = session.stdin().readline().strip().casefold() in ("y", "yes")
    if not accepted:
        stream.write("\n")
    return accepted


def confirm_replacement(session: Session, warning: str, advice: str, *, yes: bool) -> bool:
    """Like `confirm`, but a script without a terminal needs `--yes`. `advice` ends the error that says so."""
    if not yes and not session.is_interactive:
        session.echo(warning)
        raise precondition(f"this would replace existing data, so nothing was changed: pass --yes to confirm{advice}")
    return confirm(session, warning, yes=yes)


def confirm_on_terminal(session: Session, warning: str, *, yes: bool) -> bool:
    """Like `confirm`, but a script without a terminal is only warned, and its input is not read."""
    return confirm(session, warning, yes=yes or not session.is_interactive)
