"""Project volumes: the volumes that stand for a project's data directories, such as `./data`. Pure.

A volume's name is derived from the stack and the path, so every checkout finds it, and no mapping is stored. Services
see nested paths as they would under Compose:

    the file mounts              the result
    ./data and ./data/logs       one volume, whose subpath `logs` is the second mount
    .:/app and ./uploads         no volume: both are sent, and are parts of one sent directory
    .:/app:ro and ./uploads      the first mount is sent, and the volume is also mounted at /app/uploads
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from typing import Final

from msgspec.structs import replace

from swarmpy.compose.order import StackService
from swarmpy.deploy.packing.bind_mounts import BindMount, bind_mounts
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount
from swarmpy.model.states import MountType
from swarmpy.model.storage.image_volumes import volume_name
from swarmpy.model.storage.volume import PROJECT_PATH_LABEL

SHARED_LABEL: Final = "swarmpy.files.shared"
"""The label of a secret for a directory that has tasks' files, so that no later deploy sends untracked files there."""

_FILE_NAME: Final = re.compile(
    r".+\.(?!d$|data$|com$|org$|net$)[A-Za-z][A-Za-z0-9]*"
    r"|[A-Z][a-z]+file|\.[a-z]+rc|\.?(env|htaccess|htpasswd|passwd|pgpass|gitconfig)|id_(rsa|ecdsa|ed25519)"
    r"|authorized_keys|known_hosts|crontab|hosts|localtime|timezone|ssh_config|sshd_config|torrc"
)
_DIRECTORIES_OF_FILES: Final = ("bin", "sbin", "secrets", "cron.d", "logrotate.d", "sites-available", "sites-enabled")
_MOUNTS: Final = "task.container.mounts"


def project_volume_name(stack: str, path: str) -> str:
    """Return the name of the volume for a path as the stack file writes it, such as `shop_dir-data-5e0c41a7`."""
    return volume_name(stack, f"{stack}_dir", path).replace("--", "-")


def looks_like_file(source: str, target: str) -> bool:
    """Guess from its names whether a mount whose source cannot be inspected is meant to be a file."""
    names = (PurePosixPath(path).name for path in (source, target))
    return PurePosixPath(target).parent.name in _DIRECTORIES_OF_FILES or any(map(_FILE_NAME.fullmatch, names))


def is_for_init_scripts(bind: BindMount) -> bool:
    return bind.target.startswith("/docker-entrypoint")


@dataclass(frozen=True)
class ProjectVolume:
    """The volume for the directory `source` of this machine, which the stack file calls `path`."""

    stack: str
    source: str
    path: str

    @property
    def name(self) -> str:
        return project_volume_name(self.stack, self.path)

    def mount_for(self, bind: BindMount) -> Mount:
        """Return the mount that gives a service what `bind` would show it of the directory.

        The source of `bind` is the directory, or a path inside or above it.
        """
        # A bind mount hides the image's files, so they are not copied.
        target, options = bind.mount.target, {"nocopy": "true"}
        if subpath := path_below(bind.source, self.source):
            options["subpath"] = subpath
        elif inner := path_below(self.source, bind.source):
            target = f"{bind.target}/{inner}"
        labels = {STACK_LABEL: self.stack, PROJECT_PATH_LABEL: self.path}
        return replace(
            bind.mount, type=MountType.VOLUME, source=self.name, target=target, options=options, labels=labels
        )


@dataclass
class ProjectVolumePlan:
    """The project volumes of a deploy.

    Attributes:
        volumes: the volume that replaces each source.
        nested: each bind mount with the volumes of the directories inside its source.
        merged: the mounts of volumes that also get the files that Git tracks in their sources.
        shared: for each data directory without a volume of its own, the writable upload above it, if it still has one.
        refusals: for each data directory that cannot be deployed, a clause that says why.
    """

    volumes: dict[str, ProjectVolume] = field(default_factory=dict)
    nested: list[tuple[BindMount, ProjectVolume]] = field(default_factory=list)
    merged: list[BindMount] = field(default_factory=list)
    shared: dict[str, str] = field(default_factory=dict)
    refusals: dict[str, str] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    def with_volumes(self, service: StackService) -> StackService:
        mounts = list(service.spec.task.container.mounts)
        for bind in bind_mounts(service):
            if volume := self.volumes.get(bind.source):
                mounts[mounts.index(bind.mount)] = volume.mount_for(bind)
        return with_mounts(service, mounts)

    def with_nested_volumes(self, service: StackService) -> StackService:
        """Add the volumes that lie inside other mounts. Call it last, since those mounts are on no line of the file."""
        mounts, source_keys = list(service.spec.task.container.mounts), dict(service.source_keys)
        for bind, mount in self._nested_mounts(service):
            if mount not in mounts:
                source_keys[f"{_MOUNTS}[{len(mounts)}]"] = bind.key
                mounts.append(mount)
        return dataclasses.replace(with_mounts(service, mounts), source_keys=source_keys)

    def _nested_mounts(self, service: StackService) -> Iterator[tuple[BindMount, Mount]]:
        for bind, volume in self.nested:
            if bind.service.short == service.short and shown_path(volume.source, bind):
                yield bind, volume.mount_for(bind)


def path_below(path: str, directory: str) -> str:
    """Return `path` relative to `directory` if it is strictly inside, and otherwise an empty string."""
    return path.removeprefix(f"{directory}/") if path.startswith(f"{directory}/") else ""


def shown_path(path: str, bind: BindMount) -> str:
    """Return `path` relative to the source of a mount above it; empty if the mount does not show that path."""
    inner = path_below(path, bind.source)
    return "" if any(map(PurePosixPath(inner).is_relative_to, bind.hidden)) else inner


def with_mounts(service: StackService, mounts: Sequence[Mount]) -> StackService:
    task = service.spec.task
    task = replace(task, container=replace(task.container, mounts=tuple(mounts)))
    return dataclasses.replace(service, spec=replace(service.spec, task=task))
