"""Authorization of the node calls that name a stack's volumes."""

from __future__ import annotations

from typing import Any, Final

from google.protobuf.message import DecodeError

from swarmpy.api.v1 import volumes_pb2
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.manager.access.caller import current_caller
from swarmpy.model.access.users import Role
from swarmpy.model.cluster.node import Node
from swarmpy.rpc.policy import PACKAGE

STACK_VOLUME_CALLS: Final = (f"{PACKAGE}Volumes/ListOfStack", f"{PACKAGE}Volumes/RemoveOfStack")
"""The calls that deployers may make. The node limits them to the volumes of the stack in the request."""


def authorize_stack_volume_call(method: str, data: bytes, node: Node) -> bytes:
    """Return the request to relay. Raises PERMISSION_DENIED unless the caller is a deployer of the stack that it names.

    Only volumes whose names have the stack's prefix count as the stack's. The stack label is not enough, since an admin
    may have put it on a shared volume.
    """
    caller, request = current_caller(), _decode(data)
    if not request.stack or not caller.may(Role.DEPLOYER, request.stack):
        raise caller.denied("remove a stack's volumes", Role.DEPLOYER, request.stack)
    if method.endswith("/RemoveOfStack") and node.description.is_outdated:
        raise SwarmError(
            Code.PERMISSION_DENIED,
            f"node {node.name} runs an earlier release, which would delete volume {request.name} for good: ask an "
            "admin to upgrade the node, or to remove the volume",
        )
    request.name_prefix = f"{request.stack}_"
    return bytes(request.SerializeToString())


def _decode(data: bytes) -> Any:
    try:
        return volumes_pb2.StackVolumeRequest.FromString(data)
    except DecodeError as error:
        raise invalid(f"the request is malformed: {error}") from error
