"""`swarmpy stack`."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.confirmation import yes_option
from swarmpy.cli.flags.builder import builder_option
from swarmpy.cli.flags.exit_code import exit_code_option
from swarmpy.cli.flags.unsupported import unsupported_flags
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.output.filters import filter_option, parse_filters
from swarmpy.cli.output.formats import json_option, list_options, show_json, show_list
from swarmpy.cli.output.table import natural_sort_key
from swarmpy.cli.output.tasks import TaskListing, TaskTableOptions, show_tasks, task_options
from swarmpy.cli.service.logs import stack_logs
from swarmpy.cli.session import Session
from swarmpy.cli.stack.copy_data import copy_data, end_isolation
from swarmpy.cli.stack.history import stack_history
from swarmpy.cli.stack.outdated import stack_outdated
from swarmpy.deploy.image_resolver import ResolveImagePolicy
from swarmpy.errors import not_found
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.states import enum_name

if TYPE_CHECKING:
    from swarmpy.client import Client, ListedService
    from swarmpy.compose.files.tree import YamlNode
    from swarmpy.deploy.plan import StackPlan
    from swarmpy.deploy.request import DeployOptions, MigrationOptions

_compose_file_option: Final = click.option(
    "-c",
    "--compose-file",
    "files",
    multiple=True,
    metavar="FILE",
    help="Path to a Compose file, or `-` for standard input (default: compose.yaml or docker-compose.yml).",
)
_env_file_option: Final = click.option(
    "--env-file", "env_files", multiple=True, metavar="FILE", help="Read variables from this file in place of `.env`."
)
_profile_option: Final = click.option(
    "--profile", "profiles", multiple=True, metavar="NAME", help="Enable the services of a profile; `*` enables all."
)
_no_cache_option: Final = click.option("--no-cache", is_flag=True, help="With --build, do not use the builder's cache.")
_pull_option: Final = click.option("--pull", is_flag=True, help="With --build, pull newer versions of the base images.")
_chosen_argument: Final = click.argument("services", metavar="[SERVICE...]", nargs=-1)
_orchestrator_option: Final = unsupported_flags("orchestrator=swarm")  # legacy Docker flag, accepted for old scripts
_allow_commands_option: Final = click.option(
    "--allow-commands", is_flag=True, help="Run the secrets' commands (x-command) on this machine without asking."
)
_strict_option: Final = click.option("--strict", is_flag=True, help="Treat warnings as errors.")
_start_empty_option: Final = click.option(
    "--start-empty", is_flag=True, help="Create empty volumes even if Docker has the project's data on a node."
)
_share_data_option: Final = click.option(
    "--share-data", is_flag=True, help="Let new services write to directories that other containers write to."
)
_resolve_image_option: Final = click.option(
    "--resolve-image",
    type=click.Choice([enum_name(choice) for choice in ResolveImagePolicy]),
    help="When to query registries for image digests (default: by pull_policy; services with data stay).",
)

EPILOG: Final = """\b
Examples:
  swarmpy stack deploy --build shop      deploy compose.yaml; run again after each change
  swarmpy stack deploy --build shop web  deploy only one service
  swarmpy stack deploy --adopt shop      take over a project from Docker Compose
  swarmpy stack plan -c prod.yaml shop   preview the changes
  swarmpy stack services shop
  swarmpy stack rm shop
