"""Finding, loading and converting the Compose files of a stack."""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from swarmpy.compose.convert import ConvertedStack, convert
from swarmpy.compose.files.load import LoadedStack, load, project_directory
from swarmpy.deploy.packing.git import read_revision
from swarmpy.errors import Code, SwarmError
from swarmpy.util.files import is_missing

if TYPE_CHECKING:
    from swarmpy.deploy.listener import DeployListener, MessageListener
    from swarmpy.model.workload.service import SourceRevision

DEFAULT_FILES: Final = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
"""The names that Compose looks for, in its order."""
OVERRIDE_FILES: Final = (
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
)
COMMIT_VARIABLE: Final = "SWARMPY_COMMIT"


class OptionsError(SwarmError):
    """The options of a deploy conflict, or do not say which files to read. The CLI reports it as a usage error."""

    def __init__(self, message: str) -> None:
        super().__init__(Code.INVALID_ARGUMENT, message)


async def load_project(
    listener: DeployListener,
    cwd: Path,
    environ: Mapping[str, str],
    files: Sequence[str],
    profiles: Sequence[str],
    *,
    env_files: Sequence[str],
    project_name: str,
    skip_interpolation: bool = False,
) -> tuple[LoadedStack, SourceRevision | None]:
    """Load the files of `-c` or else the default file, and return them with the Git commit of their directory."""
    names = _split_file_list(cwd, files) or [_find_default_file(listener, cwd, environ)]
    source = await read_revision(project_directory(names[0], cwd), environ)
    read = partial(
        load,
        names,
        environ if source is None else {COMMIT_VARIABLE: source.full, **environ},
        stdin=listener.console.stdin,
        skip_interpolation=skip_interpolation,
        profiles=profiles,
        cwd=cwd,
        env_files=env_files,
        project_name=project_name,
    )
    loaded = await listener.console.run_blocking(read)
    if not files:
        _check_unread_files(listener, cwd, names[0], _listed_files(loaded.variables))
    if not env_files:
        _check_unread_env_files(listener, loaded.directory, cwd, environ)
    return loaded, source


async def convert_project(
    listener: DeployListener,
    environ: Mapping[str, str],
    loaded: LoadedStack,
    name: str,
    *,
    strict: bool,
    build: bool = False,
) -> ConvertedStack:
    """Convert loaded Compose files to specs, and report the conversion warnings."""
    run = partial(
        convert,
        loaded.document,
        name,
        directory=loaded.directory,
        environ=loaded.variables,
        found=loaded.found,
        strict=strict,
        compose_volumes=loaded.compose_volumes,
        shell=environ,
        variable_warnings=loaded.variable_warnings,
        build=build,
        fallbacks=loaded.fallbacks,
    )
    found = await listener.console.run_blocking(run)
    for warning in found.remarks:
        listener.warn(f"Warning: {warning}")
    return found


def _split_file_list(cwd: Path, files: Sequence[str]) -> list[str]:
    """Split comma-separated `-c a.yaml,b.yaml` values, unless a file with that exact name exists."""
    return [name for text in files for name in (text.split(",") if is_missing(cwd / text) else [text])]


def _find_default_file(listener: MessageListener, cwd: Path, environ: Mapping[str, str]) -> str:
    found = [name for name in DEFAULT_FILES if not is_missing(cwd / name)]
    if not found:
        if not cwd.is_dir():
            raise OptionsError(f"{cwd} is not a directory: give the directory that has the Compose file")
        others = _listed_files(environ) or _find_above(cwd.resolve())
        fix = f"add {_file_options(others)}" if others else "name the Compose file with -c"
        raise OptionsError(f"this directory has no compose.yaml or docker-compose.yml: {fix}")
    if len(found) > 1:
        listener.warn(f"Warning: using {found[0]}, and not {' or '.join(found[1:])}: choose a file with -c")
    return found[0]


def _find_above(cwd: Path) -> list[str]:
    """Return the file that Compose would find in a parent directory, if any. The file may belong to another project."""
    paths = (parent / name for parent in cwd.parents for name in DEFAULT_FILES)
    return next(([os.path.relpath(path, cwd)] for path in paths if os.path.lexists(path)), [])


def _listed_files(variables: Mapping[str, str]) -> list[str]:
    separator = variables.get("COMPOSE_PATH_SEPARATOR") or os.pathsep
    return [name for name in variables.get("COMPOSE_FILE", "").split(separator) if name]


def _check_unread_files(listener: MessageListener, cwd: Path, name: str, listed: Sequence[str]) -> None:
    """Warn about files that Compose would also read. They usually hold development settings, such as debuggers.

    Raises:
        OptionsError: `listed`, the files in COMPOSE_FILE, does not include `name`, so Compose would read other files.
    """
    unread = [path for path in listed if (cwd / path).resolve() != (cwd / name).resolve()]
    if listed and len(unread) == len(listed):
        fix = f"add {_file_options(listed)}, or {_file_options([name])}"
        raise OptionsError(f"the variable COMPOSE_FILE does not list {name}, so choose what to read: {fix}")
    if unread:
        listener.warn(f"Warning: using only {name}: to read all of COMPOSE_FILE, add {_file_options(listed)}")
    elif not listed and (override := next((path for path in OVERRIDE_FILES if not is_missing(cwd / path)), None)):
        listener.warn(f"Note: {override} is not read: to include it, add {_file_options([name, override])}")


def _check_unread_env_files(listener: MessageListener, directory: Path, cwd: Path, environ: Mapping[str, str]) -> None:
    """Warn if Compose would take its variables from other files than the project's `.env`."""
    listed = [name for name in environ.get("COMPOSE_ENV_FILES", "").split(",") if name]
    if any(os.path.realpath(cwd / name) != os.path.realpath(directory / ".env") for name in listed):
        flags = " ".join(f"--env-file {shlex.quote(name)}" for name in listed)
        listener.warn(f"Warning: COMPOSE_ENV_FILES is ignored: to read its files in place of .env, add `{flags}`")


def _file_options(names: Sequence[str]) -> str:
    return f"`{' '.join(f'-c {shlex.quote(name)}' for name in names)}`"
