"""The SwarmImages gRPC service: uploads, lists and removes the images that the swarm keeps."""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from swarmpy.api.v1 import swarm_images_pb2 as pb
from swarmpy.api.v1 import swarm_images_pb2_grpc
from swarmpy.errors import Code, SwarmError, invalid, not_found, precondition
from swarmpy.manager.access.admission import may_run_on_managers
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.visibility import require_role, unfiltered, visible
from swarmpy.manager.api.preconditions import checked_request_id
from swarmpy.manager.images import plan
from swarmpy.manager.images.documents import parse_image, parse_part
from swarmpy.manager.images.limits import check_platforms, check_stack_limits
from swarmpy.manager.policy.swarm_images import ImageUse, holders, image_uses, ready_holders
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import NODES, SWARM_IMAGES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import CompactedError
from swarmpy.model.access.users import Role
from swarmpy.model.deploys.quota import quota_on
from swarmpy.model.spec.swarm_image import DEFAULT_QUOTA_BYTES, DOMAIN, ImageBlob, SwarmImage, SwarmImageStatus
from swarmpy.model.states import Availability, NodeRole
from swarmpy.rpc.convert import fill, from_proto
from swarmpy.util.clock import Clock, wait_with_timeout

if TYPE_CHECKING:
    from swarmpy.client.node_client import NodeClient

# ruff: noqa: N802  # the methods have the names that the proto gives them

SECOND_COPY_TIMEOUT_S: Final = 600.0
_MIN_DIGEST_PREFIX: Final = 4


