"""Client calls for cluster networks."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import types_pb2
from swarmpy.client.call import PAGE_SIZE, Caller
from swarmpy.client.selection import NetworkFilter
from swarmpy.model.networking.network import Network, NetworkSpec
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.rpc.convert import fill, from_proto

if TYPE_CHECKING:
    from swarmpy.api.v1.control_pb2_grpc import ControlAsyncStub  # exists only in the type stubs

EVERY_NETWORK: Final = NetworkFilter()


class Networks:
    """Network operations (`client.networks`). A `ref` is tried as a full id, a name, then a unique id prefix."""

    def __init__(self, stub: ControlAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def create(self, spec: NetworkSpec, *, timeout_s: float | None = None) -> Network:
        """Create a network and return it. If the spec has no subnet, one is allocated shortly afterwards.

        Raises:
            SwarmError: ALREADY_EXISTS if the name is taken.
        """
        request = pb.CreateNetworkRequest(request_id=self._call.request_id())
        fill(request.spec, spec)
        return from_proto((await self._call(self._stub.CreateNetwork, request, timeout_s)).network, Network)

    async def get(self, ref: str, *, timeout_s: float | None = None) -> Network:
        response = await self._call(self._stub.GetNetwork, pb.GetNetworkRequest(ref=ref), timeout_s)
        return from_proto(response.network, Network)

    async def containers(self, ref: str, *, timeout_s: float | None = None) -> list[ContainerAttachment]:
        """Return the standalone containers attached to a network on any node, sorted by name."""
        response = await self._call(self._stub.GetNetwork, pb.GetNetworkRequest(ref=ref), timeout_s)
        return [from_proto(row, ContainerAttachment) for row in response.containers]

    async def list(self, selection: NetworkFilter = EVERY_NETWORK, *, timeout_s: float | None = None) -> list[Network]:
        """Return the selected networks in order of id."""
        request = pb.ListNetworksRequest(
            filter=pb.NetworkFilter(
                ids=selection.ids,
                names=selection.names,
                labels=selection.labels,
                drivers=[types_pb2.NetworkDriver.ValueType(driver) for driver in selection.drivers],
            ),
            page=pb.Page(limit=PAGE_SIZE),
        )
        pages = self._call.pages(self._stub.ListNetworks, request, timeout_s)
        return [from_proto(network, Network) async for page in pages for network in page.networks]

    async def set_ipv6(self, ref: str, ipv6: bool | None, *, timeout_s: float | None = None) -> Network:
        """Change a network's `ipv6` setting, and return the network. Running tasks follow it without a restart."""
        request = pb.SetNetworkIpv6Request(request_id=self._call.request_id(), ref=ref, ipv6=ipv6)
        return from_proto((await self._call(self._stub.SetNetworkIpv6, request, timeout_s)).network, Network)

    async def remove(self, ref: str, *, timeout_s: float | None = None) -> str:
        """Remove a network and return its id.

        Raises:
            SwarmError: FAILED_PRECONDITION if services use it.
        """
        request = pb.RemoveNetworkRequest(request_id=self._call.request_id(), ref=ref)
        return (await self._call(self._stub.RemoveNetwork, request, timeout_s)).network_id
