"""`swarmpy dashboard`."""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

import click

from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.session import Session
from swarmpy.dashboard.shared import commands as shared

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.contexts import RemoteContext
    from swarmpy.client.user_context import UserPortContext

_STDIN = 0


@click.group(cls=CommandGroup, invoke_without_command=True)
@click.option(
    "-p",
    "--port",
    type=click.IntRange(0, 65535),
    metavar="PORT",
    help="Port on 127.0.0.1; 0 picks a free one (default: 8377 if it is free).",
)
@click.pass_obj
def dashboard(session: Session, port: int | None) -> None:
    """Serve the web dashboard on this machine and print a one-time login link.

    It runs until you press Ctrl-C. Press Enter for a new link.
    """
    if click.get_current_context().invoked_subcommand is not None:
        return
    import asyncio
    import signal

    from swarmpy.dashboard.auth import LINK_LIFETIME_S
    from swarmpy.dashboard.server import serve
    from swarmpy.util.clock import SystemClock

    context = session.remote_context()

    async def work(client: Client) -> None:
        name = cluster_name(context) if context else (await client.node.info()).description.hostname
        clock, program = session.clock or SystemClock(), _program(session)
        async with serve(client, clock, port=port, name=name, program=program, environ=session.environ) as new_link:
            stopped = asyncio.Event()
            for number in (signal.SIGINT, signal.SIGTERM):
                asyncio.get_running_loop().add_signal_handler(number, stopped.set)

            def print_link() -> None:
                session.echo(new_link())
                session.out.flush()

            session.warn(f"The dashboard is running. This link works once, within {LINK_LIFETIME_S / 60:g} minutes:")
            print_link()
            with _on_enter(session, print_link):
                await stopped.wait()

    session.run(work)


dashboard.add_command(shared.publish)
dashboard.add_command(shared.serve)


def cluster_name(context: RemoteContext | UserPortContext) -> str:
    """Return a context's name or, for the nameless context of SWARMPY_HOST, its first host."""
    from swarmpy.client.contexts import HOST_CONTEXT
    from swarmpy.client.user_context import UserPortContext

    if isinstance(context, UserPortContext) and context.name == HOST_CONTEXT:
        return context.hosts[0].host
    return context.name


def _program(session: Session) -> str:
    """Return the prefix for the commands that the dashboard offers for copying, such as `swarmpy --context prod`.

    The prefix selects this cluster explicitly, so that the commands still work after the user switches contexts.
    """
    from swarmpy.client.contexts import HOST_CONTEXT
    from swarmpy.client.user_context import HOST_VARIABLE

    if context := session.remote_context():
        if context.name == HOST_CONTEXT:
            return f"{HOST_VARIABLE}={shlex.quote(session.environ[HOST_VARIABLE])} swarmpy"
        return shlex.join(("swarmpy", "--context", context.name))
    if session.state_dir is not None:
        return shlex.join(("swarmpy", "--state-dir", str(session.state_dir.absolute())))
    return shlex.join(("swarmpy", "--context", session.context)) if session.context else "swarmpy"


@contextmanager
def _on_enter(session: Session, callback: Callable[[], None]) -> Iterator[None]:
    """Call `callback` for each line typed, if the command runs in the foreground of a terminal."""
    import asyncio

    loop = asyncio.get_running_loop()

    def read_line() -> None:
        # A background process that reads from the terminal would be suspended (SIGTTIN).
        if _is_foreground() and os.read(_STDIN, 4096):
            callback()
        else:
            loop.remove_reader(_STDIN)

    if _is_foreground():
        session.warn("Press Enter for a new link, or Ctrl-C to stop.")
        loop.add_reader(_STDIN, read_line)
    try:
        yield
    finally:
        loop.remove_reader(_STDIN)


def _is_foreground() -> bool:
    try:
        return os.tcgetpgrp(_STDIN) == os.getpgrp()
    except OSError:  # standard input is not the controlling terminal
        return False
