"""Registry credentials from the user's Docker config file."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING

from swarmpy.errors import SwarmError
from swarmpy.model.workload.service import RegistryAuth

if TYPE_CHECKING:
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.registry.docker_config import DockerConfig


def docker_config(environ: Mapping[str, str]) -> DockerConfig:
    """Return the user's Docker config, from $DOCKER_CONFIG or `~/.docker/config.json`. The file may be missing."""
    from swarmpy.registry.docker_config import AUTH_CONFIG_VARIABLE, DockerConfig, config_path

    path = config_path(environ, Path(environ.get("HOME", "/")))
    return DockerConfig(path, given=environ.get(AUTH_CONFIG_VARIABLE, ""))


async def find_auth(
    listener: MessageListener, environ: Mapping[str, str], image: str, *, needed: bool = True
) -> RegistryAuth | None:
    """Return the user's credentials for an image's registry, or None if there are none.

    Args:
        needed: pass False if the image may be public or already present. A broken config or credential helper then only
            warns; many configs name a helper that is no longer installed.

    Raises:
        SwarmError: the image name is invalid, or the config cannot be read.
    """
    from swarmpy.registry.reference import parse_reference

    domain = parse_reference(image).domain
    try:
        found = await docker_config(environ).get(domain)
    except SwarmError as error:
        if needed:
            raise
        listener.warn_once(f"Warning: continuing without credentials: {error.message}")
        return None
    if found is None:
        return None
    return RegistryAuth(domain, found.username, found.password, found.identity_token)