"""


@click.group(cls=CommandGroup, epilog=EPILOG, synonyms={"up": "deploy", "down": "rm"})
def stack() -> None:
    """Manage stacks defined in Compose files."""


stack.add_command(copy_data)
stack.add_command(end_isolation)
stack.add_command(stack_history)
stack.add_command(stack_logs)
stack.add_command(stack_outdated)


@stack.command()
@_orchestrator_option
@_compose_file_option
@_env_file_option
@_profile_option
@click.option("--adopt", is_flag=True, help="Take over the Compose project on a node, with its data and images.")
@click.option("--from-node", default="", metavar="NODE", help="With --adopt, the node, if several have the project.")
@click.option("--from-project", default="", metavar="NAME", help="With --adopt, the project's name under Compose.")
@click.option("--ignore-networks", is_flag=True, help="With --adopt, accept leaving the containers on shared networks.")
@click.option("--prepare", is_flag=True, help="With --adopt, only check the stack and fetch its images; stop nothing.")
@_allow_commands_option
@click.option("--build", is_flag=True, help="Build the services' images on this machine, and upload them to the swarm.")
@builder_option
@_no_cache_option
@_pull_option
@click.option("-d", "--detach", is_flag=True, help="Exit immediately instead of waiting for the services to converge.")
@click.option(
    "--allow-regressions", is_flag=True, help="Accept that a task, a listener or a route that worked stops working."
)
@click.option(
    "--no-backup", is_flag=True, help="Make no backups before updating an image that the stack does not build."
)
@click.option("--prune", is_flag=True, help="Remove services that are no longer in the Compose files.")
@click.option("-q", "--quiet", is_flag=True, help="Suppress progress output.")
@_resolve_image_option
@_share_data_option
@_start_empty_option
@_strict_option
@click.option(
    "--with-registry-auth",
    is_flag=True,
    help="Send your registry credentials from `swarmpy login` to the nodes.",
)
@yes_option
@click.argument("name", metavar="STACK")
@_chosen_argument
@click.pass_obj
def deploy(session: Session, /, quiet: bool, adopt: bool, **flags: Any) -> int:
    """Deploy a new stack or update an existing one.

    If you name services, only those are built and changed.
    """
    from swarmpy.cli.console import PromptingConsole
    from swarmpy.cli.output.board import StatusBoard
    from swarmpy.compose.files.load import working_directory
    from swarmpy.deploy import DeployOptions, deploy_stack
    from swarmpy.deploy.request import MigrationOptions, read_request

    adoption = MigrationOptions(
        project=flags.pop("from_project"),
        node=flags.pop("from_node"),
        yes=flags.pop("yes"),
        prepare=flags.pop("prepare"),
        ignore_networks=flags.pop("ignore_networks"),
    )
    with _usage_errors(), ExitStack() as cleanup:
        options = DeployOptions(directory=working_directory(session.environ), environ=session.environ, **flags)
        _check_adoption_flags(options, adoption, adopt=adopt)
        board = StatusBoard(
            session,
            quiet=quiet,
            activity="checking the stack",
            live=not options.detach,
            prefix=f"{options.name}_",
            console=PromptingConsole(session),
        )
        if adopt:
            from swarmpy.cli.stack.adopt import adopt_stack

            request = session.run(lambda client: read_request(board, client, options, upload=True, adoption=adoption))
            return adopt_stack(session, board, request)
        cleanup.push(board)  # `deploy_stack` starts the board, after any prompts
        board.session.run(lambda client: deploy_stack(client, options, board))
    return 0


def _check_adoption_flags(options: DeployOptions, adoption: MigrationOptions, *, adopt: bool) -> None:
    if (adoption.project or adoption.node) and not adopt:
        raise usage_error("--from-project and --from-node need --adopt")
    if (adoption.prepare or adoption.ignore_networks) and not adopt:
        raise usage_error("--prepare and --ignore-networks need --adopt")
    if adopt and (options.services or options.detach or options.start_empty or options.share_data):
        raise usage_error(
            "--adopt takes over the whole project and waits for the result, so it cannot be combined with the "
            "names of services, --detach, --start-empty or --share-data"
        )


@contextmanager
def _usage_errors() -> Iterator[None]:
    """Turn the deploy code's `OptionsError` into a usage error, which exits with 2 and points to `--help`."""
    from swarmpy.deploy.project import OptionsError

    try:
        yield
    except OptionsError as error:
        raise usage_error(error.message) from error


