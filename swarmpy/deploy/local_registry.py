"""Registry requests from the user's own machine, for commands that have no node to make them."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

from swarmpy.registry.client import RegistryClient
from swarmpy.registry.credentials import Keychain
from swarmpy.registry.docker_config import config_path
from swarmpy.registry.errors import RegistryError, RegistryTlsError
from swarmpy.registry.settings import read_settings
from swarmpy.registry.transport import RegistryRetryPolicy

INSECURE_VARIABLE: Final = "SWARMPY_INSECURE_REGISTRIES"


@asynccontextmanager
async def open_registry(environ: Mapping[str, str], keychain: Keychain | None = None) -> AsyncIterator[RegistryClient]:
    """Yield a registry client with the user's settings.

    Its TLS error messages advise changing the user's settings instead of a node's configuration.
    """
    certificates = config_path(environ, Path(environ.get("HOME", "/"))).with_name("certs.d")
    insecure = environ.get(INSECURE_VARIABLE, "").replace(",", " ").split()
    settings = read_settings({"insecure": insecure, "certificates": str(certificates)}, INSECURE_VARIABLE, environ)
    try:
        async with RegistryClient(settings, keychain, retry_policy=RegistryRetryPolicy(attempts=2)) as registry:
            yield registry
    except RegistryTlsError as error:
        fix = (
            f"on this machine, put its CA certificate in {certificates / error.host / 'ca.crt'} or, for plain HTTP, "
            f"set {INSECURE_VARIABLE}={error.host}"
        )
        raise RegistryError(error.code, f"{error.problem}: {fix}") from error
