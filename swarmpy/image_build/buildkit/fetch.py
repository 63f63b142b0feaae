"""Fetches a build's inputs from the client's session into a directory, and turns them into a `BuildSpec`."""

from __future__ import annotations

import asyncio
import contextlib
import glob
import itertools
import posixpath
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Final

from swarmpy.docker_json.build_request import BuildOptions
from swarmpy.docker_json.solve_request import BuildClientDirectory, BuildInputs
from swarmpy.errors import invalid
from swarmpy.image_build.builder import BuildSpec
from swarmpy.image_build.buildkit.session import Session, SessionRegistry
from swarmpy.image_build.context import DOCKERIGNORE, parse_patterns, sendable_patterns
from swarmpy.parsing.dockerfile import context_paths, mount_ids
from swarmpy.registry.reference import parse_reference
from swarmpy.util.encodings import decode_text

_DEFAULT_DOCKERFILE: Final = "Dockerfile"


async def fetch_inputs(
    build_options: BuildOptions, source: BuildInputs, sessions: SessionRegistry, build_dir: Path
) -> BuildSpec:
    """Fetch the Dockerfile, contexts and secrets from the client into `build_dir`, and return the build's `BuildSpec`.

    Raises:
        SwarmError: the client does not send them, or there is no Dockerfile.
    """
    main_session = await sessions.find(source.session)
    context, dockerfile_dir = build_dir / "context", build_dir / "dockerfile"
    wanted = build_options.dockerfile.lstrip("/") or _DEFAULT_DOCKERFILE
    names = _dockerfile_candidates(wanted)
    if source.upload:
        await main_session.fetch_upload(source.upload, context)
        dockerfile_dir = context
    else:
        session = await sessions.find(source.dockerfile.session)
        await session.fetch_directory(source.dockerfile.name, dockerfile_dir, only=(*names, f"{wanted}{DOCKERIGNORE}"))
    file = next((name for name in names if _read_text(dockerfile_dir, name) is not None), None)
    if file is None:
        raise invalid(f"failed to read dockerfile: open {wanted}: no such file or directory")  # BuildKit's wording
    text, ignored = _read_text(dockerfile_dir, file) or "", _read_text(dockerfile_dir, f"{wanted}{DOCKERIGNORE}")
    paths = None if source.upload else await asyncio.to_thread(context_paths, text)

    async def whole_context() -> Path:
        await _fetch_directory(sessions, source.context, whole := build_dir / "whole", ignored)
        return whole

    only = () if paths is None else paths or (DOCKERIGNORE,)  # an empty list would fetch everything
    ignore_patterns = "" if source.upload else await _fetch_directory(sessions, source.context, context, ignored, only)
    if await asyncio.to_thread(_has_symlink, context, paths or ()):
        context, paths = await whole_context(), None
    (build_dir / "ignore").write_text(ignore_patterns, encoding="utf-8")
    contexts = dict(source.images)
    for number, (name, directory) in enumerate(source.contexts.items()):
        contexts[name] = str(build_dir / f"further-{number}")
        await _fetch_directory(sessions, directory, Path(contexts[name]))
    secrets = await _fetch_secrets(text, main_session, build_dir)
    return BuildSpec(
        context=context,
        names=[parse_reference(name) for name in build_options.names],
        file=str(dockerfile_dir / file),
        contexts=contexts,
        arguments=build_options.arguments,
        platform=build_options.platform,
        refresh=build_options.refresh,
        options=(*build_options.options, f"--ignorefile={build_dir / 'ignore'}", *secrets),
        whole_context=None if paths is None else whole_context,
    )


@contextlib.asynccontextmanager
async def forward_ssh_agents(spec: BuildSpec, main_session: Session, build_dir: Path) -> AsyncIterator[list[str]]:
    """Forward the client's SSH agents that the Dockerfile mounts, and yield the `--ssh` options for them."""
    dockerfile = await asyncio.to_thread(Path(spec.file).read_text, errors="replace")
    async with contextlib.AsyncExitStack() as served:
        options = []
        for number, name in enumerate(mount_ids(dockerfile, "ssh")):
            path = build_dir / f"ssh-{number}"
            if await served.enter_async_context(main_session.forward_agent(name, path)):
                options.append(f"--ssh={name}={path}")
        yield options


def _dockerfile_candidates(wanted: str) -> Sequence[str]:
    """Return the file names to try for a Dockerfile; `Dockerfile` may also be lowercase."""
    directory, name = posixpath.split(wanted)
    return (wanted, posixpath.join(directory, name.lower())) if name == _DEFAULT_DOCKERFILE else (wanted,)


def _has_symlink(context: Path, paths: Sequence[str]) -> bool:
    """Return whether any of `paths`, which may have wildcards, is a symlink or goes through one.

    A client may then omit the target. It follows a symlink for only one path, and none that comes after a wildcard.
    """
    return any(
        (context / match).is_symlink()
        for path in paths
        for prefix in itertools.accumulate(path.split("/"), posixpath.join)
        for match in glob.iglob(prefix, root_dir=context, include_hidden=True)  # noqa: PTH207  # Path.glob rejects `**.py`
    )


async def _fetch_directory(
    sessions: SessionRegistry,
    source: BuildClientDirectory,
    target: Path,
    ignored: str | None = None,
    only: Sequence[str] = (),
) -> str:
    """Fetch a directory from the client; return the ignore patterns that buildah must still apply, if any.

    Args:
        ignored: the text of an ignore file; None uses the directory's own `.dockerignore`.
        only: the paths to fetch; empty for all.
    """
    session = await sessions.find(source.session)
    if ignored is None:
        scratch = target.with_name(f"{target.name}-ignored")
        await session.fetch_directory(source.name, scratch, only=(DOCKERIGNORE,))
        ignored = _read_text(scratch, DOCKERIGNORE) or ""
    wanted = parse_patterns(ignored)
    sendable = sendable_patterns(wanted)
    await session.fetch_directory(source.name, target, only=only, exclude=sendable)
    return "" if sendable == wanted else "\n".join(wanted)


def _read_text(directory: Path, name: str) -> str | None:
    """Read a file that the client sent; return None if it is missing or a symlink points outside `directory`."""
    path = (directory / name).resolve()
    is_inside = path.is_file() and path.is_relative_to(directory.resolve())
    return decode_text(path.read_bytes(), "replace") if is_inside else None


async def _fetch_secrets(dockerfile: str, main_session: Session, build_dir: Path) -> list[str]:
    """Fetch the secrets that the Dockerfile mounts, and return the `--secret` options for those the client has."""
    options = []
    for number, name in enumerate(mount_ids(dockerfile, "secret")):
        data = await main_session.fetch_secret(name)
        if data is not None:
            file = build_dir / f"secret-{number}"
            file.touch(0o600)
            file.write_bytes(data)
            options.append(f"--secret=id={name},src={file}")
    return options