@stack.command()
@click.option("-q", "--quiet", is_flag=True, help="Suppress progress output.")
@click.argument("name", metavar="STACK")
@click.pass_obj
def wait(session: Session, quiet: bool, name: str) -> None:
    """Follow the latest deploy of a stack, and exit with 1 unless it succeeds."""
    from swarmpy.cli.output.board import StatusBoard
    from swarmpy.deploy.report import DeployOrigin
    from swarmpy.deploy.wait import wait_for_deploy

    async def work(client: Client) -> None:
        with StatusBoard(session, quiet=quiet, activity="waiting for the deploy", prefix=f"{name}_") as board:
            await wait_for_deploy(board, client, name, DeployOrigin(Path(), session.environ, session.now()))

    session.run(work)


@stack.command()
@_compose_file_option
@_env_file_option
@_profile_option
@_allow_commands_option
@click.option("--build", is_flag=True, help="Build the services' images to see which changed. Nothing is uploaded.")
@builder_option
@_no_cache_option
@_pull_option
@exit_code_option("there are changes")
@json_option
@click.option("--prune", is_flag=True, help="Include what `deploy --prune` would remove.")
@_resolve_image_option
@click.option("--show-values", is_flag=True, help="Show environment values and commands, which may hold passwords.")
@_share_data_option
@_start_empty_option
@_strict_option
@click.argument("name", metavar="STACK")
@_chosen_argument
@click.pass_obj
def plan(session: Session, /, exit_code: bool, as_json: bool, show_values: bool, **flags: Any) -> int:
    """Show what a deploy would create, change and remove, without applying it.

    Exits with 0 if there are no changes, and with 2 if there are. Invalid flags also give 2, so scripts should pass
    --exit-code.
    """
    from swarmpy.cli.console import PromptingConsole
    from swarmpy.cli.output.board import StatusBoard
    from swarmpy.compose.files.load import working_directory
    from swarmpy.deploy.plan import plan_stack
    from swarmpy.deploy.request import DeployOptions, read_request
    from swarmpy.deploy.table import report_table

    progress = session.with_streams(session.err, session.err) if as_json else session
    # The status board is never started, so that a plan prints no periodic status lines.
    board = StatusBoard(progress, quiet=False, live=False, console=PromptingConsole(progress))

    async def work(client: Client) -> StackPlan:
        request = await read_request(board, client, options, upload=False)
        return await plan_stack(progress, client, request, show_values=show_values)

    with _usage_errors():
        options = DeployOptions(directory=working_directory(session.environ), environ=session.environ, **flags)
        found = progress.run(work)
    if as_json:
        show_json(session, found.as_document())
    else:
        report_table(board, options.name, found.behaviors)
        session.echo(found.as_text())
    return 0 if not found.changes else 1 if exit_code else 2


@stack.command()
@_compose_file_option
@_env_file_option
@_profile_option
@json_option
@click.option("--skip-interpolation", is_flag=True, help="Do not interpolate environment variables.")
@_strict_option
@click.pass_obj
def config(
    session: Session,
    files: Sequence[str],
    env_files: Sequence[str],
    profiles: Sequence[str],
    as_json: bool,
    skip_interpolation: bool,
    strict: bool,
) -> None:
    """Validate and merge the Compose files, and print the result as an equivalent Compose file."""
    import asyncio

    from swarmpy.cli.output.board import StatusBoard
    from swarmpy.compose.config import PROJECT_NAME_PLACEHOLDER, resolved_config, with_project_variable
    from swarmpy.compose.diagnostics import StackDiagnostics
    from swarmpy.compose.files.load import working_directory
    from swarmpy.compose.files.tree import dump_yaml
    from swarmpy.compose.schema import check_schema
    from swarmpy.compose.traefik import route_suggestions
    from swarmpy.deploy.project import convert_project, load_project

    board, environ = StatusBoard(session, quiet=False, live=False), session.environ
    with _usage_errors():
        cwd = working_directory(environ)
        loaded, _ = asyncio.run(
            load_project(
                board,
                cwd,
                environ,
                files,
                profiles,
                env_files=env_files,
                project_name=PROJECT_NAME_PLACEHOLDER,
                skip_interpolation=skip_interpolation,
            )
        )
    if skip_interpolation:
        StackDiagnostics((*loaded.found, *check_schema(loaded.document))).raise_if_any()
        document = loaded.document
    else:
        services = asyncio.run(convert_project(board, environ, loaded, "stack", strict=strict)).services
        for suggestion in route_suggestions(services):
            session.warn(f"Hint: {with_project_variable(suggestion)}")
        document = resolved_config(loaded.document, services)
    if as_json:
        show_json(session, _json_value(document))
    else:
        session.out.write(dump_yaml(document, session.out.encoding))


