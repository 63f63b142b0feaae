"""Dockerfile analysis: the images that it references, and the files that its steps copy or mount."""

from __future__ import annotations

import itertools
import posixpath
import re
import shlex
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import Final

from swarmpy.registry.platforms import Platform
from swarmpy.util.digest import hex_digest

SCRATCH: Final = "scratch"
MOUNT_TARGET_KEYS: Final = ("target", "dst", "destination")

_BACKTICK: Final = re.compile(r"(?:#[^\n=]*=[^\n]*\n)*#\s*escape\s*=\s*`", re.IGNORECASE)
_HEREDOC: Final = re.compile(r"(?:^|\s)\d*<<-?([\"']?)(\w+)\1(?=\s|$)")
_MAY_HAVE_HEREDOCS: Final = ("RUN", "COPY", "ADD")
_VARIABLE: Final = re.compile(r"\$(?:(\w+)|\{(\w+)(?::-((?:[^}$]|\$(?!\{))*))?\})")
_MAX_VALUE_CHARACTERS: Final = 4096
"""The maximum length of an expanded variable.

No image name is longer. Without a limit, a chain of ARGs could double a value on every line.
"""
_PLAIN_PATH: Final = re.compile(r"[\w./@+*?-]+", re.ASCII)
_MOUNTS_WITHOUT_FILES: Final = ("cache", "secret", "ssh", "tmpfs")
_MOUNT: Final = "--mount="
_FROM: Final = "--from="
_PLATFORM: Final = "--platform="
_PLATFORM_SUFFIXES: Final = ("PLATFORM", "OS", "ARCH", "VARIANT")
_PREDEFINED: Final = frozenset(prefix + suffix for prefix in ("BUILD", "TARGET") for suffix in _PLATFORM_SUFFIXES)


@dataclass(frozen=True, slots=True)
class DockerfileImageReference:
    """An instruction's reference to an image or a stage. Undefined variables stay unexpanded in `name`.

    The other fields are set only for a FROM instruction: its `--platform`, its stage name, and its zero-based lines.
    """

    name: str
    platform: str = ""
    stage: str = ""
    lines: range = range(0)

    @property
    def is_resolved(self) -> bool:
        return "$" not in self.name + self.platform


def image_uses(
    dockerfile: str, arguments: Mapping[str, str], contexts: Collection[str] = (), *, target: str | None = None
) -> tuple[DockerfileImageReference, ...]:
    """Return a Dockerfile's references to images, in order.

    Args:
        arguments: the `--build-arg` values, which override ARG defaults, and predefined arguments such as TARGETARCH.
        contexts: the names of additional build contexts, which are not images.
        target: limits the result to what this stage needs. An empty string means the last stage; None means all stages.
    """
    no_images = {SCRATCH, *(name.lower() for name in contexts)}
    return tuple(
        use
        for uses in needed_stages(dockerfile, arguments, target).values()
        for use in uses
        if not isinstance(use, int) and use.name.lower() not in no_images and not use.name.isdigit()
    )


def needed_stages(
    dockerfile: str, arguments: Mapping[str, str], target: str | None
) -> dict[int, list[DockerfileImageReference | int]]:
    """Return the image references of each stage that `target` needs, by stage number. Arguments: see `image_uses`.

    The first reference is that of the stage's FROM. A reference to an earlier stage is replaced with its number.
    """
    stages = _parse_stages(dockerfile, arguments)
    numbers: dict[str, int] = {}
    references: list[list[DockerfileImageReference | int]] = []
    for number, uses in enumerate(stages):
        references.append([numbers.get(use.name.lower(), use) for use in uses])
        numbers |= {str(number): number, uses[0].stage.lower() or str(number): number}
    needed = set(range(len(stages)))
    if target is not None and all(use.is_resolved for uses in stages for use in uses):
        needed = {numbers.get(target.lower(), len(stages) - 1)}
        for number in reversed(range(len(stages))):
            if number in needed:
                needed.update(use for use in references[number] if isinstance(use, int))
    return {number: uses for number, uses in enumerate(references) if number in needed}


