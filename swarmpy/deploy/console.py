"""A deploy's access to the process that runs it: the terminal, signals and clocks."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, TextIO, TypeVar

from swarmpy.errors import invalid

if TYPE_CHECKING:
    from swarmpy.util.clock import Clock

T = TypeVar("T")


class Console:
    """The console of a Python program: it asks no questions, and leaves signals alone. The CLI overrides it.

    Attributes:
        clock: the clock for waits; None means the system clock.
        shows_stderr: a secret's command may write to this process's standard error.
    """

    clock: Clock | None = None
    shows_stderr: bool = False

    def is_interactive(self) -> bool:
        """Return whether a user can answer questions on standard input."""
        return False

    def has_terminal(self) -> bool:
        """Return whether a child process can prompt the user, as for a password."""
        return False

    def now(self) -> float:
        return time.time()

    def stdin(self) -> TextIO:
        raise invalid("only the CLI reads a Compose file from standard input: name a file")

    def confirm(self, question: str) -> bool:
        return False

    def swarm_hosts(self) -> Sequence[str]:
        """Return the names under which the user reaches the swarm. URLs prefer them to the nodes' addresses."""
        return ()

    async def run_blocking(self, function: Callable[[], T]) -> T:
        """Run a function that waits for files, for a child process or for the user."""
        import asyncio

        return await asyncio.to_thread(function)

    def cancel_on_sigterm(self) -> AbstractContextManager[None]:
        """Return the context for a block that must clean up before SIGTERM ends the process."""
        return nullcontext()

    def if_interrupted(self, note: str) -> AbstractContextManager[None]:
        """Return a context manager that shows `note` to the user if Ctrl-C interrupts the block."""
        return nullcontext()

    def add_interruption_note(self, note: str) -> None:
        """Like `if_interrupted`, but until `remove_interruption_note`."""

    def remove_interruption_note(self, note: str) -> None:
        """Undo `add_interruption_note`."""


def format_effects(heading: str, effects: Iterable[str]) -> str:
    """Return a heading and a bulleted list, as shown before a confirmation."""
    return "\n".join((heading, *(f"  - {effect}" for effect in effects)))