def _json_value(node: YamlNode) -> Any:
    """Return a document as plain data. A number that JSON would write differently (`1.10`, `0755`) becomes a string."""
    match node.value:
        case dict():
            return {key: _json_value(child) for key, child in node.value.items()}
        case list():
            return [_json_value(child) for child in node.value]
        case int() | float() if not isinstance(node.value, bool) and node.written not in ("", str(node.value)):
            return node.written
    return node.value


@stack.command()
@click.option("-d", "--detach", is_flag=True, help="Exit immediately instead of waiting for the services to converge.")
@click.option("-f", "--force", is_flag=True, help="Discard later changes, and skip services that cannot be recreated.")
@click.option("-q", "--quiet", is_flag=True, help="Suppress progress output.")
@click.option(
    "--with-data", is_flag=True, help="Also restore the backups from before the update; later writes are lost."
)
@yes_option
@click.argument("name", metavar="STACK")
@click.pass_obj
def rollback(session: Session, detach: bool, force: bool, quiet: bool, with_data: bool, yes: bool, name: str) -> int:
    """Undo the latest deploy of a stack.

    Services that it changed get their earlier specs back. Those that it removed are created again, and those that it
    created stay.

    With --with-data, the stack returns to the images and the backups from before its latest update of an image that
    it does not build. That lists its effects and asks first, and keeps the replaced data under another name.
    """
    from swarmpy.cli.stack.rollback import roll_back_stack, roll_back_with_data

    if with_data:
        return roll_back_with_data(session, name, force=force, detach=detach, quiet=quiet, yes=yes)
    roll_back_stack(session, name, force=force, detach=detach, quiet=quiet)
    return 0


@stack.command()
@_orchestrator_option
@list_options
@click.pass_obj
def ls(session: Session, format_: str, quiet: bool) -> None:
    """List stacks."""

    async def work(client: Client) -> tuple[list[ListedService], Sequence[str]]:
        from swarmpy.client import ServiceFilter

        found = await client.services.list(ServiceFilter(labels={STACK_LABEL: ""}))
        return found, (await client.cluster.get()).cluster.isolated_stacks

    found, isolated = session.run(work)
    rows = [
        {"Name": name, "Services": count, "Orchestrator": "Swarm", "Namespace": "", "Isolated": name in isolated}
        for name, count in Counter(listed.service.stack for listed in found).items()
    ]
    columns = {"NAME": "Name", "SERVICES": "Services"} | ({"ISOLATED": "Isolated"} if isolated else {})
    rows.sort(key=lambda row: natural_sort_key(str(row["Name"])))
    show_list(session, columns, rows, format_=format_, quiet=quiet, key="Name")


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
@yes_option
@click.argument("names", metavar="STACK...", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, names: Sequence[str], detach: bool, volumes: bool, yes: bool) -> int:
    """Remove stacks, and wait until their tasks are removed.

    Exits with 1 if a stack is deployed again meanwhile.
    """
    from swarmpy.cli.stack.volumes import remove_stacks_with_volumes, remove_stacks_without_volumes

    if volumes and detach:
        raise usage_error("--volumes must wait for the tasks to stop, so it cannot be combined with --detach")
    if volumes:
        return remove_stacks_with_volumes(session, names, asks=not yes)
    session.run(lambda client: remove_stacks_without_volumes(session, client, names, detach=detach))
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
