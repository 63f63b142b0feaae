"""The input of `stack deploy` and `stack plan`."""

from __future__ import annotations

import re
import shlex
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.service.images import ResolveImagePolicy, ServiceImageResolver
from swarmpy.cli.stack.images import StackImages
from swarmpy.cli.stack.project import convert_project, load_project
from swarmpy.cli.stack.secret_commands import run_secret_commands
from swarmpy.cli.stack.state import take_ticket
from swarmpy.parsing.choices import parse_choice
from swarmpy.stack.configs_secrets import load_data
from swarmpy.stack.selection import select_services

if TYPE_CHECKING:
    from swarmpy.cli.output.board import StatusBoard
    from swarmpy.client import Client
    from swarmpy.model.deploys import DeployTicket
    from swarmpy.stack.builds import StackImage
    from swarmpy.stack.configs_secrets import StackConfigOrSecret
    from swarmpy.stack.convert import ConvertedStack
    from swarmpy.stack.files.load import LoadedStack
    from swarmpy.stack.order import StackService


@dataclass(frozen=True)
class DeployOptions:
    """The arguments and flags of the two commands. `chosen` has the services that the user has named, if any."""

    name: str
    chosen: Sequence[str]
    files: Sequence[str]
    profiles: Sequence[str]
    build: bool
    builder: str | None
    no_cache: bool
    pull: bool
    prune: bool
    resolve_image: str | None
    strict: bool
    detach: bool = False
    quiet: bool = False
    with_auth: bool = False
    allow_commands: bool = False
    no_backup: bool = False
    allow_regressions: bool = False
    adopt: bool = False
    from_project: str = ""
    from_node: str = ""
    yes: bool = False
    start_empty: bool = False
    share_data: bool = False
    prepare: bool = False
    ignore_networks: bool = False

    def __post_init__(self) -> None:
        for flag, value in {"--builder": self.builder, "--no-cache": self.no_cache, "--pull": self.pull}.items():
            if value and not self.build:
                raise usage_error(f"{flag} needs --build")
        if self.prune and self.chosen:
            raise usage_error("--prune concerns the whole stack, so it cannot be combined with the names of services")
        if (self.from_project or self.from_node) and not self.adopt:
            raise usage_error("--from-project and --from-node need --adopt")
        if (self.prepare or self.ignore_networks) and not self.adopt:
            raise usage_error("--prepare and --ignore-networks need --adopt")
        if self.adopt and (self.chosen or self.detach or self.start_empty or self.share_data):
            raise usage_error(
                "--adopt takes over the whole project and waits for the result, so it cannot be combined with the "
                "names of services, --detach, --start-empty or --share-data"
            )

    def upgrade_command(self, service: str) -> str:
        """Return the command that gives one service the image that its tag has moved to."""
        words = ["swarmpy", "stack", "deploy", "--resolve-image", "always"]
        words += (word for file in self.files for word in ("-c", file))
        words += (word for profile in self.profiles for word in ("--profile", profile))
        words += ["--with-registry-auth"] if self.with_auth else []
        return shlex.join([*words, self.name, service])


@dataclass(frozen=True)
class MovingIn:
    """The options for migrating a stack from Docker Compose.

    Attributes:
        projects: the stack's possible project names: its own name, and the name that Compose derives from its files.
        arguments: the arguments that make another command read the same files, ending with the stack's name.
    """

    projects: tuple[str, ...] = ()
    arguments: tuple[str, ...] = ()
    project: str = ""
    node: str = ""
    yes: bool = False
    start_empty: bool = False
    share_data: bool = False
    prepare: bool = False
    ignore_networks: bool = False

    def command(self, *flags: str) -> str:
        return shlex.join(["swarmpy", "stack", "deploy", *flags, *self.arguments])