class SwarmImagesServicer(swarm_images_pb2_grpc.SwarmImagesServicer):
    """Serves uploads, lists and removals of the images that the swarm stores on its own nodes.

    `connect` takes a node's id and opens a client for that node.
    """

    def __init__(
        self, store: ApiStore, clock: Clock, connect: Callable[[str], AbstractAsyncContextManager[NodeClient]]
    ) -> None:
        self._store, self._clock, self._connect = store, clock, connect

    async def ListSwarmImages(self, request: pb.ListSwarmImagesRequest, context: Any) -> pb.ListSwarmImagesResponse:
        view, response = self._store.view(), pb.ListSwarmImagesResponse()
        images = (
            view.find(SWARM_IMAGES, "stack", request.stack) if request.HasField("stack") else view.all(SWARM_IMAGES)
        )
        uses = image_uses(unfiltered(view)) if images else {}
        for image in sorted(images, key=lambda image: (-image.pushed_at, image.id)):
            fill(response.images.add(), _status(view, image, uses.get(image.id, ())))
        return response

    async def BeginUpload(self, request: pb.BeginUploadRequest, context: Any) -> pb.BeginUploadResponse:
        caller, view = current_caller(), unfiltered(self._store.view())
        if not caller.may(Role.DEPLOYER, request.stack):
            raise caller.denied("upload images", Role.DEPLOYER, request.stack[:100])
        image = _parse_upload(request)
        stored = view.get(SWARM_IMAGES, image.id)
        if stored is not None and stored.stack != image.stack:
            raise SwarmError(Code.ALREADY_EXISTS, f"{image.id} belongs to another stack: choose another name")
        if stored is not None and stored.is_verified and ready_holders(view, stored):
            await self._store.update(partial(self._store_upload, image, ""))
            return pb.BeginUploadResponse(image_id=image.id)
        check_platforms(view, image)
        failures: list[SwarmError] = []
        for node in plan.rank_nodes(view, stored or image)[: plan.MAX_ATTEMPTS]:
            await self._store.update(partial(self._store_upload, image, node.id))
            try:
                async with self._connect(node.id) as calls:
                    known = sorted(plan.known_layers(unfiltered(self._store.view()), image))
                    missing = await calls.image_copies.prepare(image, request.documents, known)
                return pb.BeginUploadResponse(image_id=image.id, node_id=node.id, missing=missing)
            except SwarmError as error:
                failures.append(error)
        if stored is None and failures:
            await self._store.update(lambda tx: _discard_unfinished(tx, image.id))
        raise _no_node_error(image, failures)

    def _store_upload(self, image: SwarmImage, node_id: str, tx: Transaction) -> None:
        caller, now_s, stored = current_caller(), self._clock.now(), tx.get(SWARM_IMAGES, image.id)
        expires_at = now_s + plan.NEW_IMAGE_GRACE_S
        if stored is not None:
            tx.update(SWARM_IMAGES, replace(stored, upload_node=node_id, expires_at=stored.expires_at and expires_at))
            return
        for part in () if image.is_part else plan.abandoned_parts(tx, image):
            tx.delete(SWARM_IMAGES, part.id)
        default_bytes = 0 if caller.is_admin else DEFAULT_QUOTA_BYTES
        check_stack_limits(tx, image, quota_on(caller.grants, image.stack).image_bytes or default_bytes)
        tx.create(SWARM_IMAGES, replace(image, created_at=now_s, upload_node=node_id, expires_at=expires_at))

    async def CommitUpload(self, request: pb.CommitUploadRequest, context: Any) -> pb.CommitUploadResponse:
        view = self._store.view()
        image = require_role(view, SWARM_IMAGES, _find_upload(view, request.image_id))
        if node_id := image.upload_node:
            known = plan.known_layers(view, image)
            unverified = [layer for layer in image.layers if layer.digest not in known]
            async with self._connect(node_id) as calls:
                if image.is_part:
                    # Once the node has all bytes, a second node may copy them while this node checks the diff IDs.
                    await calls.image_copies.verify(image, ())
                    await self._store.update(partial(self._add_holder, image.id, node_id, is_verified=False))
                await calls.image_copies.verify(image, unverified, unpack=_may_unpack(view, image))
        await self._store.update(partial(self._add_holder, image.id, node_id, is_verified=True))
        if image.is_part:
            return pb.CommitUploadResponse()
        await wait_with_timeout(self._clock, SECOND_COPY_TIMEOUT_S, self._wait_for_copies(image.id))
        # The image's partial uploads were kept until now, so that the second node would not delete their layers.
        if plan.parts_of(view, image):
            await self._store.update(partial(_delete_parts, image))
        view = self._store.view()
        image = _find_upload(view, image.id)
        response = pb.CommitUploadResponse()
        fill(response.status, _status(view, image, image_uses(unfiltered(view)).get(image.id, ())))
        if len(ready_holders(view, image)) == 1 and len(view.all(NODES)) > 1:
            reason = image.problem or "no other node is up, runs containers and has a supported release"
            response.warnings.append(f"only one node holds {image.id} so far: {reason}")
        return response

    def _add_holder(self, image_id: str, node_id: str, tx: Transaction, *, is_verified: bool) -> None:
        stored = _find_upload(tx, image_id)
        with_node = tuple(filter(None, dict.fromkeys((*stored.holders, node_id))))
        if not with_node:
            raise SwarmError(
                Code.UNAVAILABLE,
                f"no node has a copy of image {image_id} any more: upload the image again",
                retryable=False,
            )
        # Clear the error of an earlier attempt to copy the image, since other nodes can now copy from this node.
        if node_id:
            stored = replace(stored, problem="", upload_node="" if is_verified else node_id)
        tx.update(SWARM_IMAGES, replace(stored, pushed_at=self._clock.now(), holders=with_node))

    async def _wait_for_copies(self, image_id: str) -> None:
        while True:
            with self._store.watch(SWARM_IMAGES, NODES) as watch:
                view = unfiltered(self._store.view())
                image = view.get(SWARM_IMAGES, image_id)
                if image is None or image.problem or not plan.new_holders(view, image):
                    return
                try:
                    await watch.next()
                except CompactedError:
                    continue  # the next pass reads the state again

    async def RemoveSwarmImage(self, request: pb.RemoveSwarmImageRequest, context: Any) -> pb.RemoveSwarmImageResponse:
        def remove(tx: Transaction) -> str:
            image = require_role(tx, SWARM_IMAGES, _find(visible(tx), request.ref))
            uses = image_uses(tx).get(image.id, set())
            if current := [use for use in uses if use.is_current]:
                raise precondition(
                    f"{image.id} is used by {_describe(current)}: update or remove each such service first"
                )
            if uses and not request.force:
                raise precondition(
                    f"{image.id} is needed to roll back {_describe(uses)}: use --force to give up those versions"
                )
            tx.delete(SWARM_IMAGES, image.id)
            return image.id

        image_id = await self._store.update(remove, request_id=checked_request_id(request))
        return pb.RemoveSwarmImageResponse(image_id=image_id)


