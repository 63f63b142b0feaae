"""The input of `stack deploy` and `stack plan`."""

from __future__ import annotations

import re
import shlex
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from swarmpy.compose.configs_secrets import load_data
from swarmpy.compose.files.load import PROJECT_NAME_VARIABLE
from swarmpy.compose.selection import select_services
from swarmpy.deploy.image_resolver import ResolveImagePolicy, ServiceImageResolver
from swarmpy.deploy.images import StackImages
from swarmpy.deploy.project import OptionsError, convert_project, load_project
from swarmpy.deploy.project_name import choose_project_name
from swarmpy.deploy.secret_commands import run_secret_commands
from swarmpy.model.states import enum_name
from swarmpy.parsing.choices import parse_choice

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.builds import StackImage
    from swarmpy.compose.configs_secrets import StackConfigOrSecret
    from swarmpy.compose.convert import ConvertedStack
    from swarmpy.compose.diagnostics import StackDiagnostic
    from swarmpy.compose.files.load import LoadedStack
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.listener import DeployListener
    from swarmpy.model.deploys.stack_deploy import DeployTicket
    from swarmpy.model.workload.service import SourceRevision


@dataclass(frozen=True)
class DeployOptions:
    """The input of a deploy. The options are the flags of `swarmpy stack deploy`.

    Attributes:
        name: the name of the stack.
        directory: the directory in which the default Compose file is found, and at which `files` start.
        environ: the environment variables for interpolation, the builder, Git and the secrets' commands. They also
            locate the Docker config that has the registry credentials.
        files: the Compose files, as for `-c`.
        env_files: the files to read in place of `.env`, as for `--env-file`.
        services: if not empty, only these services are built and changed.
        allow_commands: run the commands of the files' secrets (`x-command`). Otherwise, such files are refused.
    """

    name: str
    directory: Path | str
    environ: Mapping[str, str] = field(repr=False)
    _: KW_ONLY
    files: Sequence[Path | str] = ()
    services: Sequence[str] = ()
    profiles: Sequence[str] = ()
    build: bool = False
    builder: str | None = None
    no_cache: bool = False
    pull: bool = False
    prune: bool = False
    resolve_image: str | None = None
    strict: bool = False
    detach: bool = False
    with_registry_auth: bool = False
    allow_commands: bool = False
    no_backup: bool = False
    allow_regressions: bool = False
    start_empty: bool = False
    share_data: bool = False
    env_files: Sequence[Path | str] = ()

    def __post_init__(self) -> None:
        for names in (self.files, self.env_files, self.services, self.profiles):
            if isinstance(names, str) or not isinstance(names, Collection):
                raise OptionsError("files, env_files, services and profiles are lists: put a single name in a list too")
        for variable, text in self.environ.items():
            if not isinstance(text, str):
                raise OptionsError(f"the value of the variable {variable} must be a string: convert it with str()")
        policies = [enum_name(policy) for policy in ResolveImagePolicy]
        if self.resolve_image is not None and self.resolve_image not in policies:
            raise OptionsError(f"--resolve-image cannot be {self.resolve_image!r}: use one of {', '.join(policies)}")
        for flag, value in {"--builder": self.builder, "--no-cache": self.no_cache, "--pull": self.pull}.items():
            if value and not self.build:
                raise OptionsError(f"{flag} needs --build")
        if self.prune and self.services:
            raise OptionsError("--prune concerns the whole stack, so it cannot be combined with the names of services")


