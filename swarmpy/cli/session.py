"""What a command is given: the node to talk to, the streams to write to, a clock, an environment."""

from __future__ import annotations

import copy
import os
import sys
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Self, TextIO, TypeVar

import click

from swarmpy.errors import invalid

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.clock import Clock

T = TypeVar("T")

DOCKER: Final = "docker"
"""A link of this name makes scripts for Docker go on; many search what `swarm join-token` says for it."""
PLUGINS: Final = tuple(
    Path(place, "docker/cli-plugins") for place in ("/usr/local/lib", "/usr/local/libexec", "/usr/lib", "/usr/libexec")
)


def _standard_input() -> TextIO:
    if sys.stdin is None:
        raise invalid("standard input is closed, so there is nothing to read from it: name a file")
    return sys.stdin


class Session:
    """One run of the command line."""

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
    ) -> None:
        """
        Args:
            terminal: whether `out` is a terminal, so that progress may be redrawn in place.
            timeout_s: deadline of each call, seconds.
            stale: whether reads take what this node's manager has, current or not.
            called: the name of the command line, as others are to type it: `docker` where it has that by a link.
            plugins: where the machine has plugins of Docker's command line.
            clock: None takes the machine's, once something waits.
            now: wall seconds, for "5 seconds ago".
        """
        self.out = out
        self.err = err
        self.environ = environ
        self.terminal = terminal
        self.state_dir = state_dir
        self.timeout_s = timeout_s
        self.stale = stale
        self.called = called
        self.plugins = plugins
        self.clock = clock
        self.now = now
        self.stdin = stdin
        self._said: set[str] = set()

    @classmethod
    def of_process(cls) -> Session:
        called = Path(sys.argv[0]).name
        return cls(
            out=sys.stdout,
            err=sys.stderr,
            environ=os.environ,
            terminal=sys.stdout.isatty(),
            called=called if called == DOCKER else "swarmpy",
            plugins=PLUGINS,
        )

    def asking(
        self,
        *,
        state_dir: Path | None = None,
        timeout_s: float | None = None,
        stale: bool = False,
        environ: Mapping[str, str] | None = None,
    ) -> Self:
        """Return this session with what is given in place of its own: another node to ask, or another way to do it."""
        other = copy.copy(self)
        other.state_dir = state_dir or self.state_dir
        other.timeout_s = timeout_s or self.timeout_s
        other.stale = stale or self.stale
        other.environ = environ or self.environ
        return other

    def version(self, own: str) -> str:
        """Return a version, or where this is called docker that of the engine it is taken for: scripts compare it."""
        if self.called != DOCKER:
            return own
        from swarmpy.docker.node_info import ENGINE_VERSION

        return ENGINE_VERSION

    def echo(self, text: str = "") -> None:
        """Write a line to standard output."""
        self.out.write(f"{text}\n")

    def warn(self, text: str) -> None:
        """Write a line to standard error."""
        self.err.write(f"{text}\n")

    def warn_once(self, text: str) -> None:
        """Write a line to standard error, unless this run of the command line has said it before."""
        if text not in self._said:
            self._said.add(text)
            self.warn(text)

    @contextmanager
    def explaining(self, text: str, after_s: float = 10.0) -> Iterator[None]:
        """Write a line to standard error if what is done inside takes longer than that: what it waits for."""
        import threading

        timer = threading.Timer(after_s, self.warn, (text,))
        timer.daemon = True
        timer.start()
        try:
            yield
        finally:
            timer.cancel()

    def run(self, work: Callable[[Client], Coroutine[Any, Any, T]]) -> T:
        """Return what `work` returns, given a client of the node.

        Raises:
            click.Abort: the user pressed Ctrl-C.
        """
        import asyncio

        from swarmpy.client import Client
        from swarmpy.old_asyncio import mend_timeouts

        mend_timeouts()
        # Not returned: asyncio writes the task with its result out when it gives SIGINT back, to throw the text away.
        results: list[T] = []

        async def with_client() -> None:
            async with Client.connect(
                state_dir=self.state_dir,
                timeout_s=self.timeout_s,
                environ=self.environ,
                clock=self.clock,
                stale=self.stale,
            ) as client:
                results.append(await work(client))

        try:
            asyncio.run(with_client())
        except KeyboardInterrupt as error:
            # Of click's own kind: it would write an empty line to standard error for the other.
            raise click.Abort("Interrupted.") from error
        return results[0]