@dataclass(frozen=True)
class DeployRequest:
    """A stack to deploy, and the command's options.

    Attributes:
        desired: only the chosen services, if there are any, and what they use.
        data: its secrets and configs, with their contents loaded.
        resolver_factory: creates the `ServiceImageResolver` that resolves image digests and credentials.
        upgrade_command: see `DeployOptions`.
        has_resolve_flag: the user has passed `--resolve-image`, which overrides each service's `pull_policy`.
        unset_variables: the variables that the files use but that are not set, and so became empty strings.
        whole: all services of the files if only some were chosen, and otherwise empty.
        ticket: the start of the deploy, if it had to be marked before the secrets' commands ran.
        takes_new_images: the user has passed `--resolve-image always`.
        take_over: set by `--adopt`. It is called after the checks and the build, and before the first change.
    """

    name: str
    desired: ConvertedStack
    data: Sequence[StackConfigOrSecret]
    images: StackImages
    resolver_factory: Callable[[Client], ServiceImageResolver]
    upgrade_command: Callable[[str], str]
    has_resolve_flag: bool = False
    prune: bool = False
    strict: bool = False
    detach: bool = False
    quiet: bool = False
    unset_variables: tuple[str, ...] = ()
    whole: Sequence[StackService] = ()
    ticket: DeployTicket | None = None
    no_backup: bool = False
    allow_regressions: bool = False
    takes_new_images: bool = False
    moving_in: MovingIn = MovingIn()
    take_over: Callable[[Client], Awaitable[None]] | None = None


def read_request(board: StatusBoard, options: DeployOptions, *, upload: bool) -> DeployRequest:
    """Read the Compose files, and get the data of their secrets and configs. For `upload`, see `StackImages`.

    Call it before entering `board`, which would draw over the prompts of secret commands.
    """
    session, name = board.session, options.name
    loaded, source = load_project(session, options.files, options.profiles)
    stack = convert_project(session, loaded, name, strict=options.strict, build=options.build)
    desired = select_services(stack, options.chosen)
    desired = replace(desired, images=tuple(_with_build_flags(image, options) for image in desired.images))
    whole = stack.services if len(desired.services) < len(stack.services) else []
    images = StackImages(
        board, name, loaded.directory, options.build, options.builder, upload, options.quiet, source, whole
    )
    policy = parse_choice(options.resolve_image or "always", ResolveImagePolicy)
    # Take the ticket before running secret commands. They may wait minutes for a password, and a deploy that starts
    # meanwhile must win.
    ticket = session.run(_take_ticket) if upload and any(one.command for one in desired.data) else None
    data = run_secret_commands(
        board.direct_session, desired.data, is_allowed=options.allow_commands, quiet=options.quiet
    )
    return DeployRequest(
        name,
        desired,
        load_data(data, [one.spec for one in desired.services]),
        images,
        lambda client: ServiceImageResolver(session, client, policy, with_auth=options.with_auth),
        options.upgrade_command,
        has_resolve_flag=options.resolve_image is not None,
        prune=options.prune,
        strict=options.strict,
        detach=options.detach,
        quiet=options.quiet,
        unset_variables=tuple(dict.fromkeys(one.variable for one in loaded.found if one.variable)),
        whole=whole,
        ticket=ticket,
        no_backup=options.no_backup,
        allow_regressions=options.allow_regressions,
        takes_new_images=options.resolve_image == "always",
        moving_in=_moving_in(options, loaded),
    )


def _moving_in(options: DeployOptions, loaded: LoadedStack) -> MovingIn:
    named = loaded.document.mapping.get("name")
    derived = loaded.variables.get("COMPOSE_PROJECT_NAME") or (named and named.value) or loaded.directory.name
    projects = (options.name.lower(), re.sub(r"[^-_a-z0-9]", "", str(derived).lower()).lstrip("-_"))
    words = [word for file in options.files for word in ("-c", file)]
    words += (word for profile in options.profiles for word in ("--profile", profile))
    if options.from_project:
        words += ["--from-project", options.from_project]
    if options.from_node:
        words += ["--from-node", options.from_node]
    if options.build:
        words.append("--build")
    if options.with_auth:
        words.append("--with-registry-auth")
    return MovingIn(
        projects=tuple(dict.fromkeys(filter(None, projects))),
        arguments=(*words, options.name),
        project=options.from_project,
        node=options.from_node,
        yes=options.yes,
        start_empty=options.start_empty,
        share_data=options.share_data,
        prepare=options.prepare,
        ignore_networks=options.ignore_networks,
    )


async def _take_ticket(client: Client) -> DeployTicket | None:
    return await take_ticket(client, (await client.cluster.get()).cluster)


def _with_build_flags(image: StackImage, options: DeployOptions) -> StackImage:
    build = image.build
    return replace(
        image, build=replace(build, no_cache=build.no_cache or options.no_cache, pull=build.pull or options.pull)
    )
