"""Authorization of the node calls that users other than admins may make: exec, port forwarding and copying files."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from google.protobuf.message import DecodeError

from swarmpy.api.v1 import containers_pb2, task_access_pb2
from swarmpy.errors import invalid, not_found
from swarmpy.manager.access.admission import check_exec
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.api.resolve import find_task
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.users import Role
from swarmpy.model.workload.task import Task
from swarmpy.rpc.policy import PACKAGE

_TARGETS: Final[Mapping[str, tuple[Any, str, str]]] = {
    f"{PACKAGE}TaskAccess/Exec": (containers_pb2.StreamRequest, "exec", "ref"),
    f"{PACKAGE}TaskAccess/Dial": (task_access_pb2.DialMessage, "target", "task_id"),
    f"{PACKAGE}Containers/Attach": (containers_pb2.StreamRequest, "exec", "ref"),
    f"{PACKAGE}Containers/CopyIn": (containers_pb2.CopyInRequest, "begin", "ref"),
    f"{PACKAGE}Containers/CopyOut": (containers_pb2.CopyOutRequest, "", "ref"),
    f"{PACKAGE}Containers/Get": (containers_pb2.GetContainerRequest, "", "ref"),
}
"""Where each method's first request names the task, as (request type, submessage, field).

The submessage is empty if the field is in the request itself.
"""


def authorize_task_call(view: StoreView, method: str, data: bytes, node_id: str) -> tuple[Task, bytes]:
    """Check the first request of a call to a node; return its task and the request to relay instead.

    The returned request has the task's full id, so the node cannot resolve the name to another container. `view` must
    include the rows that are hidden from the caller.

    Raises:
        SwarmError: NOT_FOUND if the node has no such task that the caller may see; PERMISSION_DENIED.
    """
    request, target, field = _decode(method, data)
    ref = getattr(target, field)
    task = find_task(view, ref)
    if task.node_id != node_id:
        raise not_found(f"task {ref} is not on this node: see `swarmpy service ps`")
    if isinstance(target, containers_pb2.ExecBegin) and target.privileged:
        raise current_caller().denied("run a privileged command", Role.ADMIN)
    check_exec(view, current_caller(), task)
    setattr(target, field, task.id)
    return task, request.SerializeToString()


def _decode(method: str, data: bytes) -> tuple[Any, Any, str]:
    """Return a first request, the message in it that names the task, and the name of that field."""
    kind, part, field = _TARGETS[method]
    try:
        request = kind.FromString(data)
    except DecodeError as error:
        raise invalid(f"the request is malformed: {error}") from error
    return request, getattr(request, part) if part else request, field
