"""A stack's files on this machine. An adoption compares them with the Compose project's files on the node."""

from __future__ import annotations

import contextlib
import os
import stat
import zlib
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Final

from swarmpy.deploy.packing.bind_mounts import bind_mounts
from swarmpy.deploy.packing.project_files import MountSource, Project
from swarmpy.errors import SwarmError

if TYPE_CHECKING:
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.request import DeployRequest

_CODE_SUFFIXES: Final = (".py", ".js", ".ts", ".php", ".rb", ".html")


@dataclass(frozen=True)
class LocalProject:
    """A stack's services and project files on the machine that runs the deploy.

    Attributes:
        fingerprints: by the source of each writable bind mount in the project, the files that a deploy would send, as
            in `PathContents.fingerprints`: sizes for a directory, and a CRC-32 for a single file. The value is None
            if a deploy would refuse to send the source.
        code: the sources that a deploy would refuse to send, although they have source code.
    """

    stack: str
    services: Sequence[StackService]
    directory: Path
    fingerprints: Mapping[str, Mapping[str, int] | None]
    has_unset_variables: bool = False
    code: Collection[str] = ()

    def has_code(self, source: str) -> bool:
        """Return whether the user edits the files of a writable mount, and expects a deploy to deliver them."""
        is_whole_project = source in self.fingerprints and self.directory.is_relative_to(source)
        return bool(self.fingerprints.get(source)) or source in self.code or is_whole_project

    def docker_images(self, service: StackService, project: str) -> tuple[str, ...]:
        """Return the names under which Docker may have the image of a service without a container."""
        named = service.spec.task.container.image
        return (named,) if named else (f"{project}-{service.short}", f"{project}_{service.short}")


def read_local_project(request: DeployRequest) -> LocalProject:
    """Read the project's files behind a stack's writable bind mounts. This blocks."""
    services = request.desired.services
    project = Project(request.images.directory, request.working_directory, Path.home(), request.environ)
    fingerprints: dict[str, dict[str, int] | None] = {}
    code = set()
    for service in services:
        for bind in bind_mounts(service):
            if bind.mount.read_only or not (bind.relative_source or project.contains(PurePosixPath(bind.source))):
                continue
            source = Path(bind.source)
            fingerprints[bind.source] = _read_fingerprints(project, source)
            if fingerprints[bind.source] is None and any(path.suffix in _CODE_SUFFIXES for path in source.glob("*")):
                code.add(bind.source)
    return LocalProject(request.name, services, project.directory, fingerprints, bool(request.unset_variables), code)


def _read_fingerprints(project: Project, source: Path) -> dict[str, int] | None:
    try:
        entries = project.read(MountSource(source, False)).entries
    except SwarmError:  # the source looks like data, or cannot be sent
        return None
    files = (entry for entry in entries if stat.S_ISREG(entry.mode))
    return {os.fsdecode(file.path): len(file.data) if file.path else zlib.crc32(file.data) for file in files}


def read_settings(request: DeployRequest) -> dict[str, str]:
    """Return the text of each project file that the stack mounts and of each config, by name. This call blocks."""
    project = Project(request.images.directory, request.working_directory, Path.home(), request.environ)
    configs = (declared for declared in request.data if declared.spec is not None and declared.kind.noun == "config")
    contents = {f"config {config.name}": config.spec.data for config in configs}
    binds = (bind for service in request.desired.services for bind in bind_mounts(service))
    for bind in (bind for bind in binds if bind.relative_source and not project.directory.is_relative_to(bind.source)):
        # Skip a source that cannot be read: it holds data, or else the deploy reports why it cannot be sent.
        with contextlib.suppress(SwarmError):
            for entry in project.read(MountSource(Path(bind.source), bind.mount.read_only)).entries:
                contents[project.display(Path(bind.source, os.fsdecode(entry.path)))] = entry.data
    return {name: data.decode(errors="replace") for name, data in contents.items()}