def _parse_upload(request: pb.BeginUploadRequest) -> SwarmImage:
    if not request.part:
        return parse_image(request.stack, request.name, request.documents, request.fingerprint, request.content_digests)
    return parse_part(request.stack, request.name, [from_proto(layer, ImageBlob) for layer in request.part])


def _may_unpack(view: StoreView, image: SwarmImage) -> bool:
    """Return whether the node that received a partial upload of an image may unpack the layers now.

    The node may unpack them only if the caller could run a task on that node.
    """
    node = view.get(NODES, image.upload_node)
    if not image.is_part or node is None or node.spec.availability is not Availability.ACTIVE:
        return False
    return node.role is not NodeRole.MANAGER or may_run_on_managers(view, current_caller(), image.stack)


def _delete_parts(image: SwarmImage, tx: Transaction) -> None:
    for part in plan.parts_of(tx, image):
        tx.delete(SWARM_IMAGES, part.id)


def _status(view: StoreView, image: SwarmImage, uses: Collection[ImageUse]) -> SwarmImageStatus:
    # A row that holds only part of an image is shown as an unfinished upload. Users can then remove the row, but
    # cannot deploy it.
    if image.is_part:
        return SwarmImageStatus(image=replace(image, pushed_at=0.0, holders=(), new_holder=""))
    return SwarmImageStatus(
        image=image,
        holders=tuple(node.name for node in holders(view, image)),
        ready_holders=tuple(node.name for node in ready_holders(view, image)),
        users=_visible_names([use for use in uses if use.is_current]),
        earlier_users=_visible_names([use for use in uses if use._replace(is_current=True) not in uses]),
    )


def _visible_names(uses: Collection[ImageUse]) -> tuple[str, ...]:
    return tuple(sorted({use.service for use in uses if current_caller().may(Role.VIEWER, use.stack)}))


def _describe(uses: Collection[ImageUse]) -> str:
    names = _visible_names(uses)
    return f"service {', '.join(names[:5])}" if names else "a service of another stack"


def _find(view: StoreView, ref: str) -> SwarmImage:
    """Return the image that `ref` names. `ref` may omit the domain, the name or the end of the digest."""
    name, _, digest = ref.removeprefix(f"{DOMAIN}/").rpartition("@")
    prefix = digest.removeprefix("sha256:")
    matches = [
        image
        for image in view.all(SWARM_IMAGES)
        if len(prefix) >= _MIN_DIGEST_PREFIX
        and image.digest.startswith(f"sha256:{prefix}")
        and (not name or image.id.startswith(f"{DOMAIN}/{name}@"))
    ]
    if not matches:
        raise not_found(f"the swarm has no image {ref[:300]}: give a digest from `swarmpy image ls --swarm`")
    if len(matches) > 1:
        raise invalid(f"{len(matches)} images match {ref}: give a full reference, such as {matches[0].id}")
    return matches[0]


def _find_upload(view: StoreView, image_id: str) -> SwarmImage:
    if (image := view.get(SWARM_IMAGES, image_id)) is None:
        raise not_found(f"the upload of {image_id[:300]} has expired or was removed: upload the image again")
    return image


def _discard_unfinished(tx: Transaction, image_id: str) -> None:
    if (image := tx.get(SWARM_IMAGES, image_id)) and not image.is_complete:
        tx.delete(SWARM_IMAGES, image_id)


def _no_node_error(image: SwarmImage, failures: Sequence[SwarmError]) -> SwarmError:
    if not failures:
        return precondition(
            f"no node can hold {image.id}: that needs a node that is up, runs containers, and has a supported "
            "release; see `swarmpy node ls`"
        )
    reasons = "; ".join(error.message for error in failures)  # each message names its node
    return SwarmError(failures[0].code, f"no node could take the image: {reasons}", retryable=False)
