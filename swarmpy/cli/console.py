"""The CLI's implementation of the `Console` that `swarmpy.deploy` uses for output, prompts and signals."""

from __future__ import annotations

import contextlib
import signal
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import TextIO, TypeVar

from swarmpy.cli.confirmation import confirm
from swarmpy.cli.session import Session
from swarmpy.deploy.console import Console

T = TypeVar("T")


class SessionConsole(Console):
    """A `Console` that uses a CLI session's streams and clock, for commands that never prompt the user."""

    shows_stderr = True

    def __init__(self, session: Session) -> None:
        self._session, self.clock = session, session.clock

    def is_interactive(self) -> bool:
        return self._session.is_interactive

    def has_terminal(self) -> bool:
        return self._session.is_interactive or self._session.err.isatty()

    def now(self) -> float:
        return self._session.now()

    def stdin(self) -> TextIO:
        return self._session.stdin()

    def swarm_hosts(self) -> Sequence[str]:
        from swarmpy.client.contexts import RemoteContext

        context = self._session.remote_context()
        if isinstance(context, RemoteContext):
            # A name without a dot is taken to be an alias from the SSH configuration.
            return [host.name for host in context.hosts if "." in host.name]
        return [] if context is None else [address.host for address in context.hosts]

    async def run_blocking(self, function: Callable[[], T]) -> T:
        """Run the function in this thread, with Python's own handler of Ctrl-C.

        The event loop's handler only cancels the task, which would not end a prompt or a read from standard input.
        """
        handler = signal.getsignal(signal.SIGINT)
        if not callable(handler) or threading.current_thread() is not threading.main_thread():
            return function()
        signal.signal(signal.SIGINT, signal.default_int_handler)
        try:
            return function()
        except KeyboardInterrupt:
            self._session.warn("")  # end the line of the prompt
            raise
        finally:
            signal.signal(signal.SIGINT, handler)

    @contextlib.contextmanager
    def cancel_on_sigterm(self) -> Iterator[None]:
        """Make SIGTERM cancel the block before it ends the process.

        CI systems cancel jobs with SIGTERM. The command must then stop the image builder and remove its temporary
        files, which include build secrets, or end its deploy. It prints the same notes as after Ctrl-C.
        """
        import asyncio

        loop, task, received = asyncio.get_running_loop(), asyncio.current_task(), asyncio.Event()
        if task is None or threading.current_thread() is not threading.main_thread():
            yield
            return

        def cancel() -> None:
            received.set()
            task.cancel()

        loop.add_signal_handler(signal.SIGTERM, cancel)
        try:
            yield
        finally:
            loop.remove_signal_handler(signal.SIGTERM)
            if received.is_set():
                for note in reversed(self._session.ending.interruption_notes):
                    self._session.warn(note)
                signal.raise_signal(signal.SIGTERM)

    def if_interrupted(self, note: str) -> contextlib.AbstractContextManager[None]:
        return self._session.if_interrupted(note)

    def add_interruption_note(self, note: str) -> None:
        self._session.ending.interruption_notes.append(note)

    def remove_interruption_note(self, note: str) -> None:
        self._session.ending.interruption_notes.remove(note)


class PromptingConsole(SessionConsole):
    """A console that can ask for confirmation, as before it runs the commands that produce a stack's secrets."""

    def confirm(self, question: str) -> bool:
        return confirm(self._session, question)
