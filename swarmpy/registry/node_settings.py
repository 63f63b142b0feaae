"""The node's registry settings, merged from node.toml, Docker's daemon config and proxy environment variables."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import structlog

from swarmpy.daemon.node_file import DOCKER_CONFIG_DIR, NAME, read_node_file
from swarmpy.errors import SwarmError
from swarmpy.registry.docker_daemon import registry_table
from swarmpy.registry.settings import RegistrySettings, read_settings

_PAIRED_SETTINGS: Final = frozenset({"mirrors", "insecure"})
"""Settings that are overridden as a pair, because a mirror may also be listed as insecure."""
_log = structlog.get_logger()


def read_registry_settings(state_dir: Path, docker: Path = DOCKER_CONFIG_DIR) -> RegistrySettings:
    """Read the current registry settings. node.toml takes precedence over Docker's config.

    Raises:
        SwarmError: INVALID_ARGUMENT if node.toml is invalid.
    """
    from_node_file = read_node_file(state_dir).registry
    from_docker = {key: value for key, value in _read_docker_settings(docker).items() if key not in from_node_file}
    if _PAIRED_SETTINGS & from_node_file.keys():
        from_docker = {key: value for key, value in from_docker.items() if key not in _PAIRED_SETTINGS}
    return read_settings({**from_docker, **from_node_file}, str(state_dir / NAME), os.environ)


def _read_docker_settings(directory: Path) -> Mapping[str, object]:
    """Read registry settings from Docker's daemon.json and certs.d, so that they apply after migrating from Docker."""
    path, certificates = directory / "daemon.json", directory / "certs.d"
    found: Mapping[str, object] = {}
    try:
        found = registry_table(path.read_bytes(), str(path))
        read_settings(found, str(path))
    except FileNotFoundError:
        found = {}
    except (OSError, SwarmError) as error:
        _log.warning("docker_registry_settings_ignored", reason=str(error))
        found = {}
    return {**found, "certificates": str(certificates)} if certificates.is_dir() else found
