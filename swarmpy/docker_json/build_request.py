"""Parsing of the `POST /build` query into buildah options."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from swarmpy.docker_json.fields import JsonObject
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.util import lenient_json

SESSION_REMOTE: Final = "client-session"
"""The value of `remote` when a BuildKit client sends the build context through its session."""
_DEFAULT_NETWORKS: Final = ("", "default", "bridge")
_BOOLEAN_OPTIONS: Final[Mapping[str, str]] = {"forcerm": "force-rm", "nocache": "no-cache", "squash": "squash"}
_VALUE_OPTIONS: Final[Mapping[str, str]] = {
    "cgroupparent": "cgroup-parent",
    "cpuperiod": "cpu-period",
    "cpuquota": "cpu-quota",
    "cpusetcpus": "cpuset-cpus",
    "cpusetmems": "cpuset-mems",
    "cpushares": "cpu-shares",
    "memory": "memory",
    "memswap": "memory-swap",
    "shmsize": "shm-size",
    "target": "target",
}
_UNSET: Final = ("", "0")
_IMAGE_OUTPUTS: Final = ("", "moby", "image", "cacheonly")
"""Output types that produce an image on the node. A build that requests no output produces one too."""
_FILE_OUTPUTS: Final = ("local", "tar")


@dataclass(frozen=True)
class BuildOptions:
    """A parsed build request.

    `dockerfile` is a path in the context, empty for the default. `options` are extra buildah arguments. `output` is
    `local` or `tar` to send the resulting files to the client, or empty to store an image on the node.
    """

    dockerfile: str
    names: tuple[str, ...]
    arguments: Mapping[str, str]
    platform: str
    refresh: bool
    quiet: bool
    options: tuple[str, ...]
    output: str = ""


def parse_build_query(query: Callable[[str], Sequence[str]], flag: Callable[[str], bool]) -> BuildOptions:
    """Parse the query of `POST /build`.

    Args:
        query: returns all values of a parameter.
        flag: returns a boolean parameter.

    Raises:
        SwarmError: INVALID_ARGUMENT or NOT_SUPPORTED, naming the parameter.
    """

    def text(key: str) -> str:
        return next(iter(query(key)), "")

    if text("remote") not in ("", SESSION_REMOTE):
        raise SwarmError(
            Code.NOT_SUPPORTED, "remote: remote build contexts are not supported: send the context with the request"
        )
    outputs = JsonObject({"outputs": _parse_json(text("outputs"), "outputs")}).get_objects("outputs")
    arguments = _parse_string_map(text("buildargs"), "buildargs")
    return BuildOptions(
        dockerfile=text("dockerfile"),
        names=tuple(name for name in query("t") if name),
        arguments={name: value for name, value in arguments.items() if value is not None},
        platform=text("platform"),
        refresh=flag("pull"),
        quiet=flag("q"),
        options=(
            *(f"--{option}" for key, option in _BOOLEAN_OPTIONS.items() if flag(key)),
            *(f"--{option}={text(key)}" for key, option in _VALUE_OPTIONS.items() if text(key) not in _UNSET),
            *(f"--label={name}={value or ''}" for name, value in _parse_string_map(text("labels"), "labels").items()),
            *(f"--add-host={entry}" for entry in query("extrahosts")),
            *(f"--ulimit={ulimit}" for ulimit in _parse_ulimits(text("ulimits"))),
            *([f"--network={text('networkmode')}"] if text("networkmode") not in _DEFAULT_NETWORKS else []),
        ),
        output=parse_output_types([row.get_str("Type") for row in outputs]),
    )


def parse_output_types(kinds: Sequence[str]) -> str:
    """Map the requested output types to a value for `BuildOptions.output`.

    Raises:
        SwarmError: NOT_SUPPORTED, a type or the combination is not supported.
    """
    wanted = {"" if kind in _IMAGE_OUTPUTS else kind for kind in kinds} or {""}
    if len(wanted) > 1 or not wanted <= {"", *_FILE_OUTPUTS}:
        named = " and ".join(kinds)
        raise SwarmError(
            Code.NOT_SUPPORTED,
            f"output: {named} is not supported: build either an image on this node, or files with `local` or `tar`",
        )
    return wanted.pop()


def _parse_string_map(text: str, key: str) -> dict[str, str | None]:
    found = _parse_json(text, key)
    if not isinstance(found or {}, Mapping):
        raise invalid(f"{key} is not a JSON object")
    return {name: None if value is None else str(value) for name, value in (found or {}).items()}


def _parse_ulimits(text: str) -> Iterator[str]:
    for row in JsonObject({"ulimits": _parse_json(text, "ulimits")}).get_objects("ulimits"):
        yield f"{row.get_str('Name')}={row.get_int('Soft')}:{row.get_int('Hard')}"


def _parse_json(text: str, key: str) -> Any:
    try:
        return lenient_json.parse(text) if text else None
    except ValueError as error:
        raise invalid(f"{key} is not JSON: {error}") from error