def platform_arguments(build: Platform, target: Platform) -> dict[str, str]:
    """Return the predefined platform arguments, such as TARGETARCH, for a build and a target platform."""
    return {
        f"{prefix}{suffix}": value
        for prefix, platform in (("BUILD", build), ("TARGET", target))
        for suffix, value in zip(
            _PLATFORM_SUFFIXES, (str(platform), platform.os, platform.architecture, platform.variant), strict=True
        )
    }


def with_explicit_bases(
    dockerfile: str, arguments: Mapping[str, str], aliases: Mapping[DockerfileImageReference, str]
) -> str:
    """Rewrite FROM instructions with expanded variables and an explicit `--platform`, if platforms are involved.

    buildah 1.28 does not define the platform arguments for FROM, and applies one stage's `--platform` to later stages.

    Args:
        arguments: as for `image_uses`.
        aliases: replacement image names for some of the instructions.
    """
    bases = [uses[0] for uses in _parse_stages(dockerfile, arguments)]
    given = {name: value for name, value in arguments.items() if name not in _PREDEFINED}
    if not any(use.platform for use in bases) and bases == [uses[0] for uses in _parse_stages(dockerfile, given)]:
        return dockerfile
    lines = dockerfile.split("\n")
    platforms: dict[str, str] = {}
    for use in bases:
        platform = platforms.get(use.name.lower()) or use.platform or arguments["TARGETPLATFORM"]
        platforms[use.stage.lower()] = platform
        if use.is_resolved:
            text = f"FROM {_PLATFORM}{platform} {aliases.get(use, use.name)}" + (
                f" AS {use.stage}" if use.stage else ""
            )
            lines[use.lines.start : use.lines.stop] = [text, *[""] * (len(use.lines) - 1)]
    return "\n".join(lines)


def _parse_stages(dockerfile: str, arguments: Mapping[str, str]) -> list[list[DockerfileImageReference]]:
    """Return the references of each stage, beginning with that of its FROM."""
    values = {name: value for name, value in arguments.items() if name in _PREDEFINED}
    stages: list[list[DockerfileImageReference]] = []
    for word, rest, lines in parse_instructions(dockerfile):
        words = rest.split()
        match word:
            case "ARG" if not stages:  # ARGs inside a stage do not affect FROM
                for argument in split_quoted(rest):
                    name, _, default = argument.partition("=")
                    values[name] = arguments.get(name, expand_variables(default, values))
            case "FROM":
                image, *alias = [word for word in words if not word.startswith("--")] or [SCRATCH]
                platform = next((word.removeprefix(_PLATFORM) for word in words if word.startswith(_PLATFORM)), "")
                image, platform = (expand_variables(text, values).replace('"', "") for text in (image, platform))
                stages.append([DockerfileImageReference(image, platform, alias[1] if len(alias) == 2 else "", lines)])
            case "RUN" if stages:
                stages[-1] += [
                    DockerfileImageReference(mount["from"]) for mount in parse_mounts(words) if mount.get("from")
                ]
            case "COPY" | "ADD" if stages:
                stages[-1] += [
                    DockerfileImageReference(word.removeprefix(_FROM)) for word in words if word.startswith(_FROM)
                ]
    return stages


def mount_ids(dockerfile: str, kind: str) -> tuple[str, ...]:
    """Return the distinct IDs of the RUN mounts of type `kind`, which is `secret` or `ssh`."""
    names = (
        mount.get("id") or next((posixpath.basename(mount[k]) for k in MOUNT_TARGET_KEYS if k in mount), "default")
        for word, rest, _ in parse_instructions(dockerfile)
        if word == "RUN"
        for mount in parse_mounts(rest.split())
        if mount.get("type") == kind
    )
    return tuple(dict.fromkeys(names))


