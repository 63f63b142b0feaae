"""The managers' record of a standalone container that is attached to cluster networks."""

from __future__ import annotations

from swarmpy.model.base import Model
from swarmpy.model.networking.network import NetworkAddress
from swarmpy.model.spec.service_spec import NetworkAttachment


class ContainerAttachment(Model, frozen=True):
    """A standalone container's attachment to cluster networks.

    `id` and `name` are the container's. While the container is `running`, its id, name and aliases resolve in DNS on
    its networks. The container keeps its addresses for as long as it exists, even when stopped.

    The allocator writes `addresses` and `problem` (why an address is missing). The API writes the other fields as the
    node reports them.
    """

    id: str
    node_id: str = ""
    name: str = ""
    networks: tuple[NetworkAttachment, ...] = ()
    running: bool = False
    version: int = 0
    created_at: float = 0.0
    addresses: tuple[NetworkAddress, ...] = ()
    problem: str = ""

    @property
    def is_allocated(self) -> bool:
        """Whether the container has exactly one address per network, and every requested address was granted."""
        return [address.network_id for address in self.addresses] == [
            network.target for network in self.networks
        ] and all(
            joined.address in ("", assigned.address)
            for joined, assigned in zip(self.networks, self.addresses, strict=True)
        )
