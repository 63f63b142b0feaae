"""`swarmpy container start`, `stop`, `rm` and the other commands that change containers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.batch import apply_to_each, collect_each, print_reclaimed_space
from swarmpy.cli.confirmation import confirm, force_option
from swarmpy.cli.container import limits
from swarmpy.cli.container.limits import with_limits
from swarmpy.cli.flags.flag import Flag, add_flags
from swarmpy.cli.flags.node import on_node
from swarmpy.cli.flags.prune_filters import parse_prune_filters, prune_filter_option
from swarmpy.cli.flags.unsupported import unsupported_flags
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.session import Session
from swarmpy.model.spec.labels import PruneFilter
from swarmpy.parsing.bindings import parse_restart
from swarmpy.parsing.detach_keys import DEFAULT_DETACH_KEYS, parse_detach_keys

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.sessions import Ended
    from swarmpy.model.spec.container import Container

UPDATE_FLAGS: Final = (
    Flag("restart", "RULE", "Restart policy: no, on-failure[:NUMBER], always or unless-stopped"),
    *limits.UPDATE_FLAGS,
)
PRUNE_WARNING: Final = "WARNING! This will remove all stopped containers."
_containers_argument = click.argument("refs", metavar="CONTAINER...", nargs=-1, required=True)
_timeout_option = click.option(
    "-t",
    "--time",
    "--timeout",
    "seconds",
    type=int,
    help="Seconds to wait before killing the container, -1 to wait forever (default: the container's stop timeout).",
)
_signal_option = click.option("-s", "--signal", "signal", default="", metavar="SIGNAL", help="Signal to send.")


@click.command()
@click.option("-a", "--attach", "attached", is_flag=True, help="Attach to stdout and stderr, and forward signals.")
@click.option("-i", "--interactive", is_flag=True, help="Attach to the container's standard input.")
@click.option(
    "--detach-keys",
    default="",
    metavar="KEYS",
    help=f"Key sequence for detaching from the container (default: {DEFAULT_DETACH_KEYS}).",
)
@unsupported_flags("checkpoint= checkpoint-dir=")
@_containers_argument
@click.pass_obj
def start(session: Session, refs: Sequence[str], attached: bool, interactive: bool, detach_keys: str) -> int:
    """Start stopped containers."""
    if not (attached or interactive):
        return apply_to_each(session, refs, lambda client, ref: client.containers.start(ref))
    if len(refs) > 1:
        raise usage_error("cannot start and attach to multiple containers at once")
    from swarmpy.cli.container.terminal import relay_streams, window_size

    keys = parse_detach_keys(detach_keys or DEFAULT_DETACH_KEYS)

    async def work(client: Client) -> Ended:
        container = await client.containers.get(refs[0])
        size = window_size() if container.config.task.container.tty else None
        stdin = interactive and container.config.open_stdin
        async with await client.containers.attach(container.id, start=True, stdin=stdin, size=size) as attachment:
            return await relay_streams(session, attachment, stdin=stdin, sig_proxy=True, keys=keys)

    return report_exit(session, session.run(work))


def report_exit(session: Session, ended: Ended) -> int:
    """Print the error that ended an attach or exec session, if any, and return the CLI's exit status."""
    if ended.error:
        session.warn(f"Error: {ended.error}")
        return 1 if ended.exit_code is None else ended.exit_code
    return ended.exit_code or 0


@click.command()
@_timeout_option
@_signal_option
@_containers_argument
@click.pass_obj
def stop(session: Session, refs: Sequence[str], seconds: int | None, signal: str) -> int:
    """Stop containers: send the stop signal, then SIGKILL after a timeout."""
    timeout_s = None if seconds is None else float(seconds)
    return apply_to_each(
        session, refs, lambda client, ref: client.containers.stop(ref, timeout_s=timeout_s, signal=signal)
    )


@click.command()
@_timeout_option
@_signal_option
@_containers_argument
@click.pass_obj
def restart(session: Session, refs: Sequence[str], seconds: int | None, signal: str) -> int:
    """Restart containers."""
    timeout_s = None if seconds is None else float(seconds)
    return apply_to_each(
        session, refs, lambda client, ref: client.containers.restart(ref, timeout_s=timeout_s, signal=signal)
    )


