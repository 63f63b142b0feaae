"""A container's command line, environment and working directory, following Docker's rules."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from swarmpy.errors import invalid
from swarmpy.model.spec.service_spec import ContainerSpec
from swarmpy.reasons import Reason
from swarmpy.worker.oci.inputs import ImageDefaults

DEFAULT_PATH: Final = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
INIT_TARGET: Final = "/sbin/docker-init"
_NO_ENTRYPOINT: Final = ("",)


def build_argv(container: ContainerSpec, image: ImageDefaults) -> tuple[str, ...]:
    """Return the container's full argv, prefixed with the init process if `init` is set."""
    command_line = resolve_command(container, image)
    return (INIT_TARGET, "--", *command_line) if container.init else command_line


def resolve_command(container: ContainerSpec, image: ImageDefaults) -> tuple[str, ...]:
    """Return the program and its arguments.

    `command` overrides the image's entrypoint and discards its Cmd. `args` overrides Cmd. An entrypoint of `[""]` means
    no entrypoint.

    Raises:
        SwarmError: INVALID_ARGUMENT if neither the service nor the image has a command.
    """
    entrypoint = container.command or image.entrypoint or ()
    arguments = container.args or (() if container.command else image.cmd or ())
    command_line = (*(() if entrypoint == _NO_ENTRYPOINT else entrypoint), *arguments)
    if not command_line:
        raise invalid("no command specified by the image or the service; give a command", Reason.INVALID_COMMAND)
    return command_line


def build_env(
    image: ImageDefaults,
    node_env: Mapping[str, str],
    service_env: Iterable[tuple[str, str]],
    unset_names: Collection[str] = (),
) -> dict[str, str]:
    """Merge the environment variables of the image, swarmpy and the service. Later ones take precedence.

    Args:
        unset_names: names of image variables to omit.
        node_env: the variables that swarmpy sets for the task.
        service_env: the service's variables, with placeholders expanded.
    """
    env = {"PATH": DEFAULT_PATH}
    for pair in image.env:
        name, equals, value = pair.partition("=")
        if equals and name and name not in unset_names:
            env[name] = value
    env.update(node_env)
    env.update(service_env)
    return env


def resolve_workdir(container: ContainerSpec, image: ImageDefaults) -> str:
    """Return the absolute working directory. The runtime creates it if it is missing."""
    chosen = container.workdir or image.working_dir or "/"
    return chosen if chosen.startswith("/") else f"/{chosen}"
