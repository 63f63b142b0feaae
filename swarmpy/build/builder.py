"""One build: buildah is handed the images that it builds on, and the node imports what comes out."""

from __future__ import annotations

import asyncio
import contextlib
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from swarmpy.build.bases import Bases
from swarmpy.build.bases import Credentials as Credentials
from swarmpy.build.buildah import Buildah
from swarmpy.build.dockerfile import IMAGE, ImageUse, image_uses, platform_arguments, with_explicit_bases
from swarmpy.buildkit.ignored import patterns
from swarmpy.client.images import pieces_of
from swarmpy.daemon.address import primary_address
from swarmpy.digest import hex_digest
from swarmpy.errors import invalid, precondition
from swarmpy.model.network import HOST_GATEWAY
from swarmpy.registry.platforms import Platform, host_platform, parse_platform
from swarmpy.registry.reference import Reference, parse_reference

if TYPE_CHECKING:
    from swarmpy.client import Client

_TARGET: Final = "--target="
_IGNORE_FILE: Final = "--ignorefile="
_IGNORE_NAMES: Final = (".containerignore", ".dockerignore")
_RESULT: Final = "the build's result"
_CAPABILITIES: Final = ("AUDIT_WRITE", "MKNOD", "NET_RAW")
"""What steps have in Docker's builds, as its containers do, and in buildah's only if it is asked for."""


@dataclass(frozen=True)
class Recipe:
    """What to build.

    `file` is the Dockerfile, empty for the one that buildah finds in the context. `contexts` are further directories
    and images (`docker-image://NAME`) by the names that it has for them. `arguments` are the values of ARGs, `options`
    further ones of buildah's. `refresh` has registries asked for newer bases. `output` is where buildah is to leave the
    files of the result (`type=local,dest=PATH`); empty, where the node imports an image.
    """

    context: Path
    names: Sequence[Reference] = ()
    file: str = ""
    contexts: Mapping[str, str] = field(default_factory=dict)
    arguments: Mapping[str, str] = field(default_factory=dict)
    platform: str = ""
    refresh: bool = False
    options: Sequence[str] = ()
    output: str = ""


@contextlib.contextmanager
def on_disk() -> Iterator[None]:
    """Refuse a build whose files cannot be kept, and say why."""
    try:
        yield
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise precondition(
            f"the files of the build cannot be kept on the node: {error.filename or 'disk'}: {reason}"
        ) from error


async def build(
    client: Client, buildah: Buildah, recipe: Recipe, credentials: Credentials, drafts: Path | None = None
) -> str:
    """Build an image, and import it under its names; return its id, `sha256:...`, or nothing where files were wanted.

    Args:
        drafts: where archives of images may lie meanwhile; None for where temporary files are.

    Raises:
        SwarmError: a step fails, or a base image cannot be had.
    """
    first = str(recipe.names[0]) if recipe.names else ""
    platform = _platform(recipe.platform)
    with tempfile.TemporaryDirectory(prefix="swarmpy-build-", dir=drafts) as temporary:
        directory = Path(temporary)
        archive, id_file = directory / "image.tar", directory / "id"
        recipe = await asyncio.to_thread(_with_ignore_file, recipe, directory)
        bases = Bases(client, buildah, credentials, directory, refresh=recipe.refresh)
        recipe, has_all = await _provide_bases(recipe, platform, bases, directory)
        await buildah.work("build", *_words(recipe, first, platform, id_file, may_pull=not has_all))
        if recipe.output:
            return ""
        built = (await asyncio.to_thread(id_file.read_text, encoding="ascii")).strip().removeprefix("sha256:")
        await buildah.answer("push", "--quiet", built, f"docker-archive:{archive}{f':{first}' if first else ''}")
        with await asyncio.to_thread(archive.open, "rb") as opened:
            loaded = await client.images.load(pieces_of(opened, _RESULT), name=first, source=_RESULT)
    for further in recipe.names[1:]:
        await client.images.tag(first, str(further))
    return (await client.images.get(first or loaded[0])).image.id


