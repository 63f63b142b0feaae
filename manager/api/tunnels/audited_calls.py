"""The audit records of calls that a manager relays to a node: what each call names, and what it has removed."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping, Sequence
from typing import Any, Final

from google.protobuf import message_factory
from google.protobuf.descriptor import ServiceDescriptor
from google.protobuf.message import DecodeError

from swarmpy.api.v1 import containers_pb2, images_pb2, local_networks_pb2, task_access_pb2, transfers_pb2, volumes_pb2
from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.audit import AuditTarget
from swarmpy.rpc.policy import PACKAGE

_KINDS: Final[Mapping[ServiceDescriptor, str]] = {
    containers_pb2.DESCRIPTOR.services_by_name["Containers"]: "container",
    task_access_pb2.DESCRIPTOR.services_by_name["TaskAccess"]: "container",
    images_pb2.DESCRIPTOR.services_by_name["Images"]: "image",
    volumes_pb2.DESCRIPTOR.services_by_name["Volumes"]: "volume",
    transfers_pb2.DESCRIPTOR.services_by_name["VolumeData"]: "volume",
    local_networks_pb2.DESCRIPTOR.services_by_name["LocalNetworks"]: "network",
}
"""The kind of object that the calls of each gRPC service work on."""
_METHODS: Final = {
    f"/{service.full_name}/{method.name}": (kind, method.input_type)
    for service, kind in _KINDS.items()
    for method in service.methods
}
_NAME_FIELDS: Final = ("ref", "task_id", "reference", "image", "images", "name")
"""The fields that name a request's object. The first that is set counts, so a rename has the old name."""
_PARTS: Final = ("attach", "exec", "begin", "target", "spec")


def subject_of(method: str, data: bytes) -> Any:
    """Return the message in a call's first request that names its object; None if there is none, or it is malformed."""
    if method not in _METHODS:
        return None
    try:
        request = message_factory.GetMessageClass(_METHODS[method][1]).FromString(data)
    except DecodeError:
        return None  # the node rejects the request
    return next((value for field, value in request.ListFields() if field.name in _PARTS), request)


def is_stat(subject: Any) -> bool:
    """Return whether a call only asks whether a path exists, as a client does before it copies a file there."""
    return isinstance(subject, containers_pb2.CopyOutRequest) and subject.stat_only


def audit_targets(view: StoreView, method: str, subject: Any) -> list[AuditTarget]:
    """Return the objects that a call names. A task comes with its service."""
    named = next(filter(None, (getattr(subject, field, "") for field in _NAME_FIELDS)), ())
    if not named:
        return []
    kind, names = _METHODS[method][0], [named] if isinstance(named, str) else named
    task = view.get(TASKS, names[0].rpartition(".")[2]) if kind == "container" else None
    service = None if task is None else view.get(SERVICES, task.service_id)
    if task and service and names[0] in (task.id, f"{service.name}.{task.slot_id}.{task.id}"):
        return [AuditTarget("service", service.name, service.stack), AuditTarget("task", task.id, service.stack)]
    return [AuditTarget(kind, name, getattr(subject, "stack", "")) for name in names]


def audit_detail(subject: Any) -> str:
    """Return what a call is for, such as its program, path or port. Arguments are left out, as they may be secret."""
    match subject:
        case containers_pb2.ExecBegin(command=command) if command and command[0].strip():
            return f"program {command[0].split()[0]}"
        case containers_pb2.CopyInBegin(path=path) | containers_pb2.CopyOutRequest(path=path):
            return f"path {posixpath.normpath(path)}"
        case task_access_pb2.DialTarget(port=port):
            return f"port {port}"
        case transfers_pb2.VolumeChunk(recovers=kept) if kept:
            return f"from volume {kept}"
        case containers_pb2.RenameContainerRequest(name=name) | images_pb2.TagImageRequest(name=name):
            return f"as {name}"
    return ""


def pruned_targets(method: str, response: bytes) -> list[AuditTarget]:
    """Return the objects that a prune has removed, which only its response names. Empty for other calls."""
    names: Sequence[str] = ()
    try:
        if method == f"{PACKAGE}Volumes/Prune":
            names = volumes_pb2.PruneVolumesResponse.FromString(response).names
        elif method == f"{PACKAGE}Images/Prune":
            images = images_pb2.RemoveImagesResponse.FromString(response)
            names = [*images.untagged, *images.deleted]
    except DecodeError:
        return []  # the client reports the malformed response
    return [AuditTarget(_METHODS[method][0], name, action="remove") for name in names]
