"""gRPC client that registers this node's standalone containers on cluster networks with the managers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import cast

from swarmpy.api.v1 import attachments_pb2 as pb
from swarmpy.api.v1 import attachments_pb2_grpc as pb_grpc
from swarmpy.api.v1 import types_pb2 as types
from swarmpy.model.networking.network import NetworkRow
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.rpc.convert import from_proto, to_proto
from swarmpy.util.ids import RandomBytes, new_id
from swarmpy.worker.assignments import TaskNetworkAttachment
from swarmpy.worker.manager_connection import CALL_DEADLINE_S, ManagerConnection
from swarmpy.worker.standalone.network_attacher import AttachmentSyncResponse


class GrpcAttachmentClient:
    """gRPC implementation of `swarmpy.worker.standalone.network_attacher.AttachmentClient`."""

    def __init__(self, managers: ManagerConnection, random_bytes: RandomBytes) -> None:
        self._managers = managers
        self._random_bytes = random_bytes

    async def attach(self, container: ContainerAttachment) -> tuple[TaskNetworkAttachment, ...]:
        request = pb.AttachRequest(request_id=new_id(self._random_bytes), container=_attachment_to_proto(container))
        response = await self._managers.request(
            lambda channel: pb_grpc.AttachmentsStub(channel).Attach(request, timeout=CALL_DEADLINE_S)
        )
        addresses = {address.network_id: address.address for address in response.container.addresses}
        rows = (from_proto(network, NetworkRow) for network in response.networks)
        return tuple(TaskNetworkAttachment(row=row, address=addresses[row.id]) for row in rows)

    async def sync(self, containers: Sequence[ContainerAttachment], revision: int) -> AttachmentSyncResponse:
        request = pb.KeepAttachedRequest(
            request_id=new_id(self._random_bytes), containers=map(_attachment_to_proto, containers), revision=revision
        )
        response = await self._managers.request(
            lambda channel: pb_grpc.AttachmentsStub(channel).KeepAttached(request, timeout=CALL_DEADLINE_S)
        )
        return AttachmentSyncResponse(response.revision, response.again, tuple(response.unknown))


def _attachment_to_proto(container: ContainerAttachment) -> types.ContainerAttachment:
    return cast(types.ContainerAttachment, to_proto(container))
