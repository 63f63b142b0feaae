"""Parsing of a BuildKit solve request's Dockerfile frontend attributes into buildah options."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from types import MappingProxyType
from typing import Final, NamedTuple

from swarmpy.docker_json.build_request import BuildOptions, parse_output_types
from swarmpy.errors import Code, SwarmError
from swarmpy.registry.names import IMAGE_CONTEXT_PREFIX

FRONTEND: Final = "dockerfile.v0"

_CONTEXT: Final = "context"
_DOCKERFILE: Final = "dockerfile"
_BUILDKIT_ARG_PREFIX: Final = "BUILDKIT_"  # build arguments with this prefix configure BuildKit itself
_LOCAL: Final = "local:"
_INPUT: Final = "input:"
_UPLOAD: Final = "http://buildkit-session/"
_VALUE_OPTIONS: Final = ("cgroup-parent", "shm-size", "target")
_NONE: Final[Mapping[str, str]] = MappingProxyType({})


class BuildClientDirectory(NamedTuple):
    """A directory on the client: its name there, and the session that serves it."""

    name: str
    session: str


@dataclass(frozen=True)
class BuildInputs:
    """The input locations of a build.

    `session` is the ID of the client session that serves all inputs except directories. `upload` is an archive that
    replaces `context` and `dockerfile`. `contexts` (directories) and `images` (`docker-image://NAME`) are the
    additional build contexts, by their names in the Dockerfile.
    """

    session: str
    context: BuildClientDirectory
    dockerfile: BuildClientDirectory
    upload: str = ""
    contexts: Mapping[str, BuildClientDirectory] = field(default_factory=dict)
    images: Mapping[str, str] = field(default_factory=dict)

    @classmethod
    def default(cls, session: str) -> BuildInputs:
        """Return inputs with the default directory names, `context` and `dockerfile`."""
        return cls(session, BuildClientDirectory(_CONTEXT, session), BuildClientDirectory(_DOCKERFILE, session))


def parse_solve_request(
    attributes: Mapping[str, str],
    session: str,
    output: str = "",
    names: str = "",
    inputs: Mapping[str, str] = _NONE,
) -> tuple[BuildOptions, BuildInputs]:
    """Parse a solve request into the build options and the input locations.

    Args:
        session: the ID of the client's session.
        output: the exporter type.
        names: comma-separated image names.
        inputs: results of other builds (`docker-image://NAME`), by the client's names for them.

    Raises:
        SwarmError: NOT_SUPPORTED, naming the feature.
    """
    if "requestid" in attributes:
        raise _unsupported(
            f"unsupported request {attributes['requestid']}: only builds are supported, not Dockerfile subrequests"
        )
    upload = attributes.get(_CONTEXT, "")
    if upload and not upload.startswith(_UPLOAD):
        raise _unsupported("remote build contexts are not supported: build from a local directory")
    options = BuildOptions(
        dockerfile=attributes.get("filename", ""),
        names=tuple(name for name in names.split(",") if name),
        arguments={
            name: value
            for name, value in _with_prefix(attributes, "build-arg:").items()
            if not name.startswith(_BUILDKIT_ARG_PREFIX)
        },
        platform=attributes.get("platform", ""),
        refresh=attributes.get("image-resolve-mode") == "pull",
        quiet=False,
        options=tuple(_options(attributes)),
        output=parse_output_types([output]),
    )

    return options, _parse_inputs(attributes, session, upload.removeprefix(_UPLOAD), inputs)


def _parse_inputs(attributes: Mapping[str, str], session: str, upload: str, inputs: Mapping[str, str]) -> BuildInputs:
    """Parse the input locations of a build from the frontend attributes."""

    def client_directory(name: str) -> BuildClientDirectory:
        return BuildClientDirectory(name, attributes.get(f"local-sessionid:{name}", session))

    directories, images = {}, {}
    for name, location in _with_prefix(attributes, "context:").items():
        if location.startswith(_LOCAL):
            directories[name] = client_directory(location.removeprefix(_LOCAL))
        elif location.startswith(IMAGE_CONTEXT_PREFIX):
            images[name] = location
        elif location.startswith(_INPUT) and location.removeprefix(_INPUT) in inputs:
            images[name] = inputs[location.removeprefix(_INPUT)]
        else:
            raise _unsupported(f"the context {name!r} ({location}) is neither a directory nor an image")
    return BuildInputs(
        session=session,
        context=client_directory(attributes.get("contextkey", _CONTEXT)),
        dockerfile=client_directory(attributes.get("dockerfilekey", _DOCKERFILE)),
        upload=upload,
        contexts=directories,
        images=images,
    )


def _options(attributes: Mapping[str, str]) -> Iterator[str]:
    if "no-cache" in attributes:  # may list stages, but buildah can only disable the cache for all
        yield "--no-cache"
    yield from (f"--{key}={attributes[key]}" for key in _VALUE_OPTIONS if attributes.get(key))
    yield from (f"--label={name}={value}" for name, value in _with_prefix(attributes, "label:").items())
    for entry in filter(None, attributes.get("add-hosts", "").split(",")):
        yield f"--add-host={entry.replace('=', ':', 1)}"
    yield from (f"--ulimit={ulimit}" for ulimit in attributes.get("ulimit", "").split(",") if ulimit)
    if network := attributes.get("force-network-mode"):
        yield f"--network={network}"


def _with_prefix(attributes: Mapping[str, str], prefix: str) -> dict[str, str]:
    """Return the attributes whose keys start with `prefix`, with the prefix removed."""
    return {key.removeprefix(prefix): value for key, value in attributes.items() if key.startswith(prefix)}


def _unsupported(message: str) -> SwarmError:
    return SwarmError(Code.NOT_SUPPORTED, message)
