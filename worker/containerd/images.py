"""Client for containerd's image records, which map names to manifests or indexes."""

from __future__ import annotations

from google.protobuf.field_mask_pb2 import FieldMask

from swarmpy.errors import Code, SwarmError
from swarmpy.util.suppress import suppress_code
from swarmpy.worker.containerd.api import images_pb2 as pb
from swarmpy.worker.containerd.api.images_pb2_grpc import ImagesStub
from swarmpy.worker.containerd.transport import (
    SLOW_TIMEOUT_S,
    Transport,
    descriptor_from_proto,
    descriptor_to_proto,
    to_unix_time,
)
from swarmpy.worker.containerd.types import ImageRecord


class Images:
    """The images of one namespace."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._stub = ImagesStub(transport.channel)

    async def create(self, image: ImageRecord) -> ImageRecord:
        """Create an image record. Raises ALREADY_EXISTS if the name is taken."""
        request = pb.CreateImageRequest(image=_to_message(image))
        return _from_message((await self._transport.call(self._stub.Create, request, f"tag image {image.name}")).image)

    async def put(self, image: ImageRecord) -> ImageRecord:
        """Create an image record, or update the existing one with that name."""
        for attempt in (self.create, self._update) * 2:
            with suppress_code(Code.ALREADY_EXISTS, Code.NOT_FOUND):
                return await attempt(image)
        # Every attempt raced with a concurrent create or delete of this name.
        raise SwarmError(
            Code.UNAVAILABLE, f"cannot tag image {image.name}: the tag is being modified concurrently; try again"
        )

    async def get(self, name: str) -> ImageRecord:
        """Return one record, or raise NOT_FOUND."""
        request = pb.GetImageRequest(name=name)
        return _from_message((await self._transport.call(self._stub.Get, request, f"look up image {name}")).image)

    async def list(self, *filters: str) -> tuple[ImageRecord, ...]:
        """Return the records that match any of the filters, or all if there are no filters."""
        request = pb.ListImagesRequest(filters=filters)
        response = await self._transport.call(self._stub.List, request, "list images")
        return tuple(_from_message(message) for message in response.images)

    async def delete(self, name: str, *, sync: bool = False) -> None:
        """Delete a record. With `sync`, wait until the data that only it referenced has been garbage collected."""
        request = pb.DeleteImageRequest(name=name, sync=sync)
        await self._transport.call(self._stub.Delete, request, f"delete image {name}", 10 * SLOW_TIMEOUT_S)

    async def _update(self, image: ImageRecord) -> ImageRecord:
        mask = FieldMask(paths=["target", "labels"])
        request = pb.UpdateImageRequest(image=_to_message(image), update_mask=mask)
        response = await self._transport.call(self._stub.Update, request, f"update image {image.name}")
        return _from_message(response.image)


def _to_message(image: ImageRecord) -> pb.Image:
    return pb.Image(name=image.name, labels=image.labels, target=descriptor_to_proto(image.target))


def _from_message(message: pb.Image) -> ImageRecord:
    return ImageRecord(
        message.name,
        descriptor_from_proto(message.target),
        dict(message.labels),
        to_unix_time(message.created_at),
        to_unix_time(message.updated_at),
    )
