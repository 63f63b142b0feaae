"""`docker login` on the user port.

Docker's client stores credentials once the engine has accepted them, so the manager's machine has to ask the registry.
That must not let users probe what the manager can reach: only users with the deployer role cause a request, and plain
HTTP goes only to registries that an admin listed as insecure. Unless the registry accepts or rejects the credentials,
the response is always the same.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Final

import structlog
from aiohttp import web

from swarmpy.engine_api.call import ApiCall, json_response
from swarmpy.engine_api.errors import ApiError
from swarmpy.engine_api.registry_auth import parse_auth_config
from swarmpy.errors import Code, SwarmError
from swarmpy.model.access.users import Role
from swarmpy.model.workload.service import RegistryAuth

TIMEOUT_S: Final = 15.0
MAX_CONCURRENT_LOGINS: Final = 4

_log = structlog.get_logger()


class RegistryLogins:
    """Serves `POST /auth`."""

    def __init__(self) -> None:
        self._slots = asyncio.Semaphore(MAX_CONCURRENT_LOGINS)

    async def handle(self, call: ApiCall) -> web.Response:
        auth = parse_auth_config(await call.body())
        if auth is None:
            raise ApiError(400, "a username is required")
        grants = (await call.client.users.whoami()).grants
        may_deploy = any(grant.role.includes(Role.DEPLOYER) for grant in grants)
        identity_token = await self._verify(call, auth) if may_deploy else None
        if identity_token is None:
            status = (
                f"The credentials were stored, but not verified: the manager cannot ask {auth.registry} for you. "
                "`swarmpy login` verifies them from your machine."
            )
            return json_response({"Status": status, "IdentityToken": ""})
        return json_response({"Status": "Login Succeeded", "IdentityToken": identity_token})

    async def _verify(self, call: ApiCall, auth: RegistryAuth) -> str | None:
        """Return the registry's identity token, which may be empty; None if the registry could not be asked."""
        from swarmpy.registry.client import RegistryClient
        from swarmpy.registry.credentials import Credentials
        from swarmpy.registry.node_settings import read_registry_settings
        from swarmpy.registry.transport import RegistryRetryPolicy

        credentials = Credentials(auth.username, auth.password, auth.identity_token, auth.registry_token)
        try:
            async with asyncio.timeout(TIMEOUT_S), self._slots:
                settings = await asyncio.to_thread(read_registry_settings, call.engine.state_dir)
                settings = replace(settings, trusts_loopback=False)
                async with RegistryClient(settings, retry_policy=RegistryRetryPolicy(attempts=1)) as registry:
                    return (await registry.login(auth.registry, credentials)).identity_token
        except (SwarmError, TimeoutError) as error:
            if isinstance(error, SwarmError) and error.code in (Code.UNAUTHENTICATED, Code.PERMISSION_DENIED):
                raise ApiError(401, f"{auth.registry} rejected the username or password") from error
            _log.info("registry_login_not_verified", registry=auth.registry, reason=str(error) or "timeout")
            return None
