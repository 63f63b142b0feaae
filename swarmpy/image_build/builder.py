"""Runs one build: supplies base images to buildah, builds, and imports the result into the node."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import json
import posixpath
import re
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from swarmpy.client.images import pieces_of
from swarmpy.daemon.node_address import primary_address
from swarmpy.errors import Code, SwarmError, invalid, precondition
from swarmpy.image_build.base_images import BaseImageProvider, BaseImages, find_local_image
from swarmpy.image_build.base_images import CredentialsProvider as CredentialsProvider
from swarmpy.image_build.buildah import Buildah
from swarmpy.image_build.cache import marker_name
from swarmpy.image_build.context import change_digest, parse_patterns, read_build_file
from swarmpy.image_build.export import export_image, write_archive
from swarmpy.image_build.mount_targets import StageState, needs_conversion, with_absolute_targets
from swarmpy.image_build.working_containers import removed_after_failure
from swarmpy.model.networking.network import HOST_GATEWAY
from swarmpy.parsing.dockerfile import (
    SCRATCH,
    DockerfileImageReference,
    image_uses,
    needed_stages,
    platform_arguments,
    with_explicit_bases,
    with_mount_digests,
)
from swarmpy.registry.manifests import LAYERS, Descriptor, oci_layer_type
from swarmpy.registry.names import IMAGE_CONTEXT_PREFIX
from swarmpy.registry.platforms import Platform, host_platform, parse_platform
from swarmpy.registry.reference import Reference, parse_reference
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.digest import hex_digest

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.spec.image import ImageLayer

_TARGET: Final = "--target="
_IGNORE_FILE: Final = "--ignorefile="
_IGNORE_NAMES: Final = (".containerignore", ".dockerignore")
_RESULT_DESCRIPTION: Final = "the build result"
_CAPABILITIES: Final = ("AUDIT_WRITE", "MKNOD", "NET_RAW")
"""Capabilities that Docker's build steps have by default but buildah's do not."""


@dataclass(frozen=True)
class BuildSpec:
    """The inputs and options of a build.

    Attributes:
        context: a directory or a URL.
        file: the Dockerfile; empty for the default in the context.
        contexts: additional build contexts by name, as directories or `docker-image://NAME`.
        arguments: the values of ARGs.
        refresh: whether to pull newer base images.
        options: extra buildah arguments.
        output: where buildah writes the resulting files (`type=local,dest=PATH`); empty to import an image instead.
        whole_context: fetches and returns the whole context, if `context` has only the paths that the Dockerfile names.
    """

    context: Path | str
    names: Sequence[Reference] = ()
    file: str = ""
    contexts: Mapping[str, str] = field(default_factory=dict)
    arguments: Mapping[str, str] = field(default_factory=dict)
    platform: str = ""
    refresh: bool = False
    options: Sequence[str] = ()
    output: str = ""
    whole_context: Callable[[], Awaitable[Path]] | None = None


@contextlib.asynccontextmanager
async def context_directory(parent: Path) -> AsyncIterator[Path]:
    """Yield a temporary directory for a client's files. An OSError becomes a FAILED_PRECONDITION error."""
    try:
        directory = tempfile.TemporaryDirectory(prefix="build-", dir=parent)
        try:
            yield Path(directory.name)
        finally:
            await run_to_completion(asyncio.to_thread(directory.cleanup))  # a large context takes seconds
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise precondition(f"cannot store the build files on the node: {error.filename or 'disk'}: {reason}") from error


async def build(
    client: Client, buildah: Buildah, spec: BuildSpec, credentials: CredentialsProvider, temp_dir: Path | None = None
) -> str:
    """Build an image and import it under its names; return its ID, or an empty string if `spec.output` is set.

    Args:
        temp_dir: the directory for temporary image archives; None for the system's temporary directory.

    Raises:
        SwarmError: a step fails, or a base image is unavailable.
    """
    first_name = str(spec.names[0]) if spec.names else ""
    platform = _parse_target_platform(spec.platform)
    if first_name and not spec.output:
        spec = replace(spec, options=(*spec.options, f"--tag={marker_name(first_name)}"))
    with tempfile.TemporaryDirectory(prefix="swarmpy-build-", dir=temp_dir) as temporary:
        directory = Path(temporary)
        bases = BaseImageProvider(client, buildah, credentials, directory, refresh=spec.refresh)
        built = await run_build(buildah, spec, bases, directory)
        if spec.output:
            return ""
        # Layers that buildah took from its cache are usually in the previous image of this name, which the node has.
        previous = await find_local_image(client, first_name, str(platform)) if first_name else None
        stored = _describe_layers([*(previous.layers if previous else ()), *bases.layers])
        try:
            loaded = await _load(client, buildah, built, first_name, stored, directory / "new")
        except SwarmError as error:
            if error.code is not Code.CORRUPT or not stored:
                raise
            # The node no longer has one of the layers: its image was removed during the build.
            loaded = await _load(client, buildah, built, first_name, {}, directory / "all")
    for extra_name in spec.names[1:]:
        await client.images.tag(first_name, str(extra_name))
    return (await client.images.get(first_name or loaded[0])).image.id


