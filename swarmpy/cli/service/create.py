"""`swarmpy service create`."""

from __future__ import annotations

import os
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.flags.flag import add_flags
from swarmpy.cli.flags.unsupported import unsupported_flags
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.service.flags import CREATE_FLAGS, UNSUPPORTED_FLAGS
from swarmpy.cli.service.spec_builder import build_spec, parse_resolve_policy
from swarmpy.cli.service.wait import submit_change
from swarmpy.cli.session import Session
from swarmpy.deploy.image_resolver import ResolveImagePolicy, ServiceImageResolver
from swarmpy.errors import precondition
from swarmpy.model.states import Runtime

if TYPE_CHECKING:
    from swarmpy.client import Client, ServiceWriteResult
    from swarmpy.model.spec.service_spec import TaskSpec

MAX_FILENAME_LENGTH: Final = 255
ARGUMENTS_METAVAR: Final = "IMAGE [COMMAND] [ARG...]"


@click.command(context_settings={"allow_interspersed_args": False})
@add_flags(CREATE_FLAGS)
@unsupported_flags(UNSUPPORTED_FLAGS)
@click.argument("arguments", metavar=ARGUMENTS_METAVAR, nargs=-1, type=click.UNPROCESSED)
@click.pass_obj
def create(session: Session, /, arguments: tuple[str, ...], **values: Any) -> None:
    """Create a service.

    With --process, tasks run as host processes: there is no image, and the arguments are the command.
    """
    flags = FlagValues(values, CREATE_FLAGS)
    if not arguments:
        raise usage_error(
            "missing command for --process" if flags.enabled("process") else f"missing argument {ARGUMENTS_METAVAR}"
        )
    spec = build_spec(flags, arguments, session.environ, suffix=os.urandom(3).hex())
    policy = parse_resolve_policy(flags, ResolveImagePolicy.ALWAYS)
    if relative_file := _find_relative_file(spec.task):
        session.warn(
            f'Warning: tasks run in their own directory, which does not contain {relative_file}: use --workdir "$PWD"'
        )

    async def call(client: Client) -> ServiceWriteResult:
        resolver = ServiceImageResolver(
            session, session.environ, client, policy, with_auth=flags.enabled("with-registry-auth")
        )
        if refusal := await resolver.check_login(spec, None):
            raise precondition(refusal)
        return await client.services.create(await resolver.resolve(spec), auth=await resolver.credentials(spec))

    submit_change(
        session,
        call,
        accepted_line=lambda service: service.id,
        detach=flags.enabled("detach"),
        quiet=flags.enabled("quiet"),
    )


def _find_relative_file(task: TaskSpec) -> str:
    """Return the first argument of a process task that is a relative path to a local file, if no workdir is set."""
    container = task.container
    if task.runtime is not Runtime.PROCESS or container.workdir:
        return ""
    candidates = (word for word in (*container.command, *container.args) if len(word) < MAX_FILENAME_LENGTH)
    return next((word for word in candidates if not word.startswith("/") and Path(word).is_file()), "")
