"""Host firewalls: the rules that a swarm needs, what a node is told about its ufw, and what it reports."""

from typing import Final, NamedTuple

from swarmpy.model.base import Model
from swarmpy.model.networking.endpoints import ServicePort, Transport
from swarmpy.model.networking.route import EdgeSpec
from swarmpy.model.storage.engines import DATABASE_PORTS
from swarmpy.util.addresses import BOOTSTRAP_OFFSET, TASK_PORTS, VXLAN_PORT


def exposes_database(port: ServicePort) -> bool:
    """Return whether a port is a well-known database port that is published without a specific bind address.

    Compose files for development often publish such ports, so publishing one is no sign that the user wants it opened
    in the firewall.
    """
    is_anywhere = port.address in ("", "0.0.0.0", "::")
    return port.transport is Transport.TCP and port.target in DATABASE_PORTS and is_anywhere


class FirewallSettings(Model, frozen=True):
    """The firewall settings that the leader sends to a node.

    They do not cover all rules: the node derives the rest from the services' endpoints and routes.
    """

    is_managed: bool = False
    is_manager: bool = False
    user_port: int = 0
    data_path_port: int = 0


class FirewallReport(Model, frozen=True):
    """The state of a node's ufw, in a swarm that manages its firewalls.

    Attributes:
        problem: why ufw is not enforcing the swarm's rules, and how to fix that; empty if there is no problem.
        kept_open: the ports of other programs that stayed open when the node enabled ufw, such as `22/tcp (sshd)`.
    """

    problem: str = ""
    kept_open: tuple[str, ...] = ()


class PortRule(NamedTuple):
    """Incoming traffic to allow. Empty addresses match any, and a protocol without ports has 0 for both."""

    protocol: str
    first: int = 0
    last: int = 0
    source: str = ""
    destination: str = ""

    @classmethod
    def for_port(cls, protocol: str, port: int, destination: str = "") -> "PortRule":
        return cls(protocol, port, port, destination=destination)

    def ports(self, separator: str) -> str:
        """Return the port, or the port range joined with `separator`, which differs between firewalls."""
        return str(self.first) if self.first == self.last else f"{self.first}{separator}{self.last}"

    @property
    def ufw_arguments(self) -> tuple[str, ...]:
        """The words that follow `ufw allow`."""
        if not self.source and not self.destination:
            return (f"{self.ports(':')}/{self.protocol}",)
        addresses = ("from", self.source or "any", "to", self.destination or "any")
        return ("proto", self.protocol, *addresses, *(("port", self.ports(":")) if self.first else ()))


def manager_rule(control_port: int) -> PortRule:
    """Return the rule for a manager's ports. It has no source, because a joining node's address is unknown."""
    return PortRule("tcp", control_port, control_port + BOOTSTRAP_OFFSET)


def route_rules(edge: EdgeSpec) -> list[PortRule]:
    """Return the rules for the ports that serve routes. The PROXY protocol ports admit only the load balancers."""
    # ufw stores a single address without its prefix length.
    sources = [cidr.removesuffix("/128" if ":" in cidr else "/32") for cidr in edge.proxy_protocol.sources]
    rules = [PortRule.for_port("tcp", port) for port in (edge.http_port, edge.https_port)]
    return rules + [PortRule("tcp", port, port, source) for source in sources for port in edge.proxy_protocol.ports]


def tunnel_rule(address: str, data_path_port: int) -> PortRule:
    """Return the rule for the VXLAN traffic of overlay networks. Encrypted networks use the VXLAN port plus one."""
    vxlan_port = data_path_port or VXLAN_PORT
    return PortRule("udp", vxlan_port, vxlan_port + 1, address)


def peer_rules(address: str, data_path_port: int) -> tuple[PortRule, ...]:
    """Return the rules for traffic from another node outside the mesh.

    That traffic is not authenticated, so the rules admit only that node's source address.
    """
    return (
        tunnel_rule(address, data_path_port),
        PortRule("esp", source=address),
        *(PortRule(protocol, TASK_PORTS[0], TASK_PORTS[-1], address) for protocol in ("tcp", "udp")),
    )


SAVED_RULES_PROGRAM: Final = "netfilter-persistent"
SAVED_RULES_PROBLEM: Final = (
    f"{SAVED_RULES_PROGRAM} loads the host's firewall rules, and ufw conflicts with it. Keep those rules, since on "
    "Oracle Cloud they guard the boot volume, and pass `--firewall=false` to `swarm init` or `swarm update`"
)
