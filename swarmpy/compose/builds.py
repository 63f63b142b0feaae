"""Compose's `build` sections: what `stack deploy --build` builds, and which services share each image."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from graphlib import TopologicalSorter
from pathlib import Path
from typing import Final

from swarmpy.compose import values
from swarmpy.compose.configs_secrets import SECRET, parse_data_declarations
from swarmpy.compose.diagnostics import StackDiagnostics, did_you_mean
from swarmpy.compose.files.paths import is_remote_context
from swarmpy.compose.files.tree import YamlNode
from swarmpy.compose.order import StackService, find_cycle
from swarmpy.compose.schema import check_build_schema
from swarmpy.compose.service.secret_variables import written_references
from swarmpy.errors import SwarmError, invalid
from swarmpy.model.spec.service_spec import Ulimit
from swarmpy.model.spec.swarm_image import image_name
from swarmpy.model.states import Runtime
from swarmpy.parsing.dockerfile import image_uses
from swarmpy.registry.platforms import Platform, parse_platform
from swarmpy.registry.reference import parse_reference
from swarmpy.util.encodings import decode_text

Keys = dict[str, YamlNode]

SERVICE_CONTEXT: Final = "service:"
"""The prefix of an additional context that is the image of another service."""

_DOCKERFILES: Final = ("Dockerfile", "dockerfile", "Containerfile")
_SECRET_ID: Final = re.compile(r"[^,\"\s]+")


@dataclass(frozen=True)
class BuildSecret:
    """A secret that build steps may mount. Its value is in `file` or, without one, in `text`."""

    id: str
    file: Path | None = None
    text: str = field(default="", repr=False)


@dataclass(frozen=True)
class ComposeBuild:
    """A Compose `build` section, with a field for each key. Equal sections produce the same image.

    `context` is an absolute path or a URL, and `dockerfile` is relative to it. Without `platforms`, the image is built
    for the platforms of the swarm's nodes.
    """

    context: str
    dockerfile: str = "Dockerfile"
    dockerfile_inline: str = ""
    args: Mapping[str, str] = field(default_factory=dict)
    target: str = ""
    secrets: tuple[BuildSecret, ...] = ()
    ssh: tuple[str, ...] = ()
    additional_contexts: Mapping[str, str] = field(default_factory=dict)
    labels: Mapping[str, str] = field(default_factory=dict)
    platforms: tuple[Platform, ...] = ()
    network: str = ""
    extra_hosts: tuple[str, ...] = ()
    shm_size: int = 0
    ulimits: tuple[Ulimit, ...] = ()
    entitlements: tuple[str, ...] = ()
    pull: bool = False
    no_cache: bool = False
    no_cache_filter: tuple[str, ...] = ()
    cache_from: tuple[str, ...] = field(default=(), compare=False)
    cache_to: tuple[str, ...] = field(default=(), compare=False)
    tags: tuple[str, ...] = field(default=(), compare=False)

    @property
    def base_services(self) -> dict[str, str]:
        """The services whose images are additional contexts, by the context's name."""
        contexts = self.additional_contexts.items()
        return {
            name: location.removeprefix(SERVICE_CONTEXT)
            for name, location in contexts
            if location.startswith(SERVICE_CONTEXT)
        }


@dataclass(frozen=True)
class StackImage:
    """An image that a stack builds.

    `services` are the short names of the services that run the image. The first service has the `build` section.
    """

    build: ComposeBuild
    services: tuple[str, ...]

    @property
    def name(self) -> str:
        return image_name(self.services[0])


