"""The control loop that finds services' expired registry logins and deleted digests, before a failover needs them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

import structlog

from swarmpy.compose.vanished_images import can_vanish
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES
from swarmpy.model.workload.service import RegistryAuth, version_id
from swarmpy.reasons import Reason
from swarmpy.registry.credentials import Credentials, FixedKeychain
from swarmpy.registry.errors import DENIED_CODES, PRIVATE_IMAGE_CODES
from swarmpy.registry.reference import parse_reference
from swarmpy.util.aio.stalls import must_finish
from swarmpy.util.clock import Clock

if TYPE_CHECKING:
    from swarmpy.registry.client import RegistryClient

POLL_INTERVAL_S: Final = 10.0
RECHECK_INTERVAL_S: Final = 3600.0
"""The time between checks. It is long because some registries lock an account after a series of failed logins."""
DIGEST_INTERVAL_S: Final = 6 * 3600.0
MAX_DIGESTS_PER_POLL: Final = 10
"""The most digests to check in one poll. This spreads out a new leader's requests, and limits how long an unresponsive
registry delays the login checks."""
TIMEOUT_S: Final = 60.0

LoginCheck: TypeAlias = Callable[[RegistryAuth, Collection[str]], Awaitable[Collection[str]]]
DigestCheck: TypeAlias = Callable[[RegistryAuth | None, str], Awaitable[bool]]

_log = structlog.get_logger()


class _Pull(NamedTuple):
    auth: RegistryAuth | None
    image: str


class RegistryLoginMonitor:
    """Checks that services' registry logins still work and that their image digests still exist.

    A login or digest that several services share is checked once. The results are kept only in memory.

    Only each service's current version is checked. If a pipeline always pushes to one tag, the previous digest vanishes
    after every deploy, but the nodes that ran that image keep it for a rollback.

    Args:
        find_denied, has_vanished: see `find_denied_images` and `has_vanished`.
    """

    def __init__(self, store: Store, clock: Clock, find_denied: LoginCheck, has_vanished: DigestCheck) -> None:
        self._store, self._clock = store, clock
        self._find_denied, self._has_vanished = find_denied, has_vanished
        self._is_denied: dict[_Pull, bool] = {}
        self._is_vanished: dict[_Pull, bool | None] = {}

    def denied_pulls(self) -> Mapping[str, bool | None]:
        """Return, by the id of each service with a login, whether its image cannot be pulled; None if unknown."""
        return {service_id: self._is_denied.get(pull) for service_id, pull in self._pulls() if pull.auth}

    def vanished_images(self) -> Mapping[str, bool | None]:
        """Return whether the registry has deleted each service's image digest, by service id; None if unknown."""
        return {service_id: self._is_vanished.get(pull) for service_id, pull in self._pulls() if can_vanish(pull.image)}

    async def run(self) -> None:
        self._is_denied = {}
        # Start as unknown. An earlier leader may have raised alerts for these digests, and only a registry's response
        # may end them.
        self._is_vanished = dict.fromkeys(pull for _, pull in self._pulls())
        logins_due_s: dict[_Pull, float] = {}
        digests_due_s: dict[_Pull, float] = {}
        while True:
            pulls, now_s = dict.fromkeys(pull for _, pull in self._pulls()), self._clock.monotonic()
            self._is_denied = {pull: denied for pull, denied in self._is_denied.items() if pull in pulls}
            self._is_vanished = {pull: vanished for pull, vanished in self._is_vanished.items() if pull in pulls}
            logins_due_s = {pull: logins_due_s.get(pull, now_s) for pull in pulls}
            for auth in dict.fromkeys(auth for (auth, _), at_s in logins_due_s.items() if auth and at_s <= now_s):
                images = [image for other, image in pulls if other == auth]
                await self._check_login(auth, images)
                logins_due_s |= {_Pull(auth, image): now_s + RECHECK_INTERVAL_S for image in images}
            digests_due_s = {pull: digests_due_s.get(pull, now_s) for pull in pulls if can_vanish(pull.image)}
            due = [pull for pull, at_s in digests_due_s.items() if at_s <= now_s and not self._is_denied.get(pull)]
            for pull in sorted(due, key=digests_due_s.__getitem__)[:MAX_DIGESTS_PER_POLL]:
                digests_due_s[pull] = now_s + await self._check_digest(pull)
            await self._clock.sleep(POLL_INTERVAL_S)

    @must_finish
    async def _check_login(self, auth: RegistryAuth, images: Collection[str]) -> None:
        try:
            denied = await self._find_denied(auth, images)
        except (SwarmError, TimeoutError) as error:  # the nodes may reach a registry that the leader cannot
            _log.info("registry_login_not_verified", registry=auth.registry, reason=str(error) or "timeout")
        else:
            self._is_denied |= {_Pull(auth, image): image in denied for image in images}

    @must_finish
    async def _check_digest(self, pull: _Pull) -> float:
        """Check a digest, and return the seconds until its next check."""
        try:
            self._is_vanished[pull] = await self._has_vanished(pull.auth, pull.image)
        except (SwarmError, TimeoutError) as error:
            _log.info("image_digest_not_verified", image=pull.image, reason=str(error) or "timeout")
            self._is_vanished.setdefault(pull, False)
            return RECHECK_INTERVAL_S
        return DIGEST_INTERVAL_S

    def _pulls(self) -> Iterator[tuple[str, _Pull]]:
        view = self._store.view()
        for service in view.all(SERVICES):
            if (version := view.get(SERVICE_VERSIONS, version_id(service.id, service.spec_version))) is not None:
                yield service.id, _Pull(version.pull_auth, version.task.container.image)


