"""The kinds of traffic that a node lets through other programs' firewalls."""

from __future__ import annotations

from typing import Final, NamedTuple

from swarmpy.worker.machine.netfilter.batch import NetfilterHook
from swarmpy.worker.machine.netfilter.matches import Expressions, in_interface, out_interface


class FirewallOpening(NamedTuple):
    """A kind of traffic on swarmpy's interfaces that other firewalls must accept at one netfilter hook.

    Attributes:
        includes_outgoing: whether packets that leave through the interfaces are accepted too.
        traffic, packets: descriptions for messages.
    """

    hook: NetfilterHook
    includes_outgoing: bool
    traffic: str
    packets: str

    @property
    def chain(self) -> str:
        """The name of iptables' chain for the hook."""
        return self.hook.name

    def matches(self, prefix: str) -> tuple[Expressions, ...]:
        """Return the match of each accept rule for the interfaces whose names start with `prefix`."""
        return (in_interface(prefix), out_interface(prefix)) if self.includes_outgoing else (in_interface(prefix),)


TASK_FORWARDING: Final = FirewallOpening(
    NetfilterHook.FORWARD, True, "task traffic", "forwarded packets by default, including those of tasks"
)
MESH_INPUT: Final = FirewallOpening(
    NetfilterHook.INPUT, False, "mesh traffic", "incoming packets by default, including those that the mesh decrypted"
)
"""A packet from another node passes the input hook twice: encrypted, and again when it leaves the mesh's device."""
