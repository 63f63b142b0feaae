"""The control loop that finds expired registry logins of services, before a failover or a deploy needs them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Final, TypeAlias

import structlog

from swarmpy.clock import Clock
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES
from swarmpy.model.service import RegistryAuth, version_id
from swarmpy.registry.credentials import Credentials
from swarmpy.registry.errors import DENIED_CODES, PRIVATE_IMAGE_CODES
from swarmpy.registry.reference import parse_reference

POLL_INTERVAL_S: Final = 10.0
RECHECK_INTERVAL_S: Final = 3600.0
"""Long, because some registries lock an account after a series of failed logins."""
TIMEOUT_S: Final = 60.0

LoginCheck: TypeAlias = Callable[[RegistryAuth, Collection[str]], Awaitable[Collection[str]]]

_log = structlog.get_logger()


class RegistryLoginMonitor:
    """Checks each stored login once for all services that share it. The results are only in memory.

    Args:
        find_denied: see `find_denied_images`.
    """

    def __init__(self, store: Store, clock: Clock, find_denied: LoginCheck) -> None:
        self._store, self._clock, self._find_denied = store, clock, find_denied
        self._is_denied: dict[tuple[RegistryAuth, str], bool] = {}

    def denied_pulls(self) -> Mapping[str, bool | None]:
        """Return, by the id of each service with a login, whether its image cannot be pulled; None if unknown."""
        return {service_id: self._is_denied.get(pull) for service_id, pull in self._pulls()}

    async def run(self) -> None:
        self._is_denied = {}
        next_check_s: dict[tuple[RegistryAuth, str], float] = {}
        while True:
            pulls, now_s = dict.fromkeys(pull for _, pull in self._pulls()), self._clock.monotonic()
            self._is_denied = {pull: denied for pull, denied in self._is_denied.items() if pull in pulls}
            next_check_s = {pull: next_check_s.get(pull, now_s) for pull in pulls}
            for auth in dict.fromkeys(auth for (auth, _), at_s in next_check_s.items() if at_s <= now_s):
                images = [image for other, image in pulls if other == auth]
                await self._check(auth, images)
                next_check_s |= {(auth, image): now_s + RECHECK_INTERVAL_S for image in images}
            await self._clock.sleep(POLL_INTERVAL_S)

    async def _check(self, auth: RegistryAuth, images: Collection[str]) -> None:
        try:
            denied = await self._find_denied(auth, images)
        except (SwarmError, TimeoutError) as error:  # the nodes may reach a registry that the leader cannot
            _log.info("registry_login_not_verified", registry=auth.registry, reason=str(error) or "timeout")
        else:
            self._is_denied |= {(auth, image): image in denied for image in images}

    def _pulls(self) -> Iterator[tuple[str, tuple[RegistryAuth, str]]]:
        view = self._store.view()
        for service in view.all(SERVICES):
            version = view.get(SERVICE_VERSIONS, version_id(service.id, service.spec_version))
            if version is not None and version.pull_auth is not None:
                yield service.id, (version.pull_auth, version.task.container.image)


async def find_denied_images(state_dir: Path, auth: RegistryAuth, images: Collection[str]) -> list[str]:
    """If the registry rejects a login, return the images that are neither public nor on one of this node's mirrors.

    Raises:
        SwarmError, TimeoutError: the registry could not be queried.
    """
    from swarmpy.registry.client import RegistryClient
    from swarmpy.registry.node_settings import read_registry_settings
    from swarmpy.registry.transport import RegistryRetryPolicy

    # Deployers choose the registry, so it must not be any plain HTTP port of the leader.
    settings = replace(await asyncio.to_thread(read_registry_settings, state_dir), trusts_loopback=False)
    credentials = Credentials(auth.username, auth.password, auth.identity_token, auth.registry_token)
    policy = RegistryRetryPolicy(attempts=2)
    async with asyncio.timeout(TIMEOUT_S), RegistryClient(settings, retry_policy=policy) as registry:
        if not await _fails_with(DENIED_CODES, registry.login(auth.registry, credentials)):
            return []
        return [one for one in images if await _fails_with(PRIVATE_IMAGE_CODES, registry.resolve(parse_reference(one)))]


async def _fails_with(codes: Collection[Code], request: Awaitable[object]) -> bool:
    try:
        await request
    except SwarmError as error:
        if error.code not in codes:
            raise
        return True
    return False
