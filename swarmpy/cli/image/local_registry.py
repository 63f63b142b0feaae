"""The registry client for CLI commands.

Do not move this module: a dashboard process of release 0.6.0 that is still running after an upgrade imports it.
"""

from __future__ import annotations

from contextlib import AbstractAsyncContextManager

from swarmpy.cli.session import Session
from swarmpy.deploy.local_registry import open_registry
from swarmpy.registry.client import RegistryClient
from swarmpy.registry.credentials import Keychain


def local_registry(session: Session, keychain: Keychain | None = None) -> AbstractAsyncContextManager[RegistryClient]:
    return open_registry(session.environ, keychain)
