"""Cluster networks, which connect tasks. Each has a subnet and, for an overlay, a VXLAN id."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.states import NetworkDriver

if TYPE_CHECKING:
    from ipaddress import IPv4Address

HOST: Final = "host"
NONE: Final = "none"
BRIDGE: Final = "bridge"
INGRESS: Final = "ingress"

PREDEFINED: Final = (BRIDGE, HOST, NONE)
"""Networks that exist on every node and are not stored: the gateway bridge, the host network, and no network."""
CONTAINER: Final = "container:"
"""Prefix of a network target that joins another container's network namespace; that container's id follows."""
HOST_GATEWAY: Final = "host-gateway"
"""Placeholder in extra hosts entries for the node's address as seen from the container."""

MTU: Final = "mtu"
DOCKER_MTU: Final = "com.docker.network.driver.mtu"
ENCRYPTED: Final = "encrypted"
"""The option that encrypts overlay traffic between nodes. Docker gives it no value, or `true`."""
FALSE_VALUES: Final = ("false", "no", "0", "off")
"""Option values that mean false."""
PARENT: Final = "parent"
"""The option that names a macvlan's parent interface on each node, such as `eth0`, or `eth0.50` for VLAN 50."""
MACVLAN_MODE: Final = "macvlan_mode"
MACVLAN_MODES: Final = ("bridge", "private", "vepa", "passthru")
"""Macvlan modes, which control traffic between containers on one parent interface. The first is the default."""
MACVLAN_OPTIONS: Final = (PARENT, MACVLAN_MODE)
OPTIONS: Final = (MTU, DOCKER_MTU, ENCRYPTED, *MACVLAN_OPTIONS)
_DOCKER_OPTION_PREFIX: Final = "com.docker.network."
_TRUE_VALUES: Final = ("true", "1")
_RESTRICTING_OPTIONS: Final = {
    "bridge.enable_icc": (_TRUE_VALUES, "put services that must not reach each other on separate networks"),
    "bridge.enable_ip_masquerade": (_TRUE_VALUES, "make the network internal"),
    "bridge.host_binding_ipv4": (("0.0.0.0", "::"), "give each published port that address, as in 127.0.0.1:8080:80"),
}
"""Docker's network options that can restrict access, each with the values that do not, and what to use instead."""

IPV6_RANGE_IGNORED: Final = "containers reach IPv6 hosts through their node, and have only IPv4 addresses on a network"
IPV6_ON_LAN_IGNORED: Final = "a macvlan network has only IPv4"
"""The messages that explain why an IPv6 subnet is ignored, and why IPv6 is ignored on a macvlan network."""

ADDRESS_FIELDS: Final = ("subnet", "gateway", "ip_range", "aux_addresses")
"""The fields of `NetworkSpec` that define its addresses."""
VIP_PREFIX: Final = "service:"
"""The auxiliary address with this prefix and a service's name is that service's virtual IP."""


class NetworkSpec(Model, frozen=True):
    """The user-defined part of a network. The allocator picks `subnet` and `gateway` if they are empty.

    Addresses are allocated from `ip_range`, a part of the subnet; `aux_addresses` are reserved for other hosts. An
    overlay spans the nodes, a bridge connects only tasks on the same node, and a macvlan attaches tasks to the nodes'
    LAN. An `internal` network has no egress. With `ipv6`, tasks also reach IPv6 hosts through their node; if it is
    None, they do so only on a node without IPv4.

    A `config_only` network only holds one node's settings for the networks that name it in `config_from`. `given` is
    the JSON of Docker Engine API request fields that have no effect here.
    """

    name: str = ""
    labels: dict[str, str] = {}
    driver: NetworkDriver = NetworkDriver.OVERLAY
    subnet: str = ""
    gateway: str = ""
    ip_range: str = ""
    internal: bool = False
    attachable: bool = False
    options: dict[str, str] = {}
    aux_addresses: dict[str, str] = {}
    config_only: bool = False
    config_from: str = ""
    given: str = ""
    ipv6: bool | None = None

    @property
    def is_encrypted(self) -> bool:
        return ENCRYPTED in self.options

    @property
    def is_lan(self) -> bool:
        """Whether this is a macvlan network, which tasks share with other hosts on the physical LAN."""
        return self.driver is NetworkDriver.MACVLAN

    def fixed_vip(self, service: str) -> str:
        """Return the virtual IP that is reserved for the service with this name; empty if there is none."""
        return self.aux_addresses.get(f"{VIP_PREFIX}{service}", "")