async def find_denied_images(state_dir: Path, auth: RegistryAuth, images: Collection[str]) -> list[str]:
    """If the registry rejects a login, return the images that are neither public nor on one of this node's mirrors.

    Raises:
        SwarmError, TimeoutError: the registry could not be queried.
    """
    async with asyncio.timeout(TIMEOUT_S), await _registry_client(state_dir) as registry:
        if not await _fails_with(DENIED_CODES, registry.login(auth.registry, _credentials(auth))):
            return []
        return [
            image
            for image in images
            if await _fails_with(PRIVATE_IMAGE_CODES, registry.resolve(parse_reference(image)))
        ]


async def has_vanished(state_dir: Path, auth: RegistryAuth | None, image: str) -> bool:
    """Return whether a registry has deleted an image's digest, and none of this node's mirrors has it.

    Raises:
        SwarmError, TimeoutError: the registry gave no definite response.
    """
    try:
        async with asyncio.timeout(TIMEOUT_S), await _registry_client(state_dir, auth) as registry:
            await registry.resolve(parse_reference(image))
    except SwarmError as error:
        if error.reason is not Reason.IMAGE_VANISHED:
            raise
        return True
    return False


async def _registry_client(state_dir: Path, auth: RegistryAuth | None = None) -> RegistryClient:
    from swarmpy.registry.client import RegistryClient
    from swarmpy.registry.node_settings import read_registry_settings
    from swarmpy.registry.transport import RegistryRetryPolicy

    # Deployers choose the registry's address, so do not let the request reach plain HTTP ports on the leader's
    # loopback.
    settings = replace(await asyncio.to_thread(read_registry_settings, state_dir), trusts_loopback=False)
    keychain = FixedKeychain({auth.registry: _credentials(auth)} if auth else {})
    return RegistryClient(settings, keychain, retry_policy=RegistryRetryPolicy(attempts=2))


def _credentials(auth: RegistryAuth) -> Credentials:
    return Credentials(auth.username, auth.password, auth.identity_token, auth.registry_token)


async def _fails_with(codes: Collection[Code], request: Awaitable[object]) -> bool:
    try:
        await request
    except SwarmError as error:
        if error.code not in codes:
            raise
        return True
    return False
