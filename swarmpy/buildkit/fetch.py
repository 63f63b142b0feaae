"""Fetches a build's inputs from the client's session into a directory, and turns them into a `Recipe`."""

from __future__ import annotations

import asyncio
import contextlib
import posixpath
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Final

from swarmpy.build.builder import Recipe
from swarmpy.build.dockerfile import mounted
from swarmpy.buildkit.ignored import NAME, patterns, tellable
from swarmpy.buildkit.session import Session, Sessions
from swarmpy.docker.build_request import BuildOptions
from swarmpy.docker.solve_request import BuildInputs, ClientDirectory
from swarmpy.errors import invalid
from swarmpy.registry.reference import parse_reference

_USUAL_FILE: Final = "Dockerfile"


async def fetch(asked: BuildOptions, source: BuildInputs, sessions: Sessions, place: Path) -> Recipe:
    """Fetch the Dockerfile, contexts and secrets from the client into `place`, and return the build's `Recipe`.

    Raises:
        SwarmError: the client does not send them, or there is no Dockerfile.
    """
    own = await sessions.find(source.session)
    context, recipes = place / "context", place / "dockerfile"
    wanted = asked.dockerfile.lstrip("/") or _USUAL_FILE
    names = _names(wanted)
    if source.upload:
        await own.upload(source.upload, context)
        recipes = context
    else:
        session = await sessions.find(source.dockerfile.session)
        await session.directory(source.dockerfile.name, recipes, only=(*names, f"{wanted}{NAME}"))
    file = next((name for name in names if _text(recipes, name) is not None), None)
    if file is None:
        raise invalid(f"failed to read dockerfile: open {wanted}: no such file or directory")  # BuildKit's wording
    left_out = ""
    if not source.upload:
        left_out = await _directory(sessions, source.context, context, _text(recipes, f"{wanted}{NAME}"))
    (place / "ignore").write_text(left_out, encoding="utf-8")
    contexts = dict(source.images)
    for number, (name, directory) in enumerate(source.contexts.items()):
        contexts[name] = str(place / f"further-{number}")
        await _directory(sessions, directory, Path(contexts[name]))
    secrets = await _secrets(_text(recipes, file) or "", own, place)
    return Recipe(
        context=context,
        names=[parse_reference(name) for name in asked.names],
        file=str(recipes / file),
        contexts=contexts,
        arguments=asked.arguments,
        platform=asked.platform,
        refresh=asked.refresh,
        options=(*asked.options, f"--ignorefile={place / 'ignore'}", *secrets),
    )


@contextlib.asynccontextmanager
async def agents(recipe: Recipe, own: Session, place: Path) -> AsyncIterator[list[str]]:
    """Forward the client's SSH agents that the Dockerfile mounts, and yield the `--ssh` options for them."""
    dockerfile = await asyncio.to_thread(Path(recipe.file).read_text, errors="replace")
    async with contextlib.AsyncExitStack() as served:
        options = []
        for number, name in enumerate(mounted(dockerfile, "ssh")):
            path = place / f"ssh-{number}"
            if await served.enter_async_context(own.agent(name, path)):
                options.append(f"--ssh={name}={path}")
        yield options


def _names(wanted: str) -> Sequence[str]:
    """Return the file names to try for a Dockerfile; `Dockerfile` may also be lowercase."""
    directory, name = posixpath.split(wanted)
    return (wanted, posixpath.join(directory, name.lower())) if name == _USUAL_FILE else (wanted,)


async def _directory(sessions: Sessions, source: ClientDirectory, target: Path, ignored: str | None = None) -> str:
    """Fetch a directory from the client; return the ignore patterns that buildah must still apply, if any.

    Args:
        ignored: the text of an ignore file; None uses the directory's own `.dockerignore`.
    """
    session = await sessions.find(source.session)
    if ignored is None:
        only = target.with_name(f"{target.name}-ignored")
        await session.directory(source.name, only, only=(NAME,))
        ignored = _text(only, NAME) or ""
    wanted = patterns(ignored)
    told = tellable(wanted)
    await session.directory(source.name, target, exclude=told)
    return "" if told == wanted else "\n".join(wanted)


def _text(directory: Path, name: str) -> str | None:
    """Read a file that the client sent; return None if it is missing or a symlink points outside `directory`."""
    path = (directory / name).resolve()
    return path.read_text(errors="replace") if path.is_file() and path.is_relative_to(directory.resolve()) else None


async def _secrets(dockerfile: str, own: Session, place: Path) -> list[str]:
    """Fetch the secrets that the Dockerfile mounts, and return the `--secret` options for those the client has."""
    options = []
    for number, name in enumerate(mounted(dockerfile, "secret")):
        data = await own.secret(name)
        if data is not None:
            file = place / f"secret-{number}"
            file.touch(0o600)
            file.write_bytes(data)
            options.append(f"--secret=id={name},src={file}")
    return options
