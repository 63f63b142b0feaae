"""Finding, loading and converting the Compose files of a command."""

from __future__ import annotations

import os
import shlex
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

from swarmpy.cli.flags.values import usage_error
from swarmpy.files import is_missing
from swarmpy.stack.convert import ConvertedStack, convert
from swarmpy.stack.files.load import LoadedStack, load, project_directory

if TYPE_CHECKING:
    from swarmpy.cli.session import Session
    from swarmpy.model.service import SourceRevision

DEFAULT_FILES: Final = ("compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml")
"""The names that Compose looks for, in its order."""
OVERRIDE_FILES: Final = (
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
)
COMMIT_VARIABLE: Final = "SWARMPY_COMMIT"


def load_project(
    session: Session, files: Sequence[str], profiles: Sequence[str], *, skip_interpolation: bool = False
) -> tuple[LoadedStack, SourceRevision | None]:
    """Load the files of `-c` or else the default file, and return them with the Git commit of their directory."""
    names = _split_file_list(files) or [_find_default_file(session)]
    source = _read_commit(session, project_directory(names[0], session.environ))
    loaded = load(
        names,
        session.environ if source is None else {COMMIT_VARIABLE: source.full, **session.environ},
        stdin=session.stdin,
        skip_interpolation=skip_interpolation,
        profiles=profiles,
    )
    if not files:
        _check_unread_files(session, names[0], _listed_files(loaded.variables))
    return loaded, source


def convert_project(
    session: Session, loaded: LoadedStack, name: str, *, strict: bool, build: bool = False
) -> ConvertedStack:
    """Convert loaded Compose files to specs, and print the conversion warnings."""
    found = convert(
        loaded.document,
        name,
        directory=loaded.directory,
        environ=loaded.variables,
        found=loaded.found,
        strict=strict,
        compose_volumes=loaded.compose_volumes,
        shell=session.environ,
        variable_warnings=loaded.variable_warnings,
        build=build,
    )
    for warning in found.remarks:
        session.warn(f"Warning: {warning}")
    return found


def _split_file_list(files: Sequence[str]) -> list[str]:
    """Split comma-separated `-c a.yaml,b.yaml` values, unless a file with that exact name exists."""
    return [name for text in files for name in (text.split(",") if is_missing(Path(text)) else [text])]


def _find_default_file(session: Session) -> str:
    found = [name for name in DEFAULT_FILES if not is_missing(Path(name))]
    if not found:
        others = _listed_files(session.environ) or _find_above()
        fix = f"add {_file_options(others)}" if others else "name the Compose file with -c"
        raise usage_error(f"this directory has no compose.yaml or docker-compose.yml: {fix}")
    if len(found) > 1:
        session.warn(f"Warning: using {found[0]}, and not {' or '.join(found[1:])}: choose a file with -c")
    return found[0]


def _find_above() -> list[str]:
    """Return the file that Compose would find in a parent directory, if any. It may be another project's."""
    paths = (parent / name for parent in Path.cwd().parents for name in DEFAULT_FILES)
    return next(([os.path.relpath(path)] for path in paths if os.path.lexists(path)), [])


def _listed_files(variables: Mapping[str, str]) -> list[str]:
    separator = variables.get("COMPOSE_PATH_SEPARATOR") or os.pathsep
    return [name for name in variables.get("COMPOSE_FILE", "").split(separator) if name]


def _check_unread_files(session: Session, name: str, listed: Sequence[str]) -> None:
    """Warn about files that Compose would also read. They usually hold development settings, such as debuggers.

    Raises:
        click.UsageError: Compose would read the `listed` files instead of this one.
    """
    unread = [one for one in listed if Path(one).resolve() != Path(name).resolve()]
    if listed and len(unread) == len(listed):
        fix = f"add {_file_options(listed)}, or {_file_options([name])}"
        raise usage_error(f"the variable COMPOSE_FILE does not list {name}, so choose what to read: {fix}")
    if unread:
        session.warn(f"Warning: using only {name}: to read all of COMPOSE_FILE, add {_file_options(listed)}")
    elif not listed and (override := next((one for one in OVERRIDE_FILES if not is_missing(Path(one))), None)):
        session.warn(f"Note: {override} is not read: to include it, add {_file_options([name, override])}")


def _file_options(names: Sequence[str]) -> str:
    return f"`{' '.join(f'-c {shlex.quote(name)}' for name in names)}`"


def _read_commit(session: Session, directory: Path) -> SourceRevision | None:
    import asyncio

    from swarmpy.shipping.git import read_revision

    return asyncio.run(read_revision(directory, session.environ))
