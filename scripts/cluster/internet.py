"""A routed test network, whose hosts have public addresses or are behind NAT. Needs root, iproute2 and nftables.

    core ─┬─ node 1: 203.0.113.1
          ├─ node 2: 2001:db8::2
          └─ router of site 1: 203.0.113.101 ─┬─ node 3: 192.168.1.10
                                              └─ node 4: 192.168.1.11

Every site uses the same private range, as home networks and the default networks of cloud providers do. The public
addresses are those reserved for documentation, and the machine's own network is not modified.
"""

from __future__ import annotations

import enum
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from scripts.cluster.network import NamespaceGroup
from scripts.cluster.node import NodeLocation

_CORE: Final = "core"
_CORE_IPV4: Final = "203.0.113.254"
_CORE_IPV6: Final = "fe80::1"
_SITE_PREFIX: Final = "192.168.1"
_FIRST_SITE_HOST: Final = 10
_FIRST_ROUTER: Final = 100


class Nat(enum.Enum):
    """A router's address translation. None of them translates a site's packets to its own public address."""

    ONE_TO_ONE = enum.auto()
    """A cloud server's public address: all ports are forwarded to the site's first host."""
    MASQUERADE = enum.auto()
    """Only responses come in. A source port is kept if it is free."""
    RANDOM_PORTS = enum.auto()
    """Only responses come in, and each destination sees another source port, as with carrier-grade NAT."""


@dataclass(frozen=True)
class Public:
    """A host with public addresses on its interface."""

    ipv4: bool = True
    ipv6: bool = False


@dataclass(frozen=True)
class Site:
    """A private network behind a router. Hosts with equal sites share it."""

    number: int
    nat: Nat = Nat.MASQUERADE


