"""The context of a CLI command: target node, standard streams, clock and environment."""

from __future__ import annotations

import copy
import os
import sys
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Self, TextIO, TypeVar

import click

from swarmpy.errors import Code, SwarmError, invalid, not_supported

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.contexts import RemoteContext
    from swarmpy.client.remote import ContextConnection
    from swarmpy.client.user_context import UserPortContext
    from swarmpy.util.clock import Clock

T = TypeVar("T")

_UPDATE_ATTEMPTS: Final = 8
DOCKER_PROGRAM_NAME: Final = "docker"
"""When invoked through a symlink with this name, the CLI calls itself `docker`, as scripts that parse it expect."""
PLUGIN_DIRS: Final = tuple(
    Path(prefix, "docker/cli-plugins")
    for prefix in ("/usr/local/lib", "/usr/local/libexec", "/usr/lib", "/usr/libexec")
)


def _standard_input() -> TextIO:
    if sys.stdin is None:
        raise invalid("standard input is closed: specify a file")
    return sys.stdin


class CommandEnding:
    """What a command prints if it is interrupted, and its exit status if it fails with an error."""

    def __init__(self) -> None:
        self.interruption_notes: list[str] = []
        self.error_status = 1


class Session:
    """The context of one CLI invocation: output streams, global options and access to the node."""

    def __init__(
        self,
        *,
        out: TextIO,
        err: TextIO,
        environ: Mapping[str, str],
        terminal: bool = False,
        state_dir: Path | None = None,
        timeout_s: float = 10.0,
        stale: bool = False,
        called: str = "swarmpy",
        plugins: Sequence[Path] = (),
        clock: Clock | None = None,
        now: Callable[[], float] = time.time,
        stdin: Callable[[], TextIO] = _standard_input,
        context: str | None = None,
    ) -> None:
        """Create a session.

        Args:
            terminal: whether `out` is a terminal, so that progress can be redrawn in place.
            timeout_s: the deadline of each RPC.
            stale: allow possibly outdated reads from the local manager.
            called: the program name to show in output; `docker` if invoked through a symlink of that name.
            plugins: the system directories that hold Docker CLI plugins.
            clock: the clock for waits; None means the system clock.
            now: returns the Unix time, for texts such as "5 seconds ago".
            context: the value of `--context`.
        """
        self.out = out
        self.err = err
        self.environ = environ
        self.terminal = terminal
        self.state_dir = state_dir
        self.timeout_s = timeout_s
        self.stale = stale
        self.program_name = called
        self.plugins = plugins
        self.clock = clock
        self.now = now
        self.stdin = stdin
        self.context = context
        self.prompts = True
        self.ending = CommandEnding()  # shared with copies
        self._warned: set[str] = set()
        self._connections: dict[str, ContextConnection] = {}  # shared with copies

    @classmethod
    def from_process(cls) -> Session:
        program_name = Path(sys.argv[0]).name
        return cls(
            out=sys.stdout,
            err=sys.stderr,
            environ=os.environ,
            terminal=sys.stdout.isatty(),
            called=program_name if program_name == DOCKER_PROGRAM_NAME else "swarmpy",
            plugins=PLUGIN_DIRS,
        )

    def with_options(
        self,
        *,
        state_dir: Path | None = None,
        timeout_s: float | None = None,
        stale: bool = False,
        environ: Mapping[str, str] | None = None,
        context: str | None = None,
        prompts: bool = True,
    ) -> Self:
        """Return a copy of this session with the given connection settings overridden.

        Args:
            prompts: if False, ssh never prompts on the terminal, and a failover to another host prints no warning.
        """
        other = copy.copy(self)
        other.state_dir = state_dir or self.state_dir
        other.timeout_s = timeout_s or self.timeout_s
        other.stale = stale or self.stale
        other.environ = environ or self.environ
        other.context = context or self.context
        other.prompts = prompts and self.prompts
        return other

    def with_streams(self, out: TextIO, err: TextIO) -> Self:
        """Return a copy of this session that writes whole lines to other streams, and redraws nothing."""
        other = copy.copy(self)
        other.out, other.err, other.terminal = out, err, False
        return other

    @property
    def is_interactive(self) -> bool:
        """Whether standard input is a terminal, at which a user can answer a question."""
        try:
            return self.stdin().isatty()
        except SwarmError:  # it is closed
            return False

    @property
    def command_prefix(self) -> str:
        """The prefix for commands that the output suggests, so that they use the same context as this command."""
        return f"{self.program_name} --context {self.context}" if self.context else self.program_name

    def remote_context(self) -> RemoteContext | UserPortContext | None:
        """Return the selected context, or None if commands go to the node on this machine."""
        from swarmpy.client.contexts import ContextStore

        return ContextStore(self.environ).select(self.context, self.state_dir)

    def require_local(self, what: str, alternative: str) -> None:
        """Reject a command that works only on the node's own machine if a remote context is selected."""
        if (remote := self.remote_context()) is not None:
            raise not_supported(f'{what} through the context "{remote.name}"', alternative)

    def require_one_host(self, what: str, alternative: str = "run it on that node") -> None:
        """Raise an error if the SSH context has several hosts.

        Commands that change a single node call this, because such a context could connect them to any of its hosts.
        """
        from swarmpy.client.contexts import RemoteContext

        if isinstance(remote := self.remote_context(), RemoteContext) and len(remote.hosts) > 1:
            raise invalid(
                f'{what} changes one node, but the context "{remote.name}" has {len(remote.hosts)} hosts: '
                f"{alternative}, or use a context with only that host"
            )

    def version(self, own: str) -> str:
        """Return the version to display: `own`, or the emulated Docker Engine version if invoked as `docker`.

        Scripts that call `docker` compare its version with the one they need.
        """
        if self.program_name != DOCKER_PROGRAM_NAME:
            return own
        from swarmpy.docker_json.node_info import ENGINE_VERSION

        return ENGINE_VERSION

    def echo(self, text: str = "") -> None:
        """Write a line to standard output, and flush it so that progress also reaches a pipe."""
        self.out.write(f"{text}\n")
        # A closed pipe or a full disk must not leave a change half done. The line stays buffered, so the error is
        # raised again, and reported, by the flush at the end of the command.
        with suppress(OSError):
            self.out.flush()

    def warn(self, text: str) -> None:
        """Write a line to standard error."""
        self.err.write(f"{text}\n")

    def warn_once(self, text: str) -> None:
        """Write a line to standard error, unless this session already did."""
        if text not in self._warned:
            self._warned.add(text)
            self.warn(text)

    @contextmanager
    def if_interrupted(self, note: str) -> Iterator[None]:
        """Print `note` at the command's end if Ctrl-C interrupts the block.

        The note says what continues on the managers.
        """
        self.ending.interruption_notes.append(note)
        try:
            yield
        except SwarmError:
            # The caller may handle this error and continue, so drop the note. After Ctrl-C, the note stays.
            self.ending.interruption_notes.remove(note)
            raise
        self.ending.interruption_notes.remove(note)

    @contextmanager
    def warn_if_slow(self, text: str, after_s: float = 10.0) -> Iterator[None]:
        """Print `text` to stderr if the block takes longer than `after_s`, to explain the delay."""
        import threading

        timer = threading.Timer(after_s, self.warn, (text,))
        timer.daemon = True
        timer.start()
        try:
            yield
        finally:
            timer.cancel()

    def connect(self) -> Client:
        """Return a new client for the selected node or context. Call this inside a running event loop.

        For an SSH context, the client opens its own SSH connection instead of sharing the session's.
        """
        from swarmpy.client import Client

        return Client.connect(
            state_dir=self.state_dir,
            timeout_s=self.timeout_s,
            environ=self.environ,
            clock=self.clock,
            stale=self.stale,
            context=self.context,
        )

    def _connect_shared(self) -> Client:
        """Like `connect`, but all steps of a command share one SSH login, and so act on the same node."""
        from swarmpy.client.contexts import RemoteContext

        context = self.remote_context()
        return self.connect_to(context) if isinstance(context, RemoteContext) else self.connect()

    def connect_to(self, context: RemoteContext) -> Client:
        """Return a client for an SSH context, reusing this session's SSH connection for that context name."""
        from swarmpy.client import Client
        from swarmpy.client.remote import ContextConnection, RemoteSockets

        if context.name not in self._connections:
            self._connections[context.name] = ContextConnection(
                context, self.environ, prompts=self.prompts, warn=self._warn_of_failover if self.prompts else None
            )
        remote = RemoteSockets(self._connections[context.name], close_connection=False)
        return Client(remote.sockets, timeout_s=self.timeout_s, clock=self.clock, stale=self.stale, remote=remote)

    def close(self) -> None:
        """End the session's SSH logins."""
        while self._connections:
            self._connections.popitem()[1].close()

    def _warn_of_failover(self, message: str) -> None:
        self.warn_once(f"Warning: {message}")

    def run_update(self, work: Callable[[Client], Coroutine[Any, Any, T]]) -> T:
        """Run `work`, which reads an object and writes a change to it. Repeat it after a concurrent modification."""
        from swarmpy.util.clock import SystemClock
        from swarmpy.util.retry import retry

        def is_conflict(error: SwarmError) -> bool:
            return error.code is Code.OUT_OF_SEQUENCE

        clock = self.clock or SystemClock()
        return self.run(lambda client: retry(lambda: work(client), clock, when=is_conflict, attempts=_UPDATE_ATTEMPTS))

    def run(
        self, work: Callable[[Client], Coroutine[Any, Any, T]], *, connect: Callable[[], Client] | None = None
    ) -> T:
        """Connect to the node, run the coroutine function `work` with the client, and return its result.

        Args:
            connect: a function that returns the client to use instead of the session's default client.

        Raises:
            click.Abort: the user pressed Ctrl-C.
        """
        import asyncio

        from swarmpy.rpc.late_completions import ignore_late_completions
        from swarmpy.util.aio.workarounds import backport_timeout_fix

        backport_timeout_fix()
        # Pass the result out through a list instead of returning it from the asyncio task. When asyncio.run restores
        # the SIGINT handler, it calls repr() on the task, which is slow for a large result.
        results: list[T] = []

        async def with_client() -> None:
            ignore_late_completions()
            async with (connect or self._connect_shared)() as client:
                results.append(await work(client))

        try:
            asyncio.run(with_client())
        except KeyboardInterrupt as error:
            # click would print a blank line to stderr for a KeyboardInterrupt.
            raise click.Abort("Interrupted.") from error
        return results[0]
