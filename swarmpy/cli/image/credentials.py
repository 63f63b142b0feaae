"""Registry credentials and proxy settings from the user's Docker config file."""

from __future__ import annotations

from swarmpy.cli.session import Session
from swarmpy.deploy.credentials import docker_config, find_auth
from swarmpy.errors import SwarmError
from swarmpy.model.workload.service import RegistryAuth


async def proxy_env(session: Session) -> dict[str, str]:
    """Return the proxy environment variables for containers and builds. An invalid config file only warns."""
    try:
        return await docker_config(session.environ).proxies()
    except SwarmError as error:
        session.warn_once(f"Warning: continuing without the proxy settings in the Docker config: {error.message}")
        return {}


async def login_name(session: Session) -> str:
    """Return the user's Docker Hub username from the Docker config, or an empty string."""
    from swarmpy.registry.reference import DEFAULT_DOMAIN

    try:
        return await docker_config(session.environ).stored_username(DEFAULT_DOMAIN)
    except SwarmError as error:
        session.warn_once(f"Warning: {error.message}")
        return ""


async def auth_for(session: Session, image: str, *, needed: bool = True) -> RegistryAuth | None:
    """Return the user's registry credentials for an image."""
    return await find_auth(session, session.environ, image, needed=needed)