def _words(recipe: Recipe, first: str, platform: Platform, id_file: Path, *, may_pull: bool) -> Sequence[str]:
    """Return what buildah's `build` is asked for: an image called `first`, whose id goes to a file."""
    return (
        # Docker's format, as OCI's has no health checks; with layers, so that the next build uses what did not change.
        *("--format", "docker", "--layers", "--iidfile", str(id_file)),
        *(("--tag", first) if first else ()),
        *(("--file", recipe.file) if recipe.file else ()),
        *(("--platform", str(platform)) if platform != host_platform() else ()),
        # By itself it would ask registries for newer ones than the node has, and wait for those that do not answer.
        "--pull=missing" if may_pull else "--pull=never",
        "--identity-label=false",
        *(f"--cap-add={name}" for name in _CAPABILITIES),
        *(f"--build-arg={name}={value}" for name, value in recipe.arguments.items()),
        *(f"--build-context={name}={place}" for name, place in recipe.contexts.items()),
        *map(_with_node, recipe.options),
        *((f"--output={recipe.output}",) if recipe.output else ()),
        str(recipe.context),
    )


def _with_node(option: str) -> str:
    """Return an option with this node's address where a host is to have it: not every buildah knows what is meant."""
    if option.startswith("--add-host=") and option.endswith(f":{HOST_GATEWAY}"):
        return f"{option.removesuffix(HOST_GATEWAY)}{primary_address()}"
    return option


def _platform(text: str) -> Platform:
    """Return the platform that a build is for."""
    wanted = {parse_platform(each) for each in text.split(",") if each} or {host_platform()}
    if len(wanted) > 1:
        raise invalid(f"cannot build for several platforms at once ({text}): run one build for each")
    return wanted.pop()


def _dockerfile(recipe: Recipe) -> Path | None:
    """Return the file that buildah will read; None if that is standard input or does not exist."""
    names = (recipe.file,) if recipe.file else ("Containerfile", "Dockerfile")
    return next((path for name in names if (path := recipe.context / name).is_file()), None)


async def _provide_bases(recipe: Recipe, platform: Platform, bases: Bases, directory: Path) -> tuple[Recipe, bool]:
    """Give buildah the images that it needs; return the recipe to use, and whether no other image can be needed."""
    file = await asyncio.to_thread(_dockerfile, recipe)
    text = "" if file is None else await asyncio.to_thread(file.read_text, "utf-8-sig", "surrogateescape")
    arguments = {**platform_arguments(host_platform(), platform), **recipe.arguments}
    target = next((each.removeprefix(_TARGET) for each in reversed(recipe.options) if each.startswith(_TARGET)), "")
    uses = (
        *await asyncio.to_thread(image_uses, text, arguments, recipe.contexts, target=target),
        *(ImageUse(place.removeprefix(IMAGE)) for place in recipe.contexts.values() if IMAGE in place),
    )
    wanted = {use: parse_platform(use.platform) if use.platform else platform for use in uses if use.is_resolved}
    # buildah has one image under a name, so each further platform of an image needs a name of its own.
    plain: dict[str, Platform] = {}
    aliases: dict[ImageUse, str] = {}
    provided: set[tuple[str, Platform]] = set()
    for use in sorted(wanted, key=lambda use: wanted[use] != platform):
        name = str(parse_reference(use.name))
        if plain.setdefault(name, wanted[use]) != wanted[use]:
            aliases[use] = f"localhost/swarmpy-base:{hex_digest(f'{name} {wanted[use]}')}"
        if (name, wanted[use]) not in provided:
            provided.add((name, wanted[use]))
            await bases.provide(use.name, str(wanted[use]), aliases.get(use, ""))
    explicit = await asyncio.to_thread(with_explicit_bases, text, arguments, aliases)
    if explicit != text:
        rewritten = directory / "Dockerfile"
        await asyncio.to_thread(rewritten.write_text, explicit, "utf-8", "surrogateescape")
        recipe = replace(recipe, file=str(rewritten))
    return recipe, file is not None and all(use.is_resolved for use in uses) and not bases.have_triggers


def _with_ignore_file(recipe: Recipe, directory: Path) -> Recipe:
    """Return a recipe with a normalized copy of its ignore file: buildah misreads `! path` and `!/path`."""
    if any(option.startswith(_IGNORE_FILE) for option in recipe.options):
        return recipe
    file = _dockerfile(recipe)
    beside = [file.with_name(file.name + suffix) for suffix in _IGNORE_NAMES] if file else []
    found = next((path for path in (*beside, *(recipe.context / n for n in _IGNORE_NAMES)) if path.is_file()), None)
    if found is None:
        return recipe
    copy = directory / "ignore"
    copy.write_text("\n".join(patterns(found.read_text("utf-8", "surrogateescape"))), "utf-8", "surrogateescape")
    return replace(recipe, options=(*recipe.options, f"{_IGNORE_FILE}{copy}"))