async def run_build(buildah: Buildah, spec: BuildSpec, bases: BaseImages, directory: Path) -> str:
    """Build an image in buildah's storage, and return its ID there; an empty string if `spec.output` is set."""
    first_name = str(spec.names[0]) if spec.names else ""
    platform, id_file = _parse_target_platform(spec.platform), directory / "id"
    spec = await asyncio.to_thread(_with_ignore_file, spec, directory)
    spec, has_all = await _provide_bases(buildah, spec, platform, bases, directory)
    async with removed_after_failure(buildah) as options:
        arguments = _build_arguments(spec, first_name, platform, id_file, may_pull=not has_all)
        await buildah.run("build", *options, *arguments)
    if spec.output:
        return ""
    return (await asyncio.to_thread(id_file.read_text, encoding="ascii")).strip().removeprefix("sha256:")


async def _load(
    client: Client, buildah: Buildah, image_id: str, name: str, stored: Mapping[str, Descriptor], directory: Path
) -> list[str]:
    """Copy an image from buildah to the node, skipping the layers in `stored`. Return the image's names on the node."""
    image = await export_image(buildah, image_id, directory, stored)
    archive = directory / "image.tar"
    await asyncio.to_thread(write_archive, archive, image, stored)
    with await asyncio.to_thread(archive.open, "rb") as opened:
        return await client.images.load(pieces_of(opened, _RESULT_DESCRIPTION), name=name, source=_RESULT_DESCRIPTION)


def _describe_layers(layers: Sequence[ImageLayer]) -> dict[str, Descriptor]:
    """Return OCI descriptors of a node's layers by diff ID. Layers of an unknown media type are left out."""
    return {
        layer.diff_id: Descriptor(oci_layer_type(layer.media_type), layer.digest, layer.stored_bytes)
        for layer in layers
        if layer.media_type in LAYERS
    }


def _build_arguments(
    spec: BuildSpec, first_name: str, platform: Platform, id_file: Path, *, may_pull: bool
) -> Sequence[str]:
    """Return the arguments of `buildah build` for an image tagged `first_name`, whose ID is written to `id_file`."""
    return (
        # Docker's format, because OCI's has no health checks; `--layers` enables the build cache.
        *("--format", "docker", "--layers", "--iidfile", str(id_file)),
        *(("--tag", first_name) if first_name else ()),
        *(("--file", spec.file) if spec.file else ()),
        *(("--platform", str(platform)) if platform != host_platform() else ()),
        # By default buildah would check registries for newer base images, and hang on unreachable ones.
        "--pull=missing" if may_pull else "--pull=never",
        "--identity-label=false",
        *(f"--cap-add={name}" for name in _CAPABILITIES),
        *(f"--build-arg={name}={value}" for name, value in spec.arguments.items()),
        *(f"--build-context={name}={location}" for name, location in spec.contexts.items()),
        *map(_resolve_host_gateway, spec.options),
        *((f"--output={spec.output}",) if spec.output else ()),
        str(spec.context),
    )


def _resolve_host_gateway(option: str) -> str:
    """Replace `host-gateway` in an `--add-host` option with this node's address; not every buildah supports it."""
    if option.startswith("--add-host=") and option.endswith(f":{HOST_GATEWAY}"):
        return f"{option.removesuffix(HOST_GATEWAY)}{primary_address()}"
    return option


def _parse_target_platform(text: str) -> Platform:
    """Parse the target platform, which defaults to the host's. Multi-platform builds are rejected."""
    platforms = {parse_platform(each) for each in text.split(",") if each} or {host_platform()}
    if len(platforms) > 1:
        raise invalid(f"cannot build for several platforms at once ({text}): run one build for each")
    return platforms.pop()


def _find_dockerfile(spec: BuildSpec) -> Path | None:
    """Return the file that buildah will read; None if that is standard input or does not exist."""
    names = (spec.file,) if spec.file else ("Containerfile", "Dockerfile")
    return next((path for name in names if (path := Path(spec.context, name)).is_file()), None)


