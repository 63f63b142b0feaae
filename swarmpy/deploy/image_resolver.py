"""Resolution of a service's image digest and registry credentials before its spec is submitted.

Pinning a mutable tag to a digest makes all tasks run the same image, whichever node pulls it and when.
"""

from __future__ import annotations

import dataclasses
import enum
from typing import TYPE_CHECKING, Final, TypeVar

import msgspec

from swarmpy.deploy.credentials import find_auth
from swarmpy.errors import Code, SwarmError, not_found
from swarmpy.model.spec.image import RegisteredImage
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.model.workload.service import RegistryAuth
from swarmpy.reasons import Reason
from swarmpy.registry.names import without_digest

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping
    from contextlib import AbstractAsyncContextManager

    from swarmpy.client import Client
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.registry.client import RegistryClient
    from swarmpy.registry.reference import Reference

LOOKUP_TIMEOUT_S: Final = 15.0
"""Timeout for a digest lookup. A timeout is not fatal, since the nodes may still reach the registry."""
T = TypeVar("T")


class ResolveImagePolicy(enum.IntEnum):
    """When to resolve an image tag to a digest: on every update, only if the image name changed, or never."""

    ALWAYS = 0
    CHANGED = 1
    NEVER = 2


class ServiceImageResolver:
    """Resolves image digests and registry credentials for one command. Digest lookups are cached.

    Args:
        with_auth: send the user's registry credentials to the nodes.
    """

    def __init__(
        self,
        listener: MessageListener,
        environ: Mapping[str, str],
        client: Client,
        policy: ResolveImagePolicy,
        *,
        with_auth: bool,
    ) -> None:
        self._listener = listener
        self._environ = environ
        self._client = client
        self._policy = policy
        self._with_auth = with_auth
        self._uploads: dict[str, str] = {}
        self._lookups: dict[tuple[str, bool], str | SwarmError] = {}
        self._manifests: dict[str, Mapping[str, str]] = {}
        self._volumes: dict[str, RegisteredImage | SwarmError] = {}
        self._skipped: set[str] = set()

    async def resolve(self, spec: ServiceSpec, before: ServiceSpec | None = None) -> ServiceSpec:
        """Return the spec with its image pinned to a digest, if the policy requires it.

        A digest given by the user is kept. A failed lookup is only a warning, because the nodes may reach the registry
        or already have the image.

        Args:
            before: the current spec. An image with an unchanged name keeps its digest unless its tag has moved.

        Raises:
            SwarmError: INVALID_ARGUMENT if the image name is invalid or the user's Docker config cannot be read.
        """
        image = spec.task.container.image
        if not image or "@" in image:
            return spec
        if is_swarm_image(image):
            return with_image(spec, await self._latest_upload(image))
        kept = image if before is None else _previous_if_same_name(image, before.task.container.image)
        latest = await self._lookup_digest(image) if self._needs_lookup(spec, before) else ""
        return await self._with_new_image(spec, latest or kept or image, before)

    async def resolve_again(self, spec: ServiceSpec, before: ServiceSpec) -> ServiceSpec:
        """Like `resolve`, but query the registry even for an unchanged name, so that users can follow a moved tag."""
        if "@" in spec.task.container.image:
            return spec
        return await self._with_new_image(spec, (await self.resolve(spec)).task.container.image, before)

    async def _with_new_image(self, spec: ServiceSpec, image: str, before: ServiceSpec | None) -> ServiceSpec:
        """Return the spec with `image`. Keep the old digest if both digests are the same image, to avoid a restart."""
        old = before.task.container.image if before else ""
        if "@" in old and "@" in image and not is_swarm_image(image):
            is_same_tag = _previous_if_same_name(without_digest(image), old) is not None
            if is_same_tag and await self.is_same_image(spec, old, image):
                return with_image(spec, old)
        return with_image(spec, image)

    async def is_same_image(self, spec: ServiceSpec, old: str, new: str) -> bool:
        """Return whether two digests of a repository are the same image on every node that may run a service.

        The digest of an image index also changes when only other platforms or attestations change. An index that cannot
        be read counts as different, so that a service does not stay on an index that the registry has deleted.
        """
        from swarmpy.compose.pull_policy import have_same_manifests
        from swarmpy.deploy.packing.platforms import needed_platforms

        digest = old.partition("@")[2]
        if digest == new.partition("@")[2]:
            return True
        if not (after := await self._index_manifests(new)):
            return False
        before = {digest: after[digest]} if digest in after else await self._index_manifests(old)
        return have_same_manifests(before, after, needed_platforms(spec, await self._client.nodes.list()))

    async def has_vanished(self, image: str) -> bool:
        """Return whether the registry confirms that a pinned digest is gone."""
        found = await self._cached_query(image)
        return isinstance(found, SwarmError) and found.reason is Reason.IMAGE_VANISHED

    async def look_up(self, spec: ServiceSpec, before: ServiceSpec | None) -> SwarmError | None:
        """Look up the image's digest ahead of `resolve`. If the lookup fails, return the error, without a warning."""
        image = spec.task.container.image
        if not image or "@" in image or is_swarm_image(image) or not self._needs_lookup(spec, before):
            return None
        found = await self._cached_query(image)
        return found if isinstance(found, SwarmError) else None

    async def check_login(self, spec: ServiceSpec, before: ServiceSpec | None) -> str:
        """Return an error message if the image needs the user's registry login, and the nodes would not get that login.

        If the tasks may start anyway, only print a warning. That is the case if a node has the image, or if the service
        already uses the same repository, perhaps through a mirror that the lookup does not know.
        """
        image = spec.task.container.image
        if self._with_auth or not image or is_swarm_image(image) or not self._needs_lookup(spec, before):
            return ""
        from swarmpy.deploy.node_images import may_be_on_a_node
        from swarmpy.registry.reference import parse_reference

        pinned = await self._resolve_if_private(image)
        if not pinned:
            return ""
        name, uses_repository = parse_reference(pinned), False
        if before is not None and before.task.container.image:
            if name.domain in (await self._client.services.get(before.name)).status.login_registries:
                return ""
            old = parse_reference(before.task.container.image)
            uses_repository = (old.domain, old.path) == (name.domain, name.path)
        problem = f"{without_digest(image)} needs a login, and the nodes do not get yours: add `--with-registry-auth`"
        if uses_repository or await may_be_on_a_node(self._client, pinned, if_forbidden=False):
            self._listener.warn_once(f"Warning: {problem}")
            return ""
        return f"{problem}; if they can pull it without one, add `--resolve-image never`"

    async def _resolve_if_private(self, image: str) -> str:
        """Return the pinned image if the user's login can read it and an anonymous client cannot; otherwise ""."""
        from swarmpy.registry.errors import PRIVATE_IMAGE_CODES

        if await find_auth(self._listener, self._environ, image, needed=False) is None:
            return ""
        pinned = await self._cached_query(image)
        if isinstance(pinned, SwarmError):
            return ""
        anonymous = await self._cached_query(image, anonymous=True)
        return pinned if isinstance(anonymous, SwarmError) and anonymous.code in PRIVATE_IMAGE_CODES else ""

    def without_lookups(self) -> ServiceImageResolver:
        """Return a resolver that never queries a registry, and so keeps the digests of deployed images."""
        return ServiceImageResolver(
            self._listener, self._environ, self._client, ResolveImagePolicy.NEVER, with_auth=False
        )

    def skip_lookup(self, service: str) -> None:
        """Leave the image of the service with this name as it is, even without a digest."""
        self._skipped.add(service)

    async def latest(self, tag: str) -> str | SwarmError:
        """Return a tag with its current digest, or the error of the lookup."""
        return await self._cached_query(tag)

    async def pin(self, spec: ServiceSpec) -> ServiceSpec:
        """Return the spec with the current digest of its tag, whatever the policy. If the lookup fails, warn."""
        tag = spec.task.container.image
        return with_image(spec, await self._lookup_digest(tag) or tag)

    async def _index_manifests(self, image: str) -> Mapping[str, str]:
        """Return the platform of each manifest in an image's index, by digest; empty if no index can be read."""
        if image not in self._manifests:
            found = await self._try_query(self._query_manifests, image)
            # After an error, the image counts as different from any other.
            self._manifests[image] = {} if isinstance(found, SwarmError) else found
        return self._manifests[image]

    def _needs_lookup(self, spec: ServiceSpec, before: ServiceSpec | None) -> bool:
        image = spec.task.container.image
        if spec.name in self._skipped:
            return False
        if self._policy is ResolveImagePolicy.CHANGED:
            return before is None or _previous_if_same_name(image, before.task.container.image) is None
        return self._policy is ResolveImagePolicy.ALWAYS

    async def refresh(self, spec: ServiceSpec) -> ServiceSpec:
        """For an update without `--image`, resolve the current tag again, but only under the `always` policy.

        Raises:
            SwarmError: as for `resolve`.
        """
        if self._policy is not ResolveImagePolicy.ALWAYS or is_swarm_image(spec.task.container.image):
            return spec
        return await self.resolve(with_image(spec, without_digest(spec.task.container.image)), spec)

    async def predict_volumes(self, image: str) -> tuple[str, ...] | None:
        """Return the VOLUME paths that a node will find in an image; None if no registry has that information."""
        found = await self._cached_volumes(image)
        return found.volumes if isinstance(found, RegisteredImage) else None

    async def predict_database(self, image: str) -> str:
        """Return a summary of an image's database settings, read from its registry; empty if they cannot be read."""
        found = await self._cached_volumes(image)
        return found.database if isinstance(found, RegisteredImage) else ""

    async def _cached_volumes(self, image: str) -> RegisteredImage | SwarmError | None:
        if "@" not in image or is_swarm_image(image) or self._policy is ResolveImagePolicy.NEVER:
            return None
        if image not in self._volumes:
            self._volumes[image] = await self._try_query(self._query_volumes, image)
        return self._volumes[image]

    async def credentials(self, spec: ServiceSpec) -> RegistryAuth | None:
        """Return the registry credentials to send with the service, or None."""
        if not self._with_auth or not spec.task.container.image or is_swarm_image(spec.task.container.image):
            return None
        from swarmpy.registry.reference import parse_reference

        found = await find_auth(self._listener, self._environ, spec.task.container.image)
        if found is None:
            registry = parse_reference(spec.task.container.image).domain
            self._listener.warn(
                f"Warning: you have no credentials for {registry}: use `swarmpy login {registry}` first"
            )
        return found

    async def _latest_upload(self, image: str) -> str:
        """Return the latest uploaded version of an image that is stored in the swarm and named without a digest."""
        repository = image.removesuffix(":latest")
        if repository not in self._uploads:
            uploads = (status.image for status in await self._client.swarm_images.list() if status.image.is_complete)
            found = next((upload.id for upload in uploads if upload.id.startswith(f"{repository}@")), None)
            if found is None:
                hint = ", whose names have no tags" if ":" in repository else ""
                raise not_found(f"the swarm has no image {repository}: see `swarmpy image ls --swarm`{hint}")
            self._uploads[repository] = found
        return self._uploads[repository]

    async def _lookup_digest(self, tag: str) -> str:
        """Return the image reference with its digest. On failure, warn once and return an empty string."""
        found = await self._cached_query(tag)
        if isinstance(found, str):
            return found
        if found.code is Code.INVALID_ARGUMENT:
            raise found
        self._listener.warn_once(
            f"Warning: cannot resolve the digest of {tag}, so nodes may run different versions of the image: "
            f"{found.message}"
        )
        return ""

    async def _cached_query(self, tag: str, *, anonymous: bool = False) -> str | SwarmError:
        key = (tag, anonymous)
        if key not in self._lookups:
            self._lookups[key] = await self._try_query(self._query_registry, tag, anonymous=anonymous)
        return self._lookups[key]

    async def _try_query(
        self, query: Callable[[str, RegistryAuth | None], Awaitable[T]], image: str, *, anonymous: bool = False
    ) -> T | SwarmError:
        """Run a registry query with the user's credentials and a timeout, and return its result or its error."""
        import asyncio

        auth = None if anonymous else await find_auth(self._listener, self._environ, image, needed=self._with_auth)
        try:
            async with asyncio.timeout(LOOKUP_TIMEOUT_S):
                return await query(image, auth)
        except SwarmError as error:
            return error
        except TimeoutError:
            return SwarmError(Code.DEADLINE_EXCEEDED, f"no response within {LOOKUP_TIMEOUT_S:g} s")

    async def _query_registry(self, tag: str, auth: RegistryAuth | None) -> str:
        """Resolve a tag to a digest through the node.

        A client of the managers' port for remote users queries the registry from its own machine instead, because those
        users may not make a node connect to other hosts.
        """
        if self._client.has_node:
            return await self._client.images.resolve(tag, auth=auth)
        from swarmpy.registry.reference import parse_reference

        name = parse_reference(tag)
        async with self._local_registry(name, auth) as registry:
            return dataclasses.replace(name, digest=(await registry.resolve(name)).digest).familiar()

    async def _query_volumes(self, image: str, auth: RegistryAuth | None) -> RegisteredImage:
        if self._client.has_node:
            return await self._client.images.registered(image, auth=auth, volumes=True)
        from swarmpy.registry.image_volumes import fetch_volumes
        from swarmpy.registry.reference import parse_reference

        name = parse_reference(image)
        async with self._local_registry(name, auth) as registry:
            return await fetch_volumes(registry, name)

    async def _query_manifests(self, image: str, auth: RegistryAuth | None) -> Mapping[str, str]:
        if self._client.has_node:
            return (await self._client.images.registered(image, auth=auth, manifests=True)).manifests
        from swarmpy.registry.index_manifests import fetch_manifests
        from swarmpy.registry.reference import parse_reference

        name = parse_reference(image)
        async with self._local_registry(name, auth) as registry:
            return await fetch_manifests(registry, name)

    def _local_registry(
        self, name: Reference, auth: RegistryAuth | None
    ) -> AbstractAsyncContextManager[RegistryClient]:
        from swarmpy.deploy.local_registry import open_registry
        from swarmpy.registry.credentials import Credentials, FixedKeychain

        known = {name.domain: Credentials(auth.username, auth.password, auth.identity_token)} if auth else {}
        return open_registry(self._environ, FixedKeychain(known))


def _previous_if_same_name(image: str, before: str) -> str | None:
    """Return `before` if it names the same image as `image`, ignoring its digest; otherwise None."""
    from swarmpy.registry.reference import parse_reference

    if image == before:
        return before
    if "@" not in before:
        return None
    same = str(parse_reference(image)) == str(parse_reference(without_digest(before)))
    return before if same else None


def with_image(spec: ServiceSpec, image: str) -> ServiceSpec:
    container = msgspec.structs.replace(spec.task.container, image=image)
    return msgspec.structs.replace(spec, task=msgspec.structs.replace(spec.task, container=container))
