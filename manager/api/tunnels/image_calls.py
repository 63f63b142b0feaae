"""Authorization of the node call that writes a layer of an upload."""

from __future__ import annotations

from typing import Final

from google.protobuf.message import DecodeError

from swarmpy.api.v1 import swarm_images_pb2
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.store.tables import SWARM_IMAGES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.users import Role
from swarmpy.rpc.convert import fill
from swarmpy.rpc.policy import PACKAGE

WRITE_BLOB: Final = f"{PACKAGE}NodeImageCopies/WriteBlob"


def authorize_blob_write(view: StoreView, data: bytes, node_id: str) -> bytes:
    """Authorize a layer upload to a node, and return the first request to relay.

    The returned request names the stack and the size that the quota was checked for.

    Raises:
        SwarmError: PERMISSION_DENIED unless an upload of one of the caller's stacks has this layer and this node.
    """
    try:
        request = swarm_images_pb2.BlobChunk.FromString(data)
    except DecodeError as error:
        raise invalid(f"the request is malformed: {error}") from error
    image = view.get(SWARM_IMAGES, request.image_id)
    if image is not None and image.upload_node == node_id and current_caller().may(Role.DEPLOYER, image.stack):
        for layer in image.layers:
            if layer.digest == request.blob.digest:
                relayed = swarm_images_pb2.BlobChunk(stack=image.stack, offset=request.offset, data=request.data)
                fill(relayed.blob, layer)
                return relayed.SerializeToString()
    raise SwarmError(
        Code.PERMISSION_DENIED, "none of your uploads expects this layer on this node: upload the image again"
    )