def parse_builds(
    document: YamlNode, directory: Path, environ: Mapping[str, str], diagnostics: StackDiagnostics
) -> dict[str, ComposeBuild]:
    """Parse the services' `build` sections, by short name, and check that the files that they name exist.

    Args:
        environ: supplies arguments that are listed without a value, and secrets with an `environment` key.
    """
    services = {name: node.mapping for name, node in _section(document, "services").items() if has_build(node)}
    builds = {}
    for name, keys in services.items():
        node, path = keys["build"], f"services.{name}.build"
        if isinstance(node.value, str):
            node = YamlNode({"context": node}, node.location)
        diagnostics.extend(check_build_schema(node, path))
        own = node.value if isinstance(node.value, dict) else {}
        platform = diagnostics.read(keys, "platform", f"services.{name}", _parse_platform)
        build = replace(
            _parse_build(own, path, directory, environ, diagnostics),
            secrets=_parse_secrets(own, path, document, directory, environ, diagnostics),
        )
        builds[name] = replace(build, platforms=build.platforms or ((platform,) if platform else ()))
        _check_files(builds[name], node, path, diagnostics)
    _check_base_services(builds, services, diagnostics)
    return builds


def has_build(service: YamlNode) -> bool:
    return "build" in service.mapping and service.mapping["build"].value is not None


def group_builds(
    stack: str, builds: Mapping[str, ComposeBuild], services: Sequence[StackService]
) -> tuple[StackImage, ...]:
    """Return the distinct images that a stack builds, each with the services that run it.

    As in Compose, a service without `build` may use an image that another service builds. It names that image by the
    other service's `image` or, if there is none, as STACK-SERVICE.
    """
    names = {
        service.short: service.spec.task.container.image
        for service in services
        if service.spec.task.runtime is Runtime.CONTAINER
    }
    builds = {short: build for short, build in builds.items() if short in names}
    distinct: list[ComposeBuild] = []
    for build in builds.values():
        if build not in distinct:
            distinct.append(build)
    images, plain = [], [short for short in names if short not in builds]
    for build in distinct:
        builders = [short for short in builds if builds[short] == build]
        own_names = [names[short] for short in builders if names[short] and "@" not in names[short]]
        tags = dict.fromkeys((*own_names, *(tag for short in builders for tag in builds[short].tags)))
        defaults = [f"{stack}{mark}{short}:latest".lower() for short in builders if not names[short] for mark in "-_"]
        users = [short for short in plain if names[short] in (*tags, *defaults)]
        images.append(StackImage(replace(build, tags=tuple(tags)), (*builders, *users)))
    return tuple(images)


def in_build_order(images: Sequence[StackImage]) -> list[StackImage]:
    """Return the images in build order: each image comes after the images that it uses."""
    return [images[number] for number in TopologicalSorter(_base_images(images)).static_order()]


def with_base_images(images: Sequence[StackImage], wanted: Sequence[StackImage]) -> tuple[StackImage, ...]:
    """Return the `wanted` images, together with the stack's images that they use directly or indirectly."""
    bases = _base_images(images)
    if find_cycle(bases):  # ignore the cycle here: only `--build` needs the bases, and it reports cycles
        return tuple(wanted)
    needed = {number for number, image in enumerate(images) if image in wanted}
    for number in reversed(list(TopologicalSorter(bases).static_order())):
        if number in needed:
            needed.update(bases[number])
    return tuple(images[number] for number in sorted(needed))


def _base_images(images: Sequence[StackImage]) -> dict[int, list[int]]:
    """Map the index of each image to the indexes of its base images.

    A base image is an additional build context, or is named in the Dockerfile.
    """
    numbers = {short: number for number, image in enumerate(images) for short in image.services}
    bases = {
        n: [numbers[k] for k in image.build.base_services.values() if k in numbers] for n, image in enumerate(images)
    }
    tagged = {tag: number for number, image in enumerate(images) for tag in image.build.tags}
    for number, image in enumerate(images):
        for base in (tagged[name] for name in _named_images(image.build) if name in tagged):
            # Skip a base image that would form a cycle. The Dockerfile can then only mean an existing image with that
            # tag, not the result of this build.
            if not find_cycle({**bases, number: [*bases[number], base]}):
                bases[number].append(base)
    return bases