class Internet:
    """A `Network` that places nodes by their numbers. Those that are not listed have public IPv4 and IPv6 addresses."""

    def __init__(self, locations: Mapping[int, Public | Site]) -> None:
        self._locations = locations
        self._spaces = NamespaceGroup()
        self._moved: set[Site] = set()
        try:
            self._create_router(_CORE)
            self._spaces.ip(_CORE, f"address add {_CORE_IPV4}/32 dev lo")
        except BaseException:
            self.close()
            raise

    def locate(self, number: int) -> NodeLocation:
        """Return a node's location, with the address on its own interface. Its namespace is created on first use."""
        name, location = str(number), self._location(number)
        address = self._private_address(number, location) if isinstance(location, Site) else self.address(number)
        if name not in self._spaces:
            self._spaces.create(name)
            if isinstance(location, Site):
                self._connect_to_site(name, address, location)
            else:
                ipv4, ipv6 = f"203.0.113.{number}", f"2001:db8::{number}"
                self._connect_to_core(name, ipv4 if location.ipv4 else "", ipv6 if location.ipv6 else "")
        return NodeLocation(address, self._spaces.path(name))

    def address(self, number: int) -> str:
        """Return a node's public address, which is its router's if it is behind NAT."""
        location = self._location(number)
        if isinstance(location, Site):
            return self._router_address(location)
        return f"203.0.113.{number}" if location.ipv4 else f"2001:db8::{number}"

    def reset(self, number: int) -> None:
        """Give a stopped node with public addresses a new, connected namespace, as a reboot does."""
        self._spaces.ip(_CORE, f"link delete to-{number}")
        self._spaces.delete(str(number))
        self.locate(number)

    def block_udp(self, number: int, port: int) -> None:
        """Drop the UDP packets to and from a port of a node's public address, as a provider's firewall would."""
        address = self.address(number)
        family = "ip6" if ":" in address else "ip"
        self._nft(
            _CORE,
            f"""table inet blocked {{ chain forward {{
                type filter hook forward priority filter
                {family} daddr {address} udp dport {port} drop
                {family} saddr {address} udp sport {port} drop
            }}; }}""",
        )

    def unblock_all(self) -> None:
        self._nft(_CORE, "delete table inet blocked")

    def change_public_address(self, site: Site) -> None:
        """Give a site's router another public address. Its connections break, and its hosts are not notified."""
        self._spaces.ip(_CORE, f"link delete to-{_router(site)}")
        self._moved ^= {site}
        self._connect_router(site)

    def close(self) -> None:
        """Delete the namespaces and their interfaces."""
        self._spaces.close()

    def _location(self, number: int) -> Public | Site:
        return self._locations.get(number, Public(ipv6=True))

    def _router_address(self, site: Site) -> str:
        return f"{'198.51.100' if site in self._moved else '203.0.113'}.{_FIRST_ROUTER + site.number}"

    def _private_address(self, number: int, site: Site) -> str:
        neighbours = sorted(other for other, location in self._locations.items() if location == site)
        return f"{_SITE_PREFIX}.{_FIRST_SITE_HOST + neighbours.index(number)}"

    def _connect_to_core(self, name: str, ipv4: str, ipv6: str) -> None:
        port = f"to-{name}"
        on_core = [f"link add {port} type veth peer name eth0 netns {self._spaces.path(name).name}"]
        on_core.append(f"link set {port} up")
        on_host = ["link set eth0 up"]
        if ipv4:
            on_core.append(f"route add {ipv4} dev {port}")
            on_host += [f"address add {ipv4}/32 dev eth0", f"route add default via {_CORE_IPV4} dev eth0 onlink"]
        if ipv6:
            on_core += [f"address add {_CORE_IPV6}/64 dev {port} nodad", f"route add {ipv6} dev {port}"]
            on_host += [f"address add {ipv6}/128 dev eth0 nodad", f"route add ::/0 via {_CORE_IPV6} dev eth0"]
        self._spaces.ip(_CORE, *on_core)
        self._spaces.ip(name, *on_host)

    def _connect_to_site(self, name: str, address: str, site: Site) -> None:
        router = _router(site)
        if router not in self._spaces:
            self._create_router(router)
            self._connect_router(site)
            self._spaces.ip(router, "link add lan up type bridge", f"address add {_SITE_PREFIX}.1/24 dev lan")
        self._spaces.ip(
            router,
            f"link add to-{name} type veth peer name eth0 netns {self._spaces.path(name).name}",
            f"link set to-{name} master lan up",
        )
        self._spaces.ip(
            name, f"address add {address}/24 dev eth0", "link set eth0 up", f"route add default via {_SITE_PREFIX}.1"
        )

    def _connect_router(self, site: Site) -> None:
        address = self._router_address(site)
        self._connect_to_core(_router(site), address, "")
        self._nft(_router(site), _router_rules(site.nat, address))

    def _create_router(self, name: str) -> None:
        self._spaces.create(name)
        # Like a provider, it drops packets whose source is not an address of their sender.
        enable = "cd /proc/sys/net; for f in ipv[46]/conf/all/forwarding ipv4/conf/all/rp_filter; do echo 1 >$f; done"
        subprocess.run(["nsenter", f"--net={self._spaces.path(name)}", "sh", "-ec", enable], check=True)

    def _nft(self, name: str, rules: str) -> None:
        command = ["nsenter", f"--net={self._spaces.path(name)}", "nft", "-f", "-"]
        subprocess.run(command, input=f"{rules}\n", text=True, check=True)


def _router(site: Site) -> str:
    return f"site{site.number}"


def _router_rules(nat: Nat, public_address: str) -> str:
    if nat is Nat.ONE_TO_ONE:  # stateless, so that no flow keeps a former address
        return f"""flush ruleset
        table ip router {{
            chain prerouting {{
                type filter hook prerouting priority raw
                iifname "eth0" ip daddr set {_SITE_PREFIX}.{_FIRST_SITE_HOST}
            }}
            chain postrouting {{
                type filter hook postrouting priority srcnat
                oifname "eth0" ip saddr set {public_address}
            }}
        }}"""
    return f"""flush ruleset
    table ip router {{
        chain input {{ type filter hook input priority filter; policy drop; }}
        chain postrouting {{
            type nat hook postrouting priority srcnat
            oifname "eth0" masquerade {"fully-random" if nat is Nat.RANDOM_PORTS else ""}
        }}
    }}"""
