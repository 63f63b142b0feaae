"""Client for containerd's container records, from which tasks are created."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from google.protobuf.any_pb2 import Any
from google.protobuf.field_mask_pb2 import FieldMask

from swarmpy.worker.containerd.api import containers_pb2 as pb
from swarmpy.worker.containerd.api import runc_pb2
from swarmpy.worker.containerd.api.containers_pb2_grpc import ContainersStub
from swarmpy.worker.containerd.sandboxes import SandboxRecords
from swarmpy.worker.containerd.transport import Transport, to_unix_time
from swarmpy.worker.containerd.types import RUNC, Container, RuncOptions

_OCI_TYPE_URL_PREFIX = "types.containerd.io/opencontainers/runtime-spec/1/"
_RUNC_OPTIONS = "containerd.runc.v1.Options"


class Containers:
    """The container records of one namespace."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._stub = ContainersStub(transport.channel)
        self._sandboxes = SandboxRecords(transport)

    async def create(self, container: Container) -> None:
        """Create a container record. Raises ALREADY_EXISTS if the id is taken."""
        request = pb.CreateContainerRequest(container=_to_message(container))
        await self._transport.call(self._stub.Create, request, f"create container {container.id}")

    async def get(self, container_id: str) -> Container:
        """Return one record, or raise NOT_FOUND."""
        request = pb.GetContainerRequest(id=container_id)
        response = await self._transport.call(self._stub.Get, request, f"look up container {container_id}")
        return _from_message(response.container)

    async def list(self, *filters: str) -> tuple[Container, ...]:
        """Return the records that match any of the filters, or all if there are no filters."""
        request = pb.ListContainersRequest(filters=filters)
        # Streamed: a single response exceeds the message size limit at about 2,000 containers.
        responses = self._transport.stream(self._stub.ListStream, request, "list containers")
        return tuple([_from_message(response.container) async for response in responses])

    async def set_labels(self, container_id: str, labels: Mapping[str, str]) -> Container:
        """Replace all labels of a container."""
        return await self._update(pb.Container(id=container_id, labels=labels), "labels")

    async def set_spec(self, container_id: str, spec: Mapping[str, object]) -> Container:
        """Replace the OCI spec, which takes effect for the container's next task."""
        return await self._update(pb.Container(id=container_id, spec=encode_oci_object("Spec", spec)), "spec")

    async def delete(self, container_id: str) -> None:
        """Delete a record. Raises FAILED_PRECONDITION if the container still has a task."""
        # Delete the container's sandbox record first. Cleanup after an interruption finds leftovers only through
        # container records, so a sandbox record without its container record would never be removed.
        await self._sandboxes.delete(container_id)
        request = pb.DeleteContainerRequest(id=container_id)
        await self._transport.call(self._stub.Delete, request, f"delete container {container_id}")

    async def _update(self, container: pb.Container, field: str) -> Container:
        request = pb.UpdateContainerRequest(container=container, update_mask=FieldMask(paths=[field]))
        operation = f"update the {field} of container {container.id}"
        return _from_message((await self._transport.call(self._stub.Update, request, operation)).container)


def encode_oci_object(name: str, value: Mapping[str, object]) -> Any:
    """Encode an OCI runtime spec object, such as "Spec" or "Process", as a protobuf `Any`."""
    return Any(type_url=_OCI_TYPE_URL_PREFIX + name, value=msgspec.json.encode(value))


def encode_runc_options(options: RuncOptions) -> Any:
    """Encode runc options as a protobuf `Any`. containerd expects the bare message name as the type URL."""
    message = runc_pb2.Options(
        no_pivot_root=options.no_pivot_root,
        no_new_keyring=options.no_new_keyring,
        shim_cgroup=options.shim_cgroup,
        io_uid=options.io_uid,
        io_gid=options.io_gid,
        binary_name=options.binary_name,
        root=options.root,
        systemd_cgroup=options.systemd_cgroup,
    )
    return Any(type_url=_RUNC_OPTIONS, value=message.SerializeToString())


def _to_message(container: Container) -> pb.Container:
    return pb.Container(
        id=container.id,
        labels=container.labels,
        image=container.image,
        runtime=pb.Container.Runtime(
            name=container.runtime, options=encode_runc_options(container.runc) if container.runtime == RUNC else None
        ),
        spec=encode_oci_object("Spec", container.spec),
        snapshotter=container.snapshotter,
        snapshot_key=container.snapshot_key,
    )


def _from_message(message: pb.Container) -> Container:
    options = runc_pb2.Options()
    if message.runtime.options.type_url.endswith(_RUNC_OPTIONS):
        options.ParseFromString(message.runtime.options.value)
    return Container(
        id=message.id,
        image=message.image,
        labels=dict(message.labels),
        spec=msgspec.json.decode(message.spec.value or b"{}"),
        snapshotter=message.snapshotter,
        snapshot_key=message.snapshot_key,
        runtime=message.runtime.name,
        runc=RuncOptions(
            root=options.root,
            binary_name=options.binary_name,
            systemd_cgroup=options.systemd_cgroup,
            shim_cgroup=options.shim_cgroup,
            no_pivot_root=options.no_pivot_root,
            no_new_keyring=options.no_new_keyring,
            io_uid=options.io_uid,
            io_gid=options.io_gid,
        ),
        created_at_s=to_unix_time(message.created_at),
        updated_at_s=to_unix_time(message.updated_at),
    )
