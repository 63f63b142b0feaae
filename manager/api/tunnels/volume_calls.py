"""Authorization and audit targets of the node calls that name a volume or a stack's volumes."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from google.protobuf.message import DecodeError

from swarmpy.api.v1 import transfers_pb2, volumes_pb2
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.store.view import StoreView, cluster_level
from swarmpy.model import features
from swarmpy.model.access.audit import AuditTarget
from swarmpy.model.access.users import Role
from swarmpy.model.cluster.node import Node, runs_last_release
from swarmpy.rpc.policy import PACKAGE

STACK_VOLUME_CALLS: Final = (f"{PACKAGE}Volumes/ListOfStack", f"{PACKAGE}Volumes/RemoveOfStack")
"""The calls that deployers may make. The node limits them to the volumes of the stack in the request."""

_REQUESTS: Final[Mapping[str, Any]] = {
    **dict.fromkeys(STACK_VOLUME_CALLS, volumes_pb2.StackVolumeRequest),
    f"{PACKAGE}VolumeData/Export": transfers_pb2.ExportVolumeRequest,
    f"{PACKAGE}VolumeData/Import": transfers_pb2.VolumeChunk,
}
"""The message type of each method's first request. Its `name` field names the volume."""


def authorize_stack_volume_call(view: StoreView, method: str, data: bytes, node: Node) -> bytes:
    """Return the request to relay. Raises PERMISSION_DENIED unless the caller is a deployer of the stack that it names.

    Only volumes whose names have the stack's prefix count as the stack's. The stack label is not enough, since an admin
    may have put it on a shared volume.
    """
    caller, request = current_caller(), _decode(method, data)
    if not request.stack or not caller.may(Role.DEPLOYER, request.stack):
        raise caller.denied("remove a stack's volumes", Role.DEPLOYER, request.stack)
    # COMPAT(0.10.0): a node of 0.8.0 deletes the volume instead of setting it aside.
    is_protected = method.endswith("/RemoveOfStack") and cluster_level(view) >= features.PROTECTIONS
    if is_protected and (runs_last_release(node) or node.description.is_outdated):
        raise SwarmError(
            Code.PERMISSION_DENIED,
            f"node {node.name} runs an earlier release, which would delete volume {request.name} for good: ask an "
            "admin to upgrade the node, or to remove the volume",
        )
    request.name_prefix = f"{request.stack}_"
    return bytes(request.SerializeToString())


def volume_targets(method: str, data: bytes) -> list[AuditTarget]:
    """Return the volume that a call's first request names, if the method has one."""
    if method not in _REQUESTS:
        return []
    request = _decode(method, data)
    return [AuditTarget("volume", request.name, request.stack if method in STACK_VOLUME_CALLS else "")]


def _decode(method: str, data: bytes) -> Any:
    try:
        return _REQUESTS[method].FromString(data)
    except DecodeError as error:
        raise invalid(f"the request is malformed: {error}") from error