def restriction_problem(name: str, value: str) -> str:
    """Return the error for an option of Docker's that restricts access, which swarmpy cannot apply; otherwise ""."""
    permissive, remedy = _RESTRICTING_OPTIONS.get(name.removeprefix(_DOCKER_OPTION_PREFIX), ((), ""))
    if not remedy or value.lower() in permissive:
        return ""
    return f"restricts access in Docker, but would not here: remove it, and {remedy}"


def drop_docker_options(options: Mapping[str, str]) -> tuple[dict[str, str], tuple[str, ...]]:
    """Remove the options that only Docker's drivers use. Return the remaining options and the removed names.

    Address ranges given as options are removed too: many Compose files have them, and no Docker driver reads them. An
    option that restricts access is kept, so that validation rejects it and no one relies on it.
    """
    dropped = tuple(
        name
        for name, value in options.items()
        if name in ADDRESS_FIELDS
        or (name.startswith(_DOCKER_OPTION_PREFIX) and name not in OPTIONS and not restriction_problem(name, value))
    )
    return {name: value for name, value in options.items() if name not in dropped}, dropped


class Network(Model, frozen=True):
    """A stored network. The API writes `spec`; the allocator writes the rest.

    `subnet` (CIDR), `gateway` and `vni` (0 for a bridge) never change once allocated; `problem` explains why allocation
    failed. `cursor` is the position of the search for free addresses. It only increases, so that a new leader does not
    reuse a recently assigned address.
    """

    id: str
    spec: NetworkSpec = NetworkSpec()
    version: int = 0
    created_at: float = 0.0
    updated_at: float = 0.0
    subnet: str = ""
    gateway: str = ""
    vni: int = 0
    problem: str = ""
    cursor: int = 0

    @property
    def name(self) -> str:
        return self.spec.name


class NetworkAddress(Model, frozen=True):
    """An IPv4 address on a network: a task's address or a service's VIP."""

    network_id: str
    address: str


class NetworkRow(Model, frozen=True):
    """A network as sent to nodes. `mtu` 0 lets the node choose.

    A `local` network exists separately on each node and connects only that node's tasks. A network with a
    `macvlan_mode` attaches to the LAN through the interface `parent`, or the one named in the node's `config_from`
    network; `gateway` is then the LAN's router, if known.
    """

    id: str
    name: str = ""
    subnet: str = ""
    gateway: str = ""
    vni: int = 0
    mtu: int = 0
    internal: bool = False
    local: bool = False
    encrypted: bool = False
    parent: str = ""
    macvlan_mode: str = ""
    config_from: str = ""
    ipv6: bool | None = None

    @property
    def is_lan(self) -> bool:
        return bool(self.macvlan_mode)


def is_network_mode(target: str) -> bool:
    """Return whether a target is a network mode (predefined or `container:`) rather than a user-created network."""
    return target in PREDEFINED or target.startswith(CONTAINER)


def is_exclusive_mode(target: str) -> bool:
    """Return whether a container with this network target cannot join any other network."""
    return target in (HOST, NONE) or target.startswith(CONTAINER)


def derive_mac_address(address: "IPv4Address") -> str:
    """Derive a locally administered MAC address from an IP address. Every node computes the same one."""
    return ":".join(f"{byte:02x}" for byte in b"\x02\x42" + address.packed)


def requested_mtu(spec: NetworkSpec) -> int:
    """Return the MTU that the user wants, in bytes; 0 leaves it to the nodes."""
    return int(spec.options.get(MTU) or spec.options.get(DOCKER_MTU) or 0)


def apply_config_network(spec: NetworkSpec, configuration: NetworkSpec) -> NetworkSpec:
    """Return `spec` with its unset fields filled in from a config-only network."""
    ranges = {} if spec.subnet else {name: getattr(configuration, name) for name in ADDRESS_FIELDS}
    options = {**configuration.options, **spec.options}
    internal = spec.internal or configuration.internal
    return msgspec.structs.replace(spec, options=options, internal=internal, **ranges)