async def _provide_bases(
    buildah: Buildah, spec: BuildSpec, platform: Platform, bases: BaseImages, directory: Path
) -> tuple[BuildSpec, bool]:
    """Supply the base images to buildah.

    Return the `BuildSpec` to build with, and whether all the images that the build needs are known in advance.
    """
    file = await asyncio.to_thread(_find_dockerfile, spec)
    text = "" if file is None else await asyncio.to_thread(read_build_file, file)
    arguments = {**platform_arguments(host_platform(), platform), **spec.arguments}
    target = next((each.removeprefix(_TARGET) for each in reversed(spec.options) if each.startswith(_TARGET)), "")
    uses = (
        *await asyncio.to_thread(image_uses, text, arguments, spec.contexts, target=target),
        *(
            DockerfileImageReference(location.removeprefix(IMAGE_CONTEXT_PREFIX))
            for location in spec.contexts.values()
            if IMAGE_CONTEXT_PREFIX in location
        ),
    )
    platforms = {use: parse_platform(use.platform) if use.platform else platform for use in uses if use.is_resolved}
    # buildah stores one image per name, so each additional platform of an image needs an alias.
    primary_platforms: dict[str, Platform] = {}
    aliases: dict[DockerfileImageReference, str] = {}
    provided: set[tuple[str, Platform]] = set()
    for use in sorted(platforms, key=lambda use: platforms[use] != platform):
        name = str(parse_reference(use.name))
        if primary_platforms.setdefault(name, platforms[use]) != platforms[use]:
            aliases[use] = f"localhost/swarmpy-base:{hex_digest(f'{name} {platforms[use]}')}"
        if (name, platforms[use]) not in provided:
            provided.add((name, platforms[use]))
            await bases.provide(use.name, str(platforms[use]), aliases.get(use, ""))
    has_all = file is not None and all(use.is_resolved for use in uses) and not bases.have_triggers
    if spec.whole_context is not None and not has_all:  # a base image's ONBUILD instructions may read any file
        spec = replace(spec, context=await spec.whole_context())
    explicit = text
    if await asyncio.to_thread(needs_conversion, text) and await _needs_absolute_targets(buildah):
        states: dict[int, StageState | int] = {}
        for number, (base, *_) in (await asyncio.to_thread(needed_stages, text, arguments, target)).items():
            if isinstance(base, int):
                states[number] = base
            else:
                states[number] = await _image_state(buildah, aliases.get(base, base.name), spec)
        explicit = await asyncio.to_thread(with_absolute_targets, text, arguments, states)
    explicit = await asyncio.to_thread(with_explicit_bases, explicit, arguments, aliases)
    explicit = await asyncio.to_thread(_with_mount_digests, explicit, spec)
    if explicit != text:
        rewritten = directory / "Dockerfile"
        await asyncio.to_thread(rewritten.write_text, explicit, "utf-8", "surrogateescape")
        spec = replace(spec, file=str(rewritten))
    return spec, has_all


async def _needs_absolute_targets(buildah: Buildah) -> bool:
    version = re.match(r"buildah version (\d+)\.(\d+)", await buildah.capture("--version"))
    return version is not None and (int(version[1]), int(version[2])) <= (1, 28)


async def _image_state(buildah: Buildah, name: str, spec: BuildSpec) -> StageState:
    """Return the initial state of a stage based on the image `name`.

    The state is unknown if buildah lacks the image.
    """
    if name == SCRATCH:
        return StageState.of_image({})
    if name in spec.contexts and not spec.contexts[name].startswith(IMAGE_CONTEXT_PREFIX):
        return StageState()
    image = spec.contexts.get(name, name).removeprefix(IMAGE_CONTEXT_PREFIX)
    try:
        found = json.loads(await buildah.capture("inspect", "--type", "image", "--", image))
    except SwarmError:
        return StageState()
    return StageState.of_image(json.loads(found["Config"]).get("config") or {})


def _with_mount_digests(dockerfile: str, spec: BuildSpec) -> str:
    directories = {"": spec.context, **spec.contexts}
    of_path = functools.cache(change_digest)

    def digest(origin: str | None, source: str) -> str:
        if origin is None:  # the mount is from another stage, which may depend on any input of the build
            return ascii((dockerfile, spec.arguments, [of_path(Path(directory)) for directory in directories.values()]))
        if origin not in directories:
            return ""
        inside = "" if set(source) & set("$\"'") else posixpath.normpath(f"/{source}").lstrip("/")
        return of_path(Path(directories[origin], inside))

    return with_mount_digests(dockerfile, digest)


def _with_ignore_file(spec: BuildSpec, directory: Path) -> BuildSpec:
    """Return the `BuildSpec` with a normalized copy of its ignore file: buildah misreads `! path` and `!/path`."""
    if any(option.startswith(_IGNORE_FILE) for option in spec.options):
        return spec
    file = _find_dockerfile(spec)
    siblings = [file.with_name(file.name + suffix) for suffix in _IGNORE_NAMES] if file else []
    found = next(
        (path for path in (*siblings, *(Path(spec.context, n) for n in _IGNORE_NAMES)) if path.is_file()), None
    )
    if found is None:
        return spec
    copy = directory / "ignore"
    copy.write_text("\n".join(parse_patterns(read_build_file(found))), "utf-8", "surrogateescape")
    return replace(spec, options=(*spec.options, f"{_IGNORE_FILE}{copy}"))
