"""Host-side helpers for `run`: bind mount directories, proxy environment variables and the `--cidfile` file."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec

from swarmpy.errors import invalid
from swarmpy.model.spec.container import ContainerConfig
from swarmpy.model.states import MountType
from swarmpy.parsing.engine_paths import map_engine_path
from swarmpy.parsing.mounts import parse_volume
from swarmpy.util.files import is_missing


def create_bind_directories(volumes: Iterable[str]) -> None:
    """Create missing host directories for `-v` bind mounts. They belong to the current user, not root as in Docker.

    Docker's own paths, such as its socket, are skipped. So are paths that this user cannot access. The node checks the
    skipped paths.

    Raises:
        SwarmError: INVALID_ARGUMENT if a directory cannot be created.
    """
    for text in volumes:
        mount = parse_volume(text, Path.cwd())
        if mount.type is MountType.BIND and map_engine_path(mount.source) is None and is_missing(Path(mount.source)):
            try:
                Path(mount.source).mkdir(parents=True)
            except OSError as error:
                raise invalid(
                    f"{mount.source} does not exist and cannot be created: {str(error.strerror).lower()}"
                ) from error


def with_proxies(config: ContainerConfig, proxy_env: Mapping[str, str]) -> ContainerConfig:
    """Return `config` with the proxy environment variables added, except those it already sets."""
    container = config.task.container
    existing = {entry.partition("=")[0] for entry in container.env}
    added = tuple(f"{name}={value}" for name, value in proxy_env.items() if name not in existing)
    container = msgspec.structs.replace(container, env=(*container.env, *added))
    return msgspec.structs.replace(config, task=msgspec.structs.replace(config.task, container=container))


class ContainerIdFile:
    """Writer for `--cidfile`. The file must not exist yet. Does nothing if no file name is given."""

    def __init__(self, name: str | None) -> None:
        self._path = Path(name) if name else None
        if self._path is not None and self._path.exists():
            raise invalid(f"{name} already exists: remove it, or choose another --cidfile")

    def write(self, container_id: str) -> None:
        if self._path is None:
            return
        try:
            self._path.write_text(container_id)
        except OSError as error:
            raise invalid(
                f"{container_id} was created, but {self._path} cannot be written: {str(error.strerror).lower()}"
            ) from error