@click.command()
@_signal_option
@_containers_argument
@click.pass_obj
def kill(session: Session, refs: Sequence[str], signal: str) -> int:
    """Send a signal to the main process of containers (default: SIGKILL)."""
    return apply_to_each(session, refs, lambda client, ref: client.containers.kill(ref, signal))


@click.command()
@_containers_argument
@click.pass_obj
def pause(session: Session, refs: Sequence[str]) -> int:
    """Pause all processes in containers."""
    return apply_to_each(session, refs, lambda client, ref: client.containers.pause(ref))


@click.command()
@_containers_argument
@click.pass_obj
def unpause(session: Session, refs: Sequence[str]) -> int:
    """Unpause all processes in containers."""
    return apply_to_each(session, refs, lambda client, ref: client.containers.unpause(ref))


@click.command()
@click.argument("ref", metavar="CONTAINER")
@click.argument("name", metavar="NAME")
@click.pass_obj
def rename(session: Session, ref: str, name: str) -> None:
    """Rename a container."""
    session.run(lambda client: client.containers.rename(ref, name))


@click.command()
@add_flags(UPDATE_FLAGS)
@unsupported_flags("cpu-rt-period= cpu-rt-runtime=")
@_containers_argument
@click.pass_obj
def update(session: Session, /, refs: Sequence[str], **values: Any) -> int:
    """Update the restart policy or resource limits of containers; changes apply immediately."""
    from swarmpy.cli.container.limit_warnings import warn_of_ignored_limits

    flags = FlagValues(values, UPDATE_FLAGS)
    if not flags.any(*(flag.name for flag in UPDATE_FLAGS)):
        raise usage_error("nothing to update: specify at least one flag, such as --restart always or --memory 64m")
    policy = flags.parse("restart", parse_restart)

    async def update_container(client: Client, ref: str) -> Container:
        config = (await client.containers.get(ref)).config
        changed = with_limits(config, flags, whole=True)
        if changed != config:
            await warn_of_ignored_limits(session, client, changed)
        return await client.containers.update(ref, policy, config=changed if changed != config else None)

    return apply_to_each(session, refs, update_container)


@click.command()
@click.option("-f", "--force", is_flag=True, help="Kill running containers, and ignore missing ones.")
@click.option("-v", "--volumes", is_flag=True, help="Also remove the containers' anonymous volumes.")
@unsupported_flags("link/l")
@_containers_argument
@click.pass_obj
def rm(session: Session, refs: Sequence[str], force: bool, volumes: bool) -> int:
    """Remove containers, including any data written outside their volumes."""
    return apply_to_each(
        session,
        refs,
        lambda client, ref: client.containers.remove(ref, force=force, volumes=volumes),
        absent_is_fine=force,
    )


@click.command()
@_containers_argument
@click.pass_obj
def wait(session: Session, refs: Sequence[str]) -> int:
    """Wait until containers stop, then print their exit codes."""

    async def wait_for_exit(client: Client, ref: str) -> None:
        session.echo(str(await client.containers.wait(ref)))

    return collect_each(session, refs, wait_for_exit)[1]


@click.command()
@force_option
@prune_filter_option
@click.pass_obj
def prune(session: Session, filters: Sequence[str], force: bool) -> int:
    """Remove all stopped containers."""
    prune_filter = parse_prune_filters(filters, session.now())
    if not force and not confirm(session, PRUNE_WARNING):
        return 0
    freed_bytes, failed = remove_stopped(session, prune_filter)
    print_reclaimed_space(session, freed_bytes)
    return failed


def remove_stopped(session: Session, prune_filter: PruneFilter, node: str | None = None) -> tuple[int, int]:
    """Remove stopped containers and print their IDs. Return the bytes freed and the exit status."""
    from swarmpy.client.pruning import prune_containers

    removed, errors = session.run(lambda client: prune_containers(on_node(client, node).containers, prune_filter))
    for error in errors:
        session.warn(f"Error: {error.message}")
    if removed:
        session.echo("Deleted Containers:\n" + "\n".join(container.id for container in removed) + "\n")
    return sum(container.written_bytes or 0 for container in removed), int(bool(errors))
