"""Images for tasks.

An image is protected from garbage collection until its task is removed. A tag without a digest is checked at the
registry once per service version, whatever the result. A task that restarts therefore does not depend on the registry.
"""

from __future__ import annotations

from typing import Final

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.reasons import Reason
from swarmpy.registry.credentials import Credentials
from swarmpy.registry.errors import DENIED_CODES, PRIVATE_IMAGE_CODES, RegistryError
from swarmpy.registry.reference import Reference, parse_reference
from swarmpy.registry.transport import RegistryRetryPolicy
from swarmpy.util.aio.exception_groups import unwrap_exception_group
from swarmpy.util.clock import Clock, wait_with_timeout
from swarmpy.worker.image.access import ANY_USER, ImageUser, is_allowed
from swarmpy.worker.image.checked_versions import CheckedVersions
from swarmpy.worker.image.single_flight import SingleFlight
from swarmpy.worker.image.store import ImageStore
from swarmpy.worker.image.types import Image, ProgressCallback

CHECK_TIMEOUT_S: Final = 5.0
"""How long a task that has a local image waits for the registry to resolve its tag."""

_CHECK_RETRY_POLICY: Final = RegistryRetryPolicy(connect_s=2.0, call_s=4.0, attempts=1)
_PULL_RETRY_POLICY: Final = RegistryRetryPolicy(
    connect_s=5.0, answer_s=10.0, idle_s=10.0, call_s=10.0, attempts=2, longest_retry_after_s=5.0
)
"""The timeouts for updating a tag. They are shorter than for other pulls, since the task can use the local image."""
_UNKNOWN_TO_REGISTRY: Final = (Code.NOT_FOUND, Code.UNAUTHENTICATED)
"""The errors that a registry normally returns for an image that was only built or loaded locally."""

_log = structlog.get_logger()


class TaskImageProvider:
    """Provides images for service tasks and standalone containers."""

    def __init__(self, images: ImageStore, checked: CheckedVersions, clock: Clock) -> None:
        self._images = images
        self._checked = checked
        self._clock = clock
        self._checks: SingleFlight[None] = SingleFlight()

    async def ensure(
        self,
        reference: str,
        *,
        task_id: str,
        version_id: str,
        auth: Credentials | None,
        watch: ProgressCallback | None,
        user: ImageUser = ANY_USER,
    ) -> Image:
        """Return a task's image, pulling it if necessary.

        The image is protected from garbage collection until the task is removed.

        Args:
            version_id: the task's service version. Empty for a standalone container, which uses a local image without
                checking its tag.

        Raises:
            SwarmError: the registry's error. If `user` is restricted, the registry must confirm its access even to a
                local image that another stack pulled with credentials.
        """
        name = parse_reference(reference).canonical()
        holds = self._images.catalog.holds
        holds.hold(task_id, name.familiar())
        if version_id and not name.digest and version_id not in self._checked:
            await self._checks.run(version_id, lambda: self._refresh_tag(name, version_id, auth, watch, user.stack))
        try:
            image = await self._images.ensure(
                reference, auth=auth, watch=watch, for_service=bool(version_id), stack=user.stack
            )
            holds.hold(task_id, image.config_digest)  # protect the image by ID too, since its tag may move
            if user.is_restricted:
                key = (version_id, image.digest)
                await self._checks.run(key, lambda: self._check_access(name, image, auth, user.stack))
        except RegistryError as error:
            if not version_id or error.code not in PRIVATE_IMAGE_CODES:
                raise
            # Logging in on the client is not enough, because the nodes get credentials only from a deploy.
            hint = ", then deploy with `--with-registry-auth`" if error.code in DENIED_CODES else ""
            raise SwarmError(error.code, f"{error.message}{hint}", reason=Reason.IMAGE_NOT_FOUND) from error
        return image

    async def _check_access(self, name: Reference, image: Image, auth: Credentials | None, stack: str) -> None:
        record = await self._images.local.find_record(image.name)
        if record is not None and record.target.digest == image.digest and is_allowed(record.labels, stack):
            return
        await self._resolve(name.with_digest(image.digest), auth)
        await self._images.allow_stack(image, stack)

    async def _refresh_tag(
        self, name: Reference, version_id: str, auth: Credentials | None, watch: ProgressCallback | None, stack: str
    ) -> None:
        """Update a local tag from its registry. On any failure the tag stays as it is."""
        record = await self._images.local.find_record(str(name))
        try:
            if record is not None and await self._resolve(name, auth) != record.target.digest:
                image = await self._images.ensure(
                    str(name),
                    auth=auth,
                    refresh=True,
                    watch=watch,
                    for_service=True,
                    retry_policy=_PULL_RETRY_POLICY,
                    stack=stack,
                )
                _log.info("image_tag_updated", image=name.familiar(), old=record.target.digest, new=image.digest)
        except SwarmError as error:
            report = _log.info if error.code in _UNKNOWN_TO_REGISTRY else _log.warning
            report("image_tag_check_failed", image=name.familiar(), reason=error.message, fallback="local image")
        await self._checked.add(version_id)

    async def _resolve(self, name: Reference, auth: Credentials | None) -> str:
        """Return the digest that the registry has for a tag."""
        digest = ""

        async def resolve() -> None:
            nonlocal digest
            async with self._images.registry(name, auth, _CHECK_RETRY_POLICY) as registry:
                digest = (await registry.resolve(name)).digest

        with unwrap_exception_group():
            await wait_with_timeout(self._clock, CHECK_TIMEOUT_S, resolve())
        if not digest:
            raise SwarmError(Code.DEADLINE_EXCEEDED, f"{name.domain} did not respond within {CHECK_TIMEOUT_S:g} s")
        return digest