@dataclass(frozen=True)
class MigrationOptions:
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
        upgrade_command: returns the command that gives the named services the image that their tag has moved to.
        started_at: the Unix time before the files were read.
        has_resolve_flag: the user has passed `--resolve-image`, which overrides each service's `pull_policy`.
        unset_variables: the variables that the files use but that are not set, and so became empty strings.
        misplaced_keys: the warnings about misplaced or misspelled `x-swarmpy` keys, which have been reported.
        whole: all services of the files if only some were chosen, and otherwise empty.
        ticket: marks when the deploy started. It is set only if it had to be taken before the secrets' commands ran.
        takes_new_images: the user has passed `--resolve-image always`.
        take_over: set by `--adopt`. It is called after the checks and the build, and before the first change.
    """

    name: str
    desired: ConvertedStack
    data: Sequence[StackConfigOrSecret]
    images: StackImages
    resolver_factory: Callable[[Client], ServiceImageResolver]
    upgrade_command: Callable[..., str]
    environ: Mapping[str, str] = field(repr=False)
    working_directory: Path
    started_at: float
    has_resolve_flag: bool = False
    prune: bool = False
    strict: bool = False
    detach: bool = False
    quiet: bool = False
    unset_variables: tuple[str, ...] = ()
    misplaced_keys: Sequence[StackDiagnostic] = ()
    whole: Sequence[StackService] = ()
    ticket: DeployTicket | None = None
    no_backup: bool = False
    allow_regressions: bool = False
    takes_new_images: bool = False
    migration: MigrationOptions = MigrationOptions()
    take_over: Callable[[Client], Awaitable[None]] | None = None


async def read_request(
    listener: DeployListener,
    client: Client,
    options: DeployOptions,
    *,
    upload: bool,
    adoption: MigrationOptions | None = None,
) -> DeployRequest:
    """Read the Compose files, and get the data of their secrets and configs.

    Call it before `listener.start`, since progress rows would be drawn over the prompts of secret commands.

    Args:
        upload: see `StackImages`.
        adoption: the flags that only `--adopt` has.
    """
    name, environ, cwd, started_at = options.name, options.environ, _directory(options), listener.console.now()
    loaded, source = await _load(listener, client, options)
    stack = await convert_project(listener, environ, loaded, name, strict=options.strict, build=options.build)
    desired = _selected_stack(stack, options)
    whole = stack.services if len(desired.services) < len(stack.services) else []
    building = (options.build, options.builder, upload, listener.is_quiet)
    images = StackImages(listener, environ, name, loaded.directory, *building, source, whole)
    policy = parse_choice(options.resolve_image or "always", ResolveImagePolicy)
    # Record the start first: a secret's command may wait minutes for a password, and a later deploy must still win.
    ticket = await client.deploys.steps.ticket() if upload and any(item.command for item in desired.data) else None
    data = await run_secret_commands(listener, environ, desired.data, is_allowed=options.allow_commands)
    return DeployRequest(
        name,
        desired,
        await listener.console.run_blocking(partial(load_data, data, [service.spec for service in desired.services])),
        images,
        lambda client: ServiceImageResolver(listener, environ, client, policy, with_auth=options.with_registry_auth),
        partial(_upgrade_command, options),
        environ,
        cwd,
        started_at,
        has_resolve_flag=options.resolve_image is not None,
        prune=options.prune,
        strict=options.strict,
        detach=options.detach,
        quiet=listener.is_quiet,
        unset_variables=tuple(dict.fromkeys(diagnostic.variable for diagnostic in loaded.found if diagnostic.variable)),
        misplaced_keys=loaded.misplaced_keys,
        whole=whole,
        ticket=ticket,
        no_backup=options.no_backup,
        allow_regressions=options.allow_regressions,
        takes_new_images=options.resolve_image == "always",
        migration=_migration_options(options, loaded, adoption or MigrationOptions()),
    )


async def _load(
    listener: DeployListener, client: Client, options: DeployOptions
) -> tuple[LoadedStack, SourceRevision | None]:
    loaded, source = await load_project(
        listener,
        _directory(options),
        options.environ,
        list(map(str, options.files)),
        options.profiles,
        env_files=list(map(str, options.env_files)),
        project_name=options.name,
    )
    return await choose_project_name(listener, client, loaded, options.name), source


def _directory(options: DeployOptions) -> Path:
    return Path(options.directory).absolute()


def _selected_stack(stack: ConvertedStack, options: DeployOptions) -> ConvertedStack:
    """Return the services that the options select, with the build flags applied to their images."""
    selected = select_services(stack, options.services)
    return replace(selected, images=tuple(_with_build_flags(image, options) for image in selected.images))


def _file_flags(options: DeployOptions) -> list[str]:
    """Return the flags that make another command read the same files, with the same profiles."""
    files = (word for file in options.files for word in ("-c", str(file)))
    env_files = (word for file in options.env_files for word in ("--env-file", str(file)))
    return [*files, *env_files, *(word for profile in options.profiles for word in ("--profile", profile))]


def _upgrade_command(options: DeployOptions, *services: str) -> str:
    """Return the command that updates services to the latest image with the same tag."""
    words = ["swarmpy", "stack", "deploy", "--resolve-image", "always", *_file_flags(options)]
    words += ["--with-registry-auth"] if options.with_registry_auth else []
    words += ["--allow-commands"] if options.allow_commands else []
    return shlex.join([*words, options.name, *services])


def _migration_options(options: DeployOptions, loaded: LoadedStack, adoption: MigrationOptions) -> MigrationOptions:
    named = loaded.document.mapping.get("name")
    derived = loaded.variables.get(PROJECT_NAME_VARIABLE) or (named and named.value) or loaded.directory.name
    projects = (options.name.lower(), re.sub(r"[^-_a-z0-9]", "", str(derived).lower()).lstrip("-_"))
    words = _file_flags(options)
    if adoption.project:
        words += ["--from-project", adoption.project]
    if adoption.node:
        words += ["--from-node", adoption.node]
    if options.build:
        words.append("--build")
    if options.with_registry_auth:
        words.append("--with-registry-auth")
    return replace(
        adoption,
        projects=tuple(dict.fromkeys(filter(None, projects))),
        arguments=(*words, options.name),
        start_empty=options.start_empty,
        share_data=options.share_data,
    )


def _with_build_flags(image: StackImage, options: DeployOptions) -> StackImage:
    build = image.build
    return replace(
        image, build=replace(build, no_cache=build.no_cache or options.no_cache, pull=build.pull or options.pull)
    )