def _named_images(build: ComposeBuild) -> Iterator[str]:
    """Yield the images that a build's Dockerfile refers to.

    An unreadable Dockerfile or an invalid image name is ignored here, because the build reports it later.
    """
    text = build.dockerfile_inline
    if not text and not is_remote_context(build.context):
        with contextlib.suppress(OSError):
            text = decode_text(Path(build.context, build.dockerfile).read_bytes(), "replace")
    for use in image_uses(text, build.args, build.additional_contexts, target=build.target):
        with contextlib.suppress(SwarmError):
            yield parse_reference(use.name).familiar()


def without_build_secrets(document: YamlNode) -> YamlNode:
    """Return the document without the secrets that only builds use, which must not be sent to the swarm."""
    in_builds: set[str] = set()
    elsewhere: set[str] = set()
    for service in _section(document, "services").values():
        build = service.mapping["build"].value if has_build(service) else None
        if isinstance(build, dict) and "secrets" in build:
            in_builds.update(_scalars(build["secrets"]))
        for key in ("secrets", "x-swarmpy"):  # routes use secrets too
            elsewhere.update(_scalars(service.mapping[key]) if key in service.mapping else ())
        elsewhere.update(written_references(service.mapping).values())
    declared = _section(document, "secrets")
    if not (unused := (in_builds - elsewhere) & declared.keys()):
        return document
    kept = replace(document.mapping["secrets"], value={k: node for k, node in declared.items() if k not in unused})
    return replace(document, value={**document.mapping, "secrets": kept})


def _section(document: YamlNode, key: str) -> Keys:
    return document.mapping[key].mapping if key in document.mapping else {}


def _scalars(node: YamlNode) -> Iterator[str]:
    if isinstance(node.value, dict | list):
        for child in node.value.values() if isinstance(node.value, dict) else node.value:
            yield from _scalars(child)
    elif node.value is not None:
        yield values.text(node)


def _parse_build(
    keys: Keys, path: str, directory: Path, environ: Mapping[str, str], diagnostics: StackDiagnostics
) -> ComposeBuild:
    def text(key: str) -> str:
        return diagnostics.read(keys, key, path, values.text) or ""

    def texts(key: str) -> tuple[str, ...]:
        return diagnostics.read(keys, key, path, values.one_or_more) or ()

    def is_set(key: str) -> bool:
        return bool(diagnostics.read(keys, key, path, values.boolean))

    if text("dockerfile") and text("dockerfile_inline"):
        diagnostics.error(keys["dockerfile"], path, "has both dockerfile and dockerfile_inline: remove one")
    args = diagnostics.read(keys, "args", path, values.pairs) or {}
    inherited = {name: environ[name] for name, value in args.items() if value is None and name in environ}
    context = text("context") or str(directory)
    found = (name for name in _DOCKERFILES if not is_remote_context(context) and Path(context, name).is_file())
    return ComposeBuild(
        context=context,
        dockerfile=text("dockerfile") or next(found, _DOCKERFILES[0]),
        dockerfile_inline=text("dockerfile_inline"),
        args={**{name: value for name, value in args.items() if value is not None}, **inherited},
        target=text("target"),
        ssh=diagnostics.read(keys, "ssh", path, _parse_ssh) or (),
        additional_contexts=diagnostics.read(keys, "additional_contexts", path, values.labels) or {},
        labels=diagnostics.read(keys, "labels", path, values.labels) or {},
        platforms=tuple(
            dict.fromkeys(platform for _, platform in diagnostics.read_each(keys, "platforms", path, _parse_platform))
        ),
        network=text("network"),
        extra_hosts=diagnostics.read(keys, "extra_hosts", path, values.hosts) or (),
        shm_size=diagnostics.read(keys, "shm_size", path, values.memory_bytes) or 0,
        ulimits=diagnostics.read(keys, "ulimits", path, values.ulimits) or (),
        entitlements=(*texts("entitlements"), *(("security.insecure",) if is_set("privileged") else ())),
        pull=is_set("pull"),
        no_cache=is_set("no_cache"),
        no_cache_filter=texts("no_cache_filter"),
        cache_from=texts("cache_from"),
        cache_to=texts("cache_to"),
        tags=tuple(tag for _, tag in diagnostics.read_each(keys, "tags", path, values.image) if tag),
    )


