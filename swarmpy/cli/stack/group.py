"""`swarmpy stack`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.flags.builder import builder_option
from swarmpy.cli.flags.unsupported import unsupported_flags
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.output.filters import filter_option, parse_filters
from swarmpy.cli.output.formats import list_options, show_list
from swarmpy.cli.output.table import natural_sort_key
from swarmpy.cli.output.tasks import TaskListing, TaskTableOptions, show_tasks, task_options
from swarmpy.cli.service.images import ResolveImagePolicy, ServiceImageResolver
from swarmpy.cli.service.logs import stack_logs
from swarmpy.cli.session import Session
from swarmpy.errors import not_found
from swarmpy.files import is_missing
from swarmpy.model.spec import STACK_LABEL
from swarmpy.model.states import enum_name
from swarmpy.parsing.choices import parse_choice

if TYPE_CHECKING:
    from swarmpy.client import Client, ListedService
    from swarmpy.stack.convert import ConvertedStack
    from swarmpy.stack.files.load import LoadedStack

_compose_file_option: Final = click.option(
    "-c",
    "--compose-file",
    "files",
    multiple=True,
    metavar="FILE",
    help="Path to a Compose file, or `-` for standard input.",
)
_profile_option: Final = click.option(
    "--profile", "profiles", multiple=True, metavar="NAME", help="Enable the services of a profile; `*` enables all."
)
_orchestrator_option: Final = unsupported_flags("orchestrator=swarm")  # legacy Docker flag, accepted for old scripts
_strict_option: Final = click.option("--strict", is_flag=True, help="Treat warnings as errors.")
_resolve_image_option: Final = click.option(
    "--resolve-image",
    type=click.Choice([enum_name(choice) for choice in ResolveImagePolicy]),
    default="always",
    help="When to query registries for image digests (default: always).",
)

EPILOG: Final = """\b
Examples:
  swarmpy stack deploy -c compose.yaml shop  run again after each change to the file
  swarmpy stack plan -c compose.yaml shop    preview the changes
  swarmpy stack services shop
  swarmpy stack rm shop
