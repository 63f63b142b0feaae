"""Finding, loading and converting the Compose files of a command."""

from __future__ import annotations

from collections.abc import Sequence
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
        _name_unread_files(session, names[0], loaded.variables.get("COMPOSE_FILE", ""))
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
        raise usage_error("this directory has no compose.yaml or docker-compose.yml: name the Compose file with -c")
    if len(found) > 1:
        session.warn(f"Warning: using {found[0]}, and not {' or '.join(found[1:])}: choose a file with -c")
    return found[0]


def _name_unread_files(session: Session, name: str, compose_file: str) -> None:
    """Name the files that Compose would read as well. They usually hold settings for development, such as debuggers."""
    if compose_file not in ("", name):
        session.warn(f"Warning: using {name}, and not COMPOSE_FILE={compose_file}: name each file to read with -c")
    elif override := next((one for one in OVERRIDE_FILES if not is_missing(Path(one))), None):
        session.warn(f"Note: {override} is not read: to include it, add `-c {name} -c {override}`")


def _read_commit(session: Session, directory: Path) -> SourceRevision | None:
    import asyncio

    from swarmpy.shipping.git import read_revision

    return asyncio.run(read_revision(directory, session.environ))