def _parse_platform(node: YamlNode) -> Platform | None:
    return parse_platform(text) if (text := values.text(node)) else None


def _parse_ssh(node: YamlNode) -> tuple[str, ...]:
    """Parse `ssh` into `ID` or `ID=PATH` entries."""
    given = values.pairs(YamlNode([node], node.location) if isinstance(node.value, str) else node)
    return tuple(f"{name}={path}" if path else name for name, path in given.items())


def _parse_secrets(
    keys: Keys,
    path: str,
    document: YamlNode,
    directory: Path,
    environ: Mapping[str, str],
    diagnostics: StackDiagnostics,
) -> tuple[BuildSecret, ...]:
    declared = _section(document, "secrets")

    def parse(node: YamlNode) -> BuildSecret:
        own = node.value if isinstance(node.value, dict) else {"source": node}
        if "source" not in own:
            raise invalid("has no source: name the secret to mount")
        source = values.text(own["source"])
        secret_id = values.text(own["target"]) if "target" in own else source
        if not _SECRET_ID.fullmatch(secret_id):
            raise invalid(f'"{secret_id}" cannot be the ID of a build secret: remove its commas, quotes and spaces')
        if source not in declared:
            hint = did_you_mean(source, declared)
            raise invalid(f'the secret "{source}" is not declared: add it to the top-level secrets{hint}')
        alone = YamlNode({"secrets": YamlNode({source: declared[source]}, node.location)}, node.location)
        secret = parse_data_declarations(alone, SECRET, "build", directory, environ, diagnostics)[source]
        if secret.spec is None or secret.command is not None:
            origin = "is external" if secret.spec is None else "comes from a command"
            raise invalid(f'the secret "{source}" {origin}, and a build cannot read it: use file or environment')
        if secret.file is not None and not secret.file.is_file():
            raise invalid(f'the file {secret.file} of the secret "{source}" does not exist')
        return BuildSecret(secret_id, secret.file, secret.text)

    return tuple(secret for _, secret in diagnostics.read_each(keys, "secrets", path, parse))


def _check_files(build: ComposeBuild, node: YamlNode, path: str, diagnostics: StackDiagnostics) -> None:
    for name, location in build.additional_contexts.items():
        if not is_remote_context(location) and not (location and Path(location).is_dir()):
            diagnostics.error(node, f"{path}.additional_contexts", f'{name} is "{location}", which is not a directory')
    if is_remote_context(build.context):
        return
    if not Path(build.context).is_dir():
        diagnostics.error(node, path, f"the context {build.context} is not a directory: check the path")
    elif not build.dockerfile_inline and not (file := Path(build.context, build.dockerfile)).is_file():
        diagnostics.error(node, path, f"{file} does not exist: create it, or set dockerfile to a path in the context")


def _check_base_services(
    builds: Mapping[str, ComposeBuild], services: Mapping[str, Keys], diagnostics: StackDiagnostics
) -> None:
    def error(name: str, message: str) -> None:
        diagnostics.error(services[name]["build"], f"services.{name}.build.additional_contexts", message)

    bases = {name: tuple(build.base_services.values()) for name, build in builds.items()}
    for name, needed in bases.items():
        for base in set(needed) - builds.keys():
            error(name, f"there is no enabled service {base} with a build{did_you_mean(base, builds)}")
    if cycle := find_cycle(bases):
        error(cycle[0], f"the builds need each other: {' -> '.join((*cycle, cycle[0]))}")
