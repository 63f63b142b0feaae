"""Client calls for node-local networks."""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from swarmpy.api.v1 import local_networks_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.model.networking.network import Network, NetworkRow, NetworkSpec
from swarmpy.rpc.convert import fill, from_proto

if TYPE_CHECKING:
    from swarmpy.api.v1.local_networks_pb2_grpc import LocalNetworksAsyncStub  # exists only in the type stubs


class KnownNetworks(NamedTuple):
    """A node's local networks, and the cluster networks that its containers are attached to."""

    networks: tuple[Network, ...]
    joined: tuple[NetworkRow, ...]


class LocalNetworks:
    """Node-local network operations (`client.local_networks`). A `ref` is an id, a name, or a unique id prefix."""

    def __init__(self, stub: LocalNetworksAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def create(self, spec: NetworkSpec) -> Network:
        """Create a bridge or macvlan network. A free subnet is chosen if the spec has none.

        Raises:
            SwarmError: ALREADY_EXISTS if the name is taken.
        """
        request = pb.CreateLocalNetworkRequest()
        fill(request.spec, spec)
        return from_proto((await self._call(self._stub.Create, request)).network, Network)

    async def known(self) -> KnownNetworks:
        """Return the networks that this node knows without asking a manager, sorted by name."""
        response = await self._call(self._stub.List, pb.ListLocalNetworksRequest())
        return KnownNetworks(
            tuple(from_proto(network, Network) for network in response.networks),
            tuple(from_proto(row, NetworkRow) for row in response.joined),
        )

    async def get(self, ref: str) -> Network:
        return from_proto((await self._call(self._stub.Get, pb.LocalNetworkRequest(ref=ref))).network, Network)

    async def remove(self, ref: str) -> Network:
        """Remove a network and return it.

        Raises:
            SwarmError: FAILED_PRECONDITION if running containers are attached to it.
        """
        return from_proto((await self._call(self._stub.Remove, pb.LocalNetworkRequest(ref=ref))).network, Network)
