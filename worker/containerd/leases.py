"""Client for containerd's leases, which protect new resources from garbage collection until they are referenced."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Final

from swarmpy.errors import Code
from swarmpy.util.suppress import suppress_code
from swarmpy.worker.containerd.api import leases_pb2 as pb
from swarmpy.worker.containerd.api.leases_pb2_grpc import LeasesStub
from swarmpy.worker.containerd.transport import SLOW_TIMEOUT_S, Transport, to_unix_time
from swarmpy.worker.containerd.types import NO_LABELS, Lease, LeaseResource

_EXPIRY_LABEL: Final = "containerd.io/gc.expire"


class LeasesClient:
    """The leases of one namespace."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._stub = LeasesStub(transport.channel)

    async def create(
        self, lease_id: str, labels: Mapping[str, str] = NO_LABELS, *, expires_at_s: float | None = None
    ) -> Lease:
        """Create a lease. Raises ALREADY_EXISTS if the id is taken.

        Args:
            expires_at_s: the Unix time at which containerd expires it; None for never.
        """
        all_labels = dict(labels)
        if expires_at_s is not None:
            all_labels[_EXPIRY_LABEL] = datetime.fromtimestamp(expires_at_s, UTC).isoformat(timespec="seconds")
        request = pb.CreateRequest(id=lease_id, labels=all_labels)
        return _lease_from_proto(
            (await self._transport.call(self._stub.Create, request, f"create lease {lease_id}")).lease
        )

    async def ensure(self, lease_id: str, labels: Mapping[str, str] = NO_LABELS) -> Lease:
        """Create a lease if it does not exist."""
        with suppress_code(Code.ALREADY_EXISTS):
            return await self.create(lease_id, labels)
        return Lease(lease_id, labels)

    async def list(self, *filters: str) -> tuple[Lease, ...]:
        """Return the leases that match any of the filters, or all if there are no filters."""
        response = await self._transport.call(self._stub.List, pb.ListRequest(filters=filters), "list leases")
        return tuple(_lease_from_proto(message) for message in response.leases)

    async def delete(self, lease_id: str, *, sync: bool = False) -> None:
        """Delete a lease. With `sync`, wait until the resources that only it held have been garbage collected."""
        request = pb.DeleteRequest(id=lease_id, sync=sync)
        await self._transport.call(self._stub.Delete, request, f"delete lease {lease_id}", 10 * SLOW_TIMEOUT_S)

    async def add(self, lease_id: str, resource: LeaseResource) -> None:
        """Add a resource to a lease."""
        request = pb.AddResourceRequest(id=lease_id, resource=_resource_to_proto(resource))
        operation = f"add {resource.id} to lease {lease_id}"
        await self._transport.call(self._stub.AddResource, request, operation)

    async def remove(self, lease_id: str, resource: LeaseResource) -> None:
        """Remove a resource from a lease."""
        request = pb.DeleteResourceRequest(id=lease_id, resource=_resource_to_proto(resource))
        operation = f"remove {resource.id} from lease {lease_id}"
        await self._transport.call(self._stub.DeleteResource, request, operation)

    async def resources(self, lease_id: str) -> tuple[LeaseResource, ...]:
        """Return the resources that a lease holds."""
        request = pb.ListResourcesRequest(id=lease_id)
        operation = f"list the resources of lease {lease_id}"
        response = await self._transport.call(self._stub.ListResources, request, operation)
        return tuple(LeaseResource(message.type, message.id) for message in response.resources)


def _resource_to_proto(resource: LeaseResource) -> pb.Resource:
    return pb.Resource(id=resource.id, type=resource.type)


def _lease_from_proto(message: pb.Lease) -> Lease:
    return Lease(message.id, dict(message.labels), to_unix_time(message.created_at))
