"""The CLI entry point: root command group, global options, and conversion of exceptions to error messages."""

from __future__ import annotations

import contextlib
import errno
import io
import os
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final, NoReturn, TypeGuard

import click

from swarmpy import __version__
from swarmpy.cli.commands import COMMANDS, DESCRIPTION, EPILOG
from swarmpy.cli.flags.unsupported import unsupported_flags
from swarmpy.cli.lazy import LazyCommandEntry, LazyGroup
from swarmpy.cli.session import DOCKER_PROGRAM_NAME, Session
from swarmpy.errors import SwarmError

OUTPUT_ERRNOS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.EBADF})
PATH_ERRNOS: Final = frozenset({errno.EACCES, errno.ENAMETOOLONG})
EXIT_INTERRUPTED: Final = 130
MAX_HELP_WIDTH: Final = 120

ALTERNATIVES: Final = {
    "import": (
        "use `swarmpy image import` for an OCI layout or a `docker save` archive, or `docker import` on this node's "
        "Docker socket for a tar archive of a root file system"
    ),
    "plugin": "running volume plugins are discovered automatically, and logging drivers are built in",
}
"""Alternatives to suggest for unsupported Docker commands."""

# Docker's top-level shortcuts, such as `rm` for `container rm`. They are listed in their group's help only.
ALIASES: Final = {
    name: LazyCommandEntry(f"swarmpy.cli.{target}", "")
    for name, target in {
        "builder": "image.builder:builder",
        "buildx": "plugins:buildx",
        "compose": "plugins:compose",
        "history": "image.inspect:history",
        "images": "image.ls:ls",
        "load": "image.archive:import_",
        "manifest": "image.manifest:manifest",
        "rmi": "image.manage:rm",
        "save": "image.archive:save",
        "search": "image.search:search",
        "tag": "image.manage:tag",
        "attach": "container.exec_attach:attach",
        "commit": "container.archive:commit",
        "cp": "container.copy:cp",
        "create": "container.run:create",
        "diff": "container.queries:diff",
        "export": "container.archive:export",
        "kill": "container.lifecycle:kill",
        "pause": "container.lifecycle:pause",
        "port": "container.queries:port",
        "rename": "container.lifecycle:rename",
        "restart": "container.lifecycle:restart",
        "rm": "container.lifecycle:rm",
        "start": "container.lifecycle:start",
        "stats": "container.stats:stats",
        "stop": "container.lifecycle:stop",
        "unpause": "container.lifecycle:unpause",
        "update": "container.lifecycle:update",
        "wait": "container.lifecycle:wait",
    }.items()
} | {name: LazyCommandEntry("", ALTERNATIVES.get(name, "")) for name in ("checkpoint", "import", "plugin", "trust")}

REMOTE_DAEMON_FLAGS: Final = "host/H= tls tlscacert= tlscert= tlskey= tlsverify"
"""Docker's flags for connecting to a remote daemon, which are unsupported."""


def _show_version(ctx: click.Context, _option: click.Parameter, requested: bool) -> None:
    if not requested or ctx.resilient_parsing:
        return
    session: Session = ctx.obj
    line = f"{session.program_name} version {session.version(__version__)}"
    session.echo(f"{line.capitalize()}, build {__version__}" if session.program_name == DOCKER_PROGRAM_NAME else line)
    ctx.exit()


@click.group(
    cls=LazyGroup,
    entries=COMMANDS,
    aliases=ALIASES,
    help=DESCRIPTION,
    epilog=EPILOG,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": MAX_HELP_WIDTH},
)
@click.option(
    "-c",
    "--context",
    metavar="NAME",
    help="Context to connect through (default: $SWARMPY_CONTEXT, else the one set by `swarmpy context use`).",
)
@click.option(
    "--state-dir",
    type=click.Path(path_type=Path, file_okay=False),
    metavar="DIR",
    help=(
        "State directory of the node to connect to (default: $SWARMPY_STATE_DIR, else /var/lib/swarmpy as root, "
        "else the user's data directory)."
    ),
)
@click.option(
    "--timeout",
    "timeout_s",
    type=click.FloatRange(min=0.1),
    metavar="SECONDS",
    help="Timeout for each request (default: 10).",
)
@click.option(
    "--stale", is_flag=True, help="Read this manager's local state, which may be outdated; works without a quorum."
)
@click.option("--config", "docker_config", default="", hidden=True)
@click.option("-D", "--debug", is_flag=True, hidden=True, expose_value=False)  # ignored: the CLI does not log
@click.option("-l", "--log-level", hidden=True, expose_value=False)
@unsupported_flags(REMOTE_DAEMON_FLAGS, "use `swarmpy context create NAME ssh://HOST` and --context")
@click.option(
    "-v",
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_show_version,
    help="Show the version and exit.",
)
@click.pass_context
def cli(
    ctx: click.Context,
    context: str | None,
    state_dir: Path | None,
    timeout_s: float | None,
    stale: bool,
    docker_config: str,
) -> None:
    session: Session = ctx.obj
    if state_dir is not None and context not in (None, "", "default"):
        raise click.UsageError("--state-dir selects a node on this machine, and cannot be combined with --context")
    if session.program_name == DOCKER_PROGRAM_NAME and state_dir is None and not context:
        _reject_remote_engine(session.environ)
    environ = {**session.environ, "DOCKER_CONFIG": docker_config} if docker_config else None
    ctx.obj = session.with_options(
        state_dir=state_dir, timeout_s=timeout_s, stale=stale, environ=environ, context=context
    )


