"""The network settings that a runtime needs to start a task."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING

from swarmpy.worker.network.resolver import NO_RESOLVER, Resolver

if TYPE_CHECKING:
    from swarmpy.worker.network.link.veth import VethPair
    from swarmpy.worker.network.wiring import Wiring


@dataclass(frozen=True, slots=True)
class Attachment:
    """The result of attaching a task to its networks.

    Attributes:
        netns: the path of its network namespace; empty for host networking.
        address: the address at which the node reaches the task; empty if it cannot.
        own: the task's addresses as other tasks see them, for its hosts file.
        node: the address at which the task reaches the node; empty if it cannot.
    """

    netns: str
    address: str
    resolver: Resolver = NO_RESOLVER
    own: tuple[str, ...] = ()
    node: str = ""


def attached(wiring: Wiring, joint: VethPair, resolver: Resolver) -> Attachment:
    """Return the `Attachment` for a task's wiring and its veth pair to the host."""
    own = tuple(link.address for link in wiring.links) or (str(joint.address.ip),)
    node = "" if joint.gateway is None else str(joint.gateway)
    return Attachment(str(joint.namespace), str(joint.address.ip), resolver, own, node)
