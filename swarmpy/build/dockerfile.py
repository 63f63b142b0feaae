"""Which images a Dockerfile builds on, and what its steps mount. Pure."""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Collection, Iterator, Mapping
from typing import Final

_BACKTICK: Final = re.compile(r"(?:#[^\n=]*=[^\n]*\n)*#\s*escape\s*=\s*`", re.IGNORECASE)
_HEREDOC: Final = re.compile(r"(?:^|\s)\d*<<-?([\"']?)(\w+)\1(?=\s|$)")
_MAY_HAVE_HEREDOCS: Final = ("RUN", "COPY", "ADD")
_VARIABLE: Final = re.compile(r"\$(?:(\w+)|\{(\w+)(?::-((?:[^}$]|\$(?!\{))*))?\})")
_MAX_VALUE_CHARACTERS: Final = 4096
"""No image name is longer, and a chain of ARGs could otherwise double a value on every line."""
_MOUNT: Final = "--mount="
_FROM: Final = "--from="
_SCRATCH: Final = "scratch"
IMAGE: Final = "docker-image://"
"""Begins the place of a further context that is an image."""


def base_images(dockerfile: str, arguments: Mapping[str, str], contexts: Collection[str] = ()) -> tuple[str, ...]:
    """Return the images that a Dockerfile takes from elsewhere, each once.

    Args:
        arguments: values of `--build-arg`, which come before the defaults of ARG.
        contexts: names that stand for something else.
    """
    values: dict[str, str] = {}
    stages = {_SCRATCH, *(name.lower() for name in contexts)}
    found: list[str] = []
    in_stage = False
    for word, rest in _instructions(dockerfile):
        words = rest.split()
        named: list[str] = []
        match word:
            case "ARG" if not in_stage:  # those of a stage mean nothing to FROM
                for each in _unquoted(rest):
                    name, _, default = each.partition("=")
                    values[name] = arguments.get(name, _filled_in(default, values))
            case "FROM":
                in_stage = True
                image, *alias = [word for word in words if not word.startswith("--")] or [_SCRATCH]
                named = [_filled_in(image, values)]
            case "RUN":
                named = [mount["from"] for mount in _mounts(words) if mount.get("from")]
            case "COPY" | "ADD":
                named = [word.removeprefix(_FROM) for word in words if word.startswith(_FROM)]
        found += [name for name in named if name.lower() not in stages and not name.isdigit() and "$" not in name]
        if word == "FROM" and len(alias) == 2:  # FROM image AS stage
            stages.add(alias[1].lower())
    return tuple(dict.fromkeys(found))


def mounted(dockerfile: str, kind: str) -> tuple[str, ...]:
    """Return the names of the secrets, or of the SSH agents (`ssh`), that steps mount, each once."""
    places = ("target", "dst", "destination")
    names = (
        mount.get("id") or next((posixpath.basename(mount[key]) for key in places if key in mount), "default")
        for word, rest in _instructions(dockerfile)
        if word == "RUN"
        for mount in _mounts(rest.split())
        if mount.get("type") == kind
    )
    return tuple(dict.fromkeys(names))


def _instructions(dockerfile: str) -> Iterator[tuple[str, str]]:
    """Yield the word, in capitals, and the rest of each instruction; without comments and here-documents."""
    goes_on = "`" if _BACKTICK.match(dockerfile) else "\\"
    lines = iter(dockerfile.splitlines())
    begun = ""
    for line in lines:
        text = line.rstrip()
        if not text or text.lstrip().startswith("#"):
            continue
        if text.endswith(goes_on):
            begun += text.removesuffix(goes_on)
            continue
        word, *others = f"{begun}{text}".split(maxsplit=1)
        rest = " ".join(others)
        begun = ""
        yield word.upper(), rest
        for _, end in _HEREDOC.findall(rest) if word.upper() in _MAY_HAVE_HEREDOCS else ():
            while next(lines, end).strip("\t") != end:
                pass


def _mounts(words: Collection[str]) -> Iterator[dict[str, str]]:
    for word in words:
        if word.startswith(_MOUNT):
            yield dict(part.partition("=")[::2] for part in word.removeprefix(_MOUNT).split(","))


def _unquoted(text: str) -> list[str]:
    try:
        return shlex.split(text)
    except ValueError:  # a quote without an end, which buildah will name
        return text.split()


def _filled_in(text: str, values: Mapping[str, str]) -> str:
    """Return a text with the values of its variables; one that has none stays."""

    def value(match: re.Match[str]) -> str:
        found = values.get(match[1] or match[2])
        return found or (match[3] if match[3] is not None else match[0] if found is None else "")

    return _VARIABLE.sub(value, text[:_MAX_VALUE_CHARACTERS])[:_MAX_VALUE_CHARACTERS]