def _reject_remote_engine(environ: Mapping[str, str]) -> None:
    """Raise a usage error if DOCKER_HOST or DOCKER_CONTEXT selects a remote Docker daemon.

    Otherwise, a `docker volume prune` that a script meant for that daemon would run on this machine.
    """
    host, context = environ.get("DOCKER_HOST", ""), environ.get("DOCKER_CONTEXT", "")
    if host and not host.startswith("unix://"):
        raise click.UsageError(f"this `docker` controls only the local node, not {host}: unset DOCKER_HOST")
    if not host and context not in ("", "default"):
        raise click.UsageError(f"this `docker` controls only the local node, not {context}: unset DOCKER_CONTEXT")


def main() -> NoReturn:
    """Run the command line of this process."""
    # A stream closed before startup (`>&-`) is None. Discard its output, as other programs do.
    sys.stdout = sys.stdout or Path(os.devnull).open("w")  # noqa: SIM115  # stays open until the process exits
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors == "strict":
        sys.stdout.reconfigure(errors="backslashreplace")  # escape characters the terminal cannot encode
    sys.stderr = sys.stderr or Path(os.devnull).open("w")  # noqa: SIM115  # stays open until the process exits
    status = run(sys.argv[1:], Session.from_process())
    with contextlib.suppress(OSError):  # write errors were already reported
        sys.stdout.flush()
        sys.stderr.flush()
    # Skip interpreter shutdown: tearing down gRPC, modules and large results takes 20 ms or more.
    os._exit(status)


def run(argv: Sequence[str], session: Session) -> int:
    """Run one command and return its exit status. Errors are printed as a short message on stderr."""
    try:
        with contextlib.closing(session):
            result = cli.main(args=list(argv), prog_name="swarmpy", standalone_mode=False, obj=session)
        session.out.flush()
    except BrokenPipeError:
        _discard_output(session)
        return session.ending.error_status
    except (KeyboardInterrupt, click.Abort) as error:
        session.warn("\n".join(reversed(session.ending.interruption_notes)) or str(error) or "Interrupted.")
        return EXIT_INTERRUPTED
    except click.exceptions.NoArgsIsHelpError as error:
        session.echo(error.ctx.get_help())
        return 0
    except click.UsageError as error:
        from swarmpy.cli.usage_errors import format_usage_error

        session.warn(f"Error: {format_usage_error(error)}")
        return error.exit_code
    except click.ClickException as error:
        session.warn(f"Error: {error.format_message()}")
        return error.exit_code
    except SwarmError as error:
        session.warn(f"Error: {error.message}")
        return session.ending.error_status
    except Exception as error:  # process boundary: report bugs without a traceback
        if _is_output_error(error):
            session.warn(
                f"Error: cannot write the output: {str(error.strerror).lower()}; the requested change may still have "
                "been applied"
            )
            return session.ending.error_status
        if _is_path_error(error):
            session.warn(f"Error: cannot use {error.filename}: {str(error.strerror).lower()}")
            return session.ending.error_status
        if _is_encoding_error(error):
            session.warn(f"Error: {error.object[:60]!r} is not valid UTF-8")
            return session.ending.error_status
        if session.environ.get("SWARMPY_DEBUG"):
            raise
        session.warn(
            f"Error: swarmpy failed ({type(error).__name__}: {error}); this is a bug: run it again with "
            "SWARMPY_DEBUG=1 for a traceback"
        )
        return session.ending.error_status
    return result if isinstance(result, int) else 0


def _is_output_error(error: Exception) -> TypeGuard[OSError]:
    """Return whether writing to a stream failed, such as on a full disk. Errors from open() have a filename."""
    return isinstance(error, OSError) and error.errno in OUTPUT_ERRNOS and error.filename is None


def _is_path_error(error: Exception) -> TypeGuard[OSError]:
    """Return whether the error is a permission or name-too-long error for a path."""
    return isinstance(error, OSError) and error.errno in PATH_ERRNOS and error.filename is not None


def _is_encoding_error(error: Exception) -> TypeGuard[UnicodeEncodeError]:
    """Return whether the error comes from input that is not valid UTF-8, which Python decodes to surrogates."""
    return isinstance(error, UnicodeEncodeError) and error.encoding == "utf-8"


def _discard_output(session: Session) -> None:
    """Redirect stdout to /dev/null so that the final flush does not raise another `BrokenPipeError`."""
    if session.out is sys.stdout:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