"""


@click.group(cls=CommandGroup, epilog=EPILOG, synonyms={"up": "deploy", "down": "rm"})
def stack() -> None:
    """Manage stacks defined in Compose files."""


stack.add_command(stack_logs)


@stack.command()
@_orchestrator_option
@_compose_file_option
@_profile_option
@click.option("--build", is_flag=True, help="Build the services' images on this machine, and upload them to the swarm.")
@builder_option
@click.option("-d", "--detach", is_flag=True, help="Exit immediately instead of waiting for the services to converge.")
@click.option("--prune", is_flag=True, help="Remove services that are no longer in the Compose files.")
@click.option("-q", "--quiet", is_flag=True, help="Suppress progress output.")
@_resolve_image_option
@_strict_option
@click.option(
    "--with-registry-auth",
    "with_auth",
    is_flag=True,
    help="Send your registry credentials from `swarmpy login` to the nodes.",
)
@click.argument("name", metavar="STACK")
@click.pass_obj
def deploy(
    session: Session,
    files: Sequence[str],
    profiles: Sequence[str],
    build: bool,
    builder: str | None,
    detach: bool,
    prune: bool,
    quiet: bool,
    resolve_image: str,
    strict: bool,
    with_auth: bool,
    name: str,
) -> None:
    """Deploy a new stack or update an existing one."""
    from swarmpy.cli.output.board import StatusBoard
    from swarmpy.cli.stack.deploy import deploy_stack
    from swarmpy.cli.stack.images import StackImages
    from swarmpy.cli.stack.request import DeployRequest
    from swarmpy.stack.configs_secrets import load_data

    board = StatusBoard(session, quiet=quiet, activity="checking the stack", live=not detach, prefix=f"{name}_")
    session = click.get_current_context().with_resource(board).session
    loaded = _load(session, files, profiles)
    desired = _convert(session, loaded, name, strict=strict, build=build)
    images = StackImages(board, name, loaded.directory, build=build, builder=builder, upload=True, quiet=quiet)
    policy = parse_choice(resolve_image, ResolveImagePolicy)

    def resolver_factory(client: Client) -> ServiceImageResolver:
        return ServiceImageResolver(session, client, policy, with_auth=with_auth)

    data = load_data(desired.data)
    unset = tuple(dict.fromkeys(one.variable for one in loaded.found if one.variable))
    deploy_stack(
        board, DeployRequest(name, desired, data, images, resolver_factory, prune, strict, detach, quiet, unset)
    )


@stack.command()
@_compose_file_option
@_profile_option
@click.option("--build", is_flag=True, help="Build the services' images to see which changed. Nothing is uploaded.")
@builder_option
@click.option("--prune", is_flag=True, help="Include what `deploy --prune` would remove.")
@_resolve_image_option
@click.option("--show-values", is_flag=True, help="Show environment values and commands, which may hold passwords.")
@_strict_option
@click.argument("name", metavar="STACK")
@click.pass_obj
def plan(
    session: Session,
    files: Sequence[str],
    profiles: Sequence[str],
    build: bool,
    builder: str | None,
    prune: bool,
    resolve_image: str,
    show_values: bool,
    strict: bool,
    name: str,
) -> int:
    """Show what a deploy would create, change and remove, without applying it.

    Exits with 0 if there are no changes, and with 2 if there are.
    """
    from swarmpy.cli.output.board import StatusBoard
    from swarmpy.cli.stack.images import StackImages
    from swarmpy.cli.stack.plan import show_plan
    from swarmpy.cli.stack.request import DeployRequest
    from swarmpy.stack.configs_secrets import load_data

    loaded = _load(session, files, profiles)
    desired = _convert(session, loaded, name, strict=strict, build=build)
    board = StatusBoard(session, quiet=False, live=False)  # not entered, so that a plan has no lines about its pace
    images = StackImages(board, name, loaded.directory, build=build, builder=builder, upload=False, quiet=False)
    policy = parse_choice(resolve_image, ResolveImagePolicy)

    def resolver_factory(client: Client) -> ServiceImageResolver:
        return ServiceImageResolver(session, client, policy, with_auth=False)

    data = load_data(desired.data)
    return 2 * show_plan(
        session, DeployRequest(name, desired, data, images, resolver_factory, prune, strict), show_values=show_values
    )


@stack.command()
@_compose_file_option
@_profile_option
@click.option("--skip-interpolation", is_flag=True, help="Do not interpolate environment variables.")
@_strict_option
@click.pass_obj
def config(
    session: Session, files: Sequence[str], profiles: Sequence[str], skip_interpolation: bool, strict: bool
) -> None:
    """Validate and merge the Compose files, and print the result as an equivalent Compose file."""
    from swarmpy.stack.config import resolved_config
    from swarmpy.stack.diagnostics import StackDiagnostics
    from swarmpy.stack.files.tree import dump_yaml
    from swarmpy.stack.schema import check_schema
    from swarmpy.stack.traefik import route_suggestions

    loaded = _load(session, files, profiles, skip_interpolation=skip_interpolation)
    if skip_interpolation:
        StackDiagnostics((*loaded.found, *check_schema(loaded.document))).raise_if_any()
        session.out.write(dump_yaml(loaded.document, session.out.encoding))
        return
    services = _convert(session, loaded, "stack", strict=strict).services
    for suggestion in route_suggestions(services):
        session.warn(f"Hint: {suggestion}")
    session.out.write(dump_yaml(resolved_config(loaded.document, services), session.out.encoding))


@stack.command()
@click.option("-d", "--detach", is_flag=True, help="Exit immediately instead of waiting for the services to converge.")
@click.option("-f", "--force", is_flag=True, help="Also discard changes that were made to services after the deploy.")
@click.option("-q", "--quiet", is_flag=True, help="Suppress progress output.")
@click.argument("name", metavar="STACK")
@click.pass_obj
def rollback(session: Session, detach: bool, force: bool, quiet: bool, name: str) -> None:
    """Undo the latest deploy of a stack.

    Services that it changed get their earlier specs back. Nothing is created or removed.
    """
    from swarmpy.cli.stack.rollback import roll_back_stack

    roll_back_stack(session, name, force=force, detach=detach, quiet=quiet)


@stack.command()
@_orchestrator_option
@list_options
@click.pass_obj
def ls(session: Session, format_: str, quiet: bool) -> None:
    """List stacks."""

    async def work(client: Client) -> list[ListedService]:
        from swarmpy.client import ServiceFilter

        return await client.services.list(ServiceFilter(labels={STACK_LABEL: ""}))

    counts = Counter(listed.service.stack for listed in session.run(work))
    rows = [
        {"Name": name, "Services": count, "Orchestrator": "Swarm", "Namespace": ""} for name, count in counts.items()
    ]
    rows.sort(key=lambda row: natural_sort_key(str(row["Name"])))
    show_list(session, {"NAME": "Name", "SERVICES": "Services"}, rows, format_=format_, quiet=quiet, key="Name")


@stack.command()
@_orchestrator_option
@task_options
@click.argument("name", metavar="STACK")
@click.pass_obj
def ps(session: Session, /, name: str, **view: Any) -> None:
    """List the tasks of a stack."""

    async def work(client: Client) -> TaskListing:
        from swarmpy.client import TaskFilter

        services = [listed.service for listed in await _require_services(client, name)]
        tasks = await client.tasks.list(TaskFilter(service_ids=tuple(service.id for service in services)))
        return await TaskListing.fetch(client, tasks, services)

    show_tasks(session, session.run(work), TaskTableOptions(**view))


@stack.command()
@_orchestrator_option
@filter_option
@list_options
@click.option("--no-trunc", is_flag=True, help="Do not truncate IDs and commands.")
@click.argument("name", metavar="STACK")
@click.pass_obj
def services(session: Session, filters: Sequence[str], format_: str, quiet: bool, no_trunc: bool, name: str) -> None:
    """List the services of a stack."""
    from swarmpy.cli.service.ls import build_service_filter, show_services

    wanted = parse_filters(filters, ("id", "name", "label", "mode"))
    selection = build_service_filter({**wanted, "stack": (name,)})
    found = session.run(lambda client: client.services.list(selection))
    if found:
        show_services(session, found, format_=format_, quiet=quiet, no_trunc=no_trunc)
    else:
        session.warn(f"Nothing found in stack: {name}")


@stack.command()
@_orchestrator_option
@click.option("-d", "--detach", is_flag=True, help="Do not wait for the tasks to be removed.")
@click.option("--volumes", is_flag=True, help="Also delete the stacks' volumes on all nodes, after listing them.")
@click.option("-y", "--yes", is_flag=True, help="Do not prompt before deleting volumes.")
@click.argument("names", metavar="STACK...", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, names: Sequence[str], detach: bool, volumes: bool, yes: bool) -> int:
    """Remove stacks, and wait until their tasks are removed."""
    from swarmpy.cli.stack.remove import remove_stacks
    from swarmpy.cli.stack.volumes import remove_stacks_with_volumes

    if volumes and detach:
        raise usage_error("--volumes must wait for the tasks, so it cannot be combined with --detach")
    if volumes:
        return remove_stacks_with_volumes(session, names, asks=not yes)
    remove_stacks(session, names, detach=detach)
    return 0


async def _require_services(client: Client, name: str) -> list[ListedService]:
    """Return the services of a stack.

    Raises:
        SwarmError: NOT_FOUND if there are none.
    """
    from swarmpy.client import ServiceFilter

    found = await client.services.list(ServiceFilter(labels={STACK_LABEL: name}))
    if not found:
        raise not_found(f"nothing found in stack: {name}")
    return found


def _load(
    session: Session, files: Sequence[str], profiles: Sequence[str], *, skip_interpolation: bool = False
) -> LoadedStack:
    from swarmpy.stack.files.load import load

    if not files:
        raise usage_error("specify at least one Compose file with -c")
    return load(
        _split_file_list(files),
        session.environ,
        stdin=session.stdin,
        skip_interpolation=skip_interpolation,
        profiles=profiles,
    )


def _split_file_list(files: Sequence[str]) -> list[str]:
    """Split comma-separated `-c a.yaml,b.yaml` values, unless a file with that exact name exists."""
    return [name for text in files for name in (text.split(",") if is_missing(Path(text)) else [text])]


def _convert(session: Session, loaded: LoadedStack, name: str, *, strict: bool, build: bool = False) -> ConvertedStack:
    """Convert loaded Compose files to specs, and print the conversion warnings."""
    from swarmpy.stack.convert import convert

    found = convert(
        loaded.document,
        name,
        directory=loaded.directory,
        environ=loaded.variables,
        found=loaded.found,
        strict=strict,
        compose_volumes=loaded.compose_volumes,
        shell=session.environ,
        build=build,
    )
    for warning in found.remarks:
        session.warn(f"Warning: {warning}")
    return found
