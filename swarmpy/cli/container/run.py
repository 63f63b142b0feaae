"""`swarmpy run` and `swarmpy create`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.container.config_builder import build_container_config
from swarmpy.cli.container.flags import CREATE_FLAGS, RUN_FLAGS, UNSUPPORTED_FLAGS
from swarmpy.cli.container.host_setup import ContainerIdFile, create_bind_directories, with_proxies
from swarmpy.cli.container.lifecycle import report_exit
from swarmpy.cli.flags.flag import add_flags
from swarmpy.cli.flags.unsupported import unsupported_flags
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.session import Session
from swarmpy.cli.usage_errors import format_usage_error
from swarmpy.errors import Code, SwarmError, not_supported
from swarmpy.model.spec.container import Container, ContainerConfig
from swarmpy.parsing.detach_keys import DEFAULT_DETACH_KEYS, parse_detach_keys

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.sessions import Ended

_PULL_POLICIES: Final = ("missing", "always", "never")
_STREAMS: Final = ("stdin", "stdout", "stderr")
# As in `docker run`, `-h` sets the hostname, and arguments after the image belong to the container's command.
_SETTINGS: Final = {"help_option_names": ["--help"], "ignore_unknown_options": False, "allow_interspersed_args": False}


class _RunError(click.ClickException):
    exit_code = 125


@contextmanager
def _exit_125_on_error() -> Iterator[None]:
    """Exit with status 125 on swarmpy's own errors, to distinguish them from the container's exit codes."""
    try:
        yield
    except click.UsageError as error:
        raise _RunError(format_usage_error(error)) from error
    except SwarmError as error:
        raise _RunError(error.message) from error


class _RunCommand(click.Command):
    def make_context(self, *args: Any, **extra: Any) -> click.Context:
        with _exit_125_on_error():
            return super().make_context(*args, **extra)

    def invoke(self, ctx: click.Context) -> Any:
        with _exit_125_on_error():
            return super().invoke(ctx)


@click.command(cls=_RunCommand, context_settings=_SETTINGS)
@add_flags(RUN_FLAGS)
@unsupported_flags(UNSUPPORTED_FLAGS)
@click.argument("image", metavar="IMAGE")
@click.argument("command", metavar="[COMMAND] [ARG]...", nargs=-1, type=click.UNPROCESSED)
@click.pass_obj
def run(session: Session, /, image: str, command: tuple[str, ...], **values: Any) -> int:
    """Create and run a new container on this node.

    Exits with the container's exit code, or with 125 if swarmpy itself fails, 126 if the command cannot be
    executed, and 127 if it is not found.
    """
    flags = FlagValues(values, RUN_FLAGS)
    keys = parse_detach_keys(flags.text("detach-keys") or DEFAULT_DETACH_KEYS)
    streams = attached_streams(flags)
    config = build_container_config(flags, image, command, environ=session.environ, here=Path.cwd())
    if not flags.enabled("detach"):
        from swarmpy.cli.container.terminal import require_terminal

        require_terminal(config.task.container.tty, config.open_stdin)
    proxy = flags.optional_bool("sig-proxy") is not False

    async def work(client: Client) -> tuple[Container, Ended]:
        container = await _create(session, client, flags, config)
        ended = await _start_and_attach(session, client, container, streams, proxy=proxy, keys=keys)
        return container, ended

    container, ended = session.run(work)
    if streams <= {"stdin"} and not ended.error:  # not attached to the output, so print the ID
        session.echo(container.id)
        return 0
    return report_exit(session, ended)


@click.command(context_settings=_SETTINGS)
@add_flags(CREATE_FLAGS)
@unsupported_flags(UNSUPPORTED_FLAGS)
@click.argument("image", metavar="IMAGE")
@click.argument("command", metavar="[COMMAND] [ARG]...", nargs=-1, type=click.UNPROCESSED)
@click.pass_obj
def create(session: Session, /, image: str, command: tuple[str, ...], **values: Any) -> None:
    """Create a container without starting it."""
    flags = FlagValues(values, CREATE_FLAGS)
    config = build_container_config(flags, image, command, environ=session.environ, here=Path.cwd())

    async def work(client: Client) -> Container:
        return await _create(session, client, flags, config)

    session.echo(session.run(work).id)


def attached_streams(flags: FlagValues) -> frozenset[str]:
    """Return the names of the container's standard streams to attach to; empty with `--detach`."""
    chosen = frozenset(name.lower() for name in flags.items("attach"))
    if unknown := chosen.difference(_STREAMS):
        raise usage_error(f'invalid argument "{min(unknown)}" for "--attach": use stdin, stdout or stderr')
    if flags.enabled("detach"):
        if chosen:
            raise usage_error("--attach conflicts with --detach")
        return frozenset()
    outputs = chosen or frozenset(("stdout", "stderr"))
    return outputs | {"stdin"} if flags.enabled("interactive") else outputs


async def _create(session: Session, client: Client, flags: FlagValues, config: ContainerConfig) -> Container:
    from swarmpy.cli.container.limit_warnings import warn_of_ignored_limits
    from swarmpy.cli.image.credentials import auth_for, proxy_env
    from swarmpy.cli.image.layer_progress import PullProgressPrinter
    from swarmpy.client.containers import Pull

    policy = flags.text("pull") or "missing"
    if policy not in _PULL_POLICIES:
        raise usage_error(f'invalid argument "{policy}" for "--pull": use one of {", ".join(_PULL_POLICIES)}')
    pull = Pull(_PULL_POLICIES.index(policy))
    if (platform := flags.text("platform")) is not None:
        await _check_platform(client, platform)
    id_file = ContainerIdFile(flags.text("cidfile"))
    if client.remote is None:
        create_bind_directories(flags.items("volume"))
    config = with_proxies(config, await proxy_env(session))
    image = config.task.container.image
    auth = await auth_for(session, image, needed=False) if pull is not Pull.NEVER else None
    await warn_of_ignored_limits(session, client, config)
    container = await client.containers.create(
        config,
        name=flags.text("name") or "",
        pull=pull,
        credentials=(auth.username, auth.password, auth.identity_token) if auth else ("", "", ""),
        watch=None if flags.enabled("quiet") else PullProgressPrinter(session, image),
    )
    id_file.write(container.id)
    return container


async def _check_platform(client: Client, wanted: str) -> None:
    """Raise NOT_SUPPORTED unless `--platform` matches the node's platform."""
    from swarmpy.registry.platforms import normalize_platform, parse_platform

    node = (await client.node.info()).description.platform
    node_platform = normalize_platform(node.os, node.arch)
    if parse_platform(wanted) != node_platform:
        raise not_supported(f"--platform {wanted} on a {node_platform} node")


async def _start_and_attach(
    session: Session, client: Client, container: Container, streams: frozenset[str], *, proxy: bool, keys: bytes
) -> Ended:
    """Start a container, relay its streams until it exits or the user detaches, and return how that ended."""
    from swarmpy.cli.container.terminal import relay_streams, window_size

    stdin = "stdin" in streams and container.config.open_stdin
    opening = await client.containers.attach(
        container.id,
        start=True,
        stdin=stdin,
        output="stdout" in streams,
        stderr="stderr" in streams,
        size=window_size() if container.config.task.container.tty else None,
    )
    async with opening as attachment:
        ended = await relay_streams(session, attachment, stdin=stdin, sig_proxy=proxy and bool(streams), keys=keys)
    if ended.error and ended.exit_code is None:
        raise SwarmError(Code.UNAVAILABLE, ended.error)
    return ended
