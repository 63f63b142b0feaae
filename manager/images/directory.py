"""The ImageDirectory gRPC service, by which nodes find each other's copies and learn which to keep."""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from typing import Any, Final

from swarmpy.api.v1 import swarm_images_pb2 as pb
from swarmpy.api.v1 import swarm_images_pb2_grpc
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.images import plan
from swarmpy.manager.policy.swarm_images import holders
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SWARM_IMAGES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.spec.swarm_image import SwarmImage
from swarmpy.model.states import NodeRole
from swarmpy.util.addresses import Address

# ruff: noqa: N802  # the methods have the names that the proto gives them

MAX_SOURCES: Final = 12


class ImageDirectoryServicer(swarm_images_pb2_grpc.ImageDirectoryServicer):
    """Tells nodes where to fetch the images that the swarm stores, and which blobs to keep.

    `caller` returns the id of the calling node; `read_barrier` waits until the store is up to date.
    """

    def __init__(self, store: Store, caller: Callable[[Any], str], read_barrier: Callable[[], Awaitable[None]]) -> None:
        self._store, self._caller, self._read_barrier = store, caller, read_barrier

    async def LocateImage(self, request: pb.LocateImageRequest, context: Any) -> pb.ImageLocation:
        view, node_id = self._store.view(), self._caller(context)
        image, _ = _readable(view, request.image_id, node_id)
        nodes = [node for node in plan.sources(view, image) if node.id != node_id][:MAX_SOURCES]
        random.Random(node_id).shuffle(first := [node for node in nodes if node.id in image.holders])  # share the load
        sources = (
            pb.ImageSource(
                node_id=node.id,
                name=node.name,
                address=str(Address(node.data_addr, node.description.image_port)),
                is_manager=node.role is NodeRole.MANAGER,
            )
            for node in (*first, *nodes[len(first) :])
        )
        down = (node.name for node in holders(view, image) if node.is_down)
        return pb.ImageLocation(sources=sources, down_holders=down)

    async def AuthorizeRead(self, request: pb.AuthorizeReadRequest, context: Any) -> pb.AuthorizeReadResponse:
        _, digests = _readable(self._store.view(), request.image_id, request.reader_node_id)
        if request.digest not in digests:
            raise _denied(request.image_id)
        return pb.AuthorizeReadResponse()

    async def ReportBlobs(self, request: pb.BlobsByStack, context: Any) -> pb.BlobsByStack:
        # The node deletes the blobs that the response omits, so the response must not come from a deposed leader's
        # stale store.
        await self._read_barrier()
        node_id = self._caller(context)
        present = {stack: frozenset(blobs.digests) for stack, blobs in request.stacks.items()}

        def desired(view: StoreView, image: SwarmImage) -> SwarmImage:
            return plan.after_report(view, image, node_id, present.get(image.stack, ()))

        def write(tx: Transaction, image_id: str) -> None:
            if image := tx.get(SWARM_IMAGES, image_id):
                tx.update(SWARM_IMAGES, desired(tx, image))

        view = self._store.view()
        await self._store.update_each(
            [image.id for image in view.all(SWARM_IMAGES) if desired(view, image) != image], write
        )
        kept = plan.blobs_to_keep(self._store.view(), node_id)
        return pb.BlobsByStack(stacks={stack: pb.BlobDigests(digests=digests) for stack, digests in kept.items()})


def _readable(view: StoreView, image_id: str, node_id: str) -> tuple[SwarmImage, set[str]]:
    """Return an image and the blobs that a node may fetch.

    An unknown image raises the same error as a forbidden image.
    """
    image = view.get(SWARM_IMAGES, image_id)
    digests = None if image is None else plan.readable_digests(view, image, node_id)
    if image is None or digests is None:
        raise _denied(image_id)
    return image, digests


def _denied(image_id: str) -> SwarmError:
    return SwarmError(
        Code.PERMISSION_DENIED,
        f"the swarm has no image {image_id[:300]} for this node, which can fetch only the images of its own service "
        "tasks: see `swarmpy image ls --swarm`",
    )
