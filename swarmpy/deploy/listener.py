"""The listener to which a deploy reports its changes, warnings and progress."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import Protocol

from swarmpy.deploy.console import Console


class MessageListener(Protocol):
    """The part of `DeployListener` that most steps need. The CLI's `Session` also implements it."""

    def echo(self, text: str) -> None: ...
    def warn(self, text: str) -> None: ...
    def warn_once(self, text: str) -> None: ...


class DeployListener:
    """Receives the reports of one deploy, and discards them. Override `echo` and `warn` to get every message.

    The methods are called on the event loop, and must not block. Their texts may change between releases.

    Attributes:
        is_quiet: the deploy may leave out its progress messages.
        is_live: the listener shows the rows of `set_row`, and keeps them up to date.
        activity: what the deploy is doing while no row is in progress.
        console: for the CLI only, which has a terminal and handles signals.
    """

    is_quiet: bool = False
    is_live: bool = False
    activity: str = ""
    console: Console = Console()

    def echo(self, text: str) -> None:
        """Report a change or a result, such as `Creating network shop_default`."""

    def warn(self, text: str) -> None:
        """Report a warning or a note."""

    def warn_once(self, text: str) -> None:
        """Call `warn`, unless this text has been reported already."""
        if text not in self._warned:
            self._warned.add(text)
            self.warn(text)

    def event(self, text: str) -> None:
        """Report a step that a progress row (see `set_row`) also shows. By default, this calls `echo`."""
        self.echo(text)

    def note(self, text: str) -> None:
        """Report progress that is not shown in a progress row (see `set_row`). By default, this calls `echo`."""
        self.echo(text)

    def table(self, rows: Sequence[Sequence[str]]) -> None:
        """Report a table whose first row has the headings. By default, this calls `warn`."""
        self.warn("\n".join("\t".join(row) for row in rows))

    def build_output(self, text: str) -> None:
        """Report a piece of an image builder's output, which may end in the middle of a line."""

    def start(self) -> None:
        """Start showing progress. This is called after reading the Compose files and running secret commands."""

    def set_row(self, key: str, label: str, text: str, *, is_done: bool = False) -> None:
        """Add or change the row that shows the progress of a service or an image."""

    def remove_row(self, key: str) -> None:
        """Remove a row, if it exists."""

    def close(self) -> None:
        """Stop showing progress. Messages may still follow."""

    @cached_property
    def _warned(self) -> set[str]:
        return set()