def context_paths(dockerfile: str) -> tuple[str, ...] | None:
    """Return the paths in the build context that the steps read, which may have wildcards; None for the whole context.

    Any doubt gives None, as with a variable, a quote or a here-document. A base image's triggers may read more.
    """
    sources: list[str] = []
    for word, rest, _ in parse_instructions(dockerfile):
        words = rest.split()
        if word == "ONBUILD" or "<<" in rest:
            return None
        if word in ("COPY", "ADD") and not any(re.match(rf"{_FROM}\w", flag) for flag in words):
            sources += list(itertools.dropwhile(lambda flag: flag.startswith("--"), words))[:-1]
        for mount in parse_mounts(words):
            if mount.get("type") not in _MOUNTS_WITHOUT_FILES and not re.match(r"\w", mount.get("from", "")):
                sources.append(mount.get("source", mount.get("src", ".")))
    paths = tuple(dict.fromkeys(posixpath.normpath(f"/{source}").lstrip("/") for source in sources))
    return paths if all(map(_PLAIN_PATH.fullmatch, (*sources, *paths))) else None


def with_mount_digests(dockerfile: str, digest: Callable[[str | None, str], str]) -> str:
    """Insert an ARG before each RUN that has bind mounts. The ARG's value changes when the mounted files do.

    buildah's cache key ignores the mounted files, so buildah would reuse the step's old result. The key includes ARGs.

    Args:
        digest: describes a mount, given its `from` and `source`. `from` is None if it names a stage.
    """
    lines, count = dockerfile.split("\n"), 0
    stages = {uses[0].stage.lower() for uses in _parse_stages(dockerfile, {}) if uses[0].stage}
    for word, rest, numbers in parse_instructions(dockerfile):
        binds = [mount for mount in parse_mounts(rest.split()) if mount.get("type", "bind") == "bind"]
        if word == "RUN" and binds:
            sources = [(mount.get("from", ""), mount.get("source", mount.get("src", "."))) for mount in binds]
            value = "".join(
                digest(None if source.lower() in stages or source.isdigit() else source, at) for source, at in sources
            )
            count += 1
            lines[numbers.start] = f"ARG SWARMPY_MOUNTS_{count}={hex_digest(value)}\n{lines[numbers.start]}"
    return "\n".join(lines)


def parse_instructions(dockerfile: str) -> Iterator[tuple[str, str, range]]:
    """Yield each instruction's uppercase keyword, arguments and line range, skipping comments and here-documents."""
    escape = "`" if _BACKTICK.match(dockerfile) else "\\"
    lines = enumerate(dockerfile.split("\n"))
    continued, first = "", 0
    for number, line in lines:
        text = line.rstrip()
        if not text or text.lstrip().startswith("#"):
            continue
        first = first if continued else number
        if text.endswith(escape):
            continued += text.removesuffix(escape)
            continue
        word, *others = f"{continued}{text}".split(maxsplit=1)
        rest = " ".join(others)
        continued = ""
        yield word.upper(), rest, range(first, number + 1)
        for _, end in _HEREDOC.findall(rest) if word.upper() in _MAY_HAVE_HEREDOCS else ():
            while next(lines, (0, end))[1].strip("\t\r") != end:
                pass


def parse_mounts(words: Collection[str]) -> Iterator[dict[str, str]]:
    for word in words:
        if word.startswith(_MOUNT):
            yield dict(part.partition("=")[::2] for part in word.removeprefix(_MOUNT).split(","))


def split_quoted(text: str) -> list[str]:
    try:
        return shlex.split(text)
    except ValueError:  # an unclosed quote, which buildah will report
        return text.split()


def expand_variables(text: str, values: Mapping[str, str]) -> str:
    """Expand the variables in `text`; undefined ones without a default are left as they are."""

    def value(match: re.Match[str]) -> str:
        found = values.get(match[1] or match[2])
        return found or (match[3] if match[3] is not None else match[0] if found is None else "")

    return _VARIABLE.sub(value, text[:_MAX_VALUE_CHARACTERS])[:_MAX_VALUE_CHARACTERS]
