"""The checks of a host before anything is installed on it. Pure."""

from __future__ import annotations

import ipaddress
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from swarmpy.errors import SwarmError, precondition
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.version_order import is_outdated_release, version_key
from swarmpy.model.networking.mesh import OPT_OUT, MeshSpec
from swarmpy.model.spec.kernel import MEMORY_CGROUP_FIX
from swarmpy.model.validate.mesh import find_overlap, with_initial_mesh_range
from swarmpy.provision.archive import ReleaseArchive
from swarmpy.util.addresses import CONTROL_PORT, Address, is_ip_address, is_private_address
from swarmpy.util.units import human_bytes, human_duration

MAX_CLOCK_ERROR_S: Final = 60.0
MIN_STATE_BYTES: Final = 1 << 30
REQUIRED_PACKAGES: Final = ("containerd", "runc")
"""The packages that every node needs. If any other package is missing, the node runs and reports what it lacks."""
MESH_PACKAGES: Final = ("nftables", "wireguard-tools", "wireguard-go")
MAX_QUOTE_LENGTH: Final = 80


class HostFacts(msgspec.Struct, frozen=True):
    """The facts about a host, as reported by the function `facts` in `host.sh`. Lists are separated by spaces.

    Attributes:
        has_saved_rules: it has netfilter-persistent, which loads iptables rules at boot.
        firewalls: the firewalls that drop packets by default, as `firewall.py` names them.
        login_address: the host's own end of the SSH connection.
        login_path: the PATH of SSH commands.
        startup_output: what the login shell prints before it runs a command.
        addresses: `INTERFACE=ADDRESS` for each of its addresses; empty if it lacks `ip`.
        peer_address: the IP address to which the host resolves the peer that was passed to `facts`.
        route_address: its address on the route to that peer.
        local_subnets: the IPv4 subnets that it is directly connected to.
        supports_wireguard: its kernel has WireGuard, or the TUN devices that wireguard-go needs.
        probes: `open`, `closed` or `blocked` for each of that peer's ports.
        state_dir: the state directory that the options of its swarmpyd name, if any.
        has_identity: it has joined a swarm, whether or not swarmpyd is running.
        node_state: Docker's `LocalNodeState`, or `stopped`; empty unless it `is_installed`.
        installed_version: the release of its swarmpyd; empty unless it `is_installed`.
    """

    time_s: int
    kernel: str
    architecture: str
    free_program_bytes: int
    free_state_bytes: int
    system: str = ""
    glibc: str = ""
    has_systemd: bool = False
    has_apt: bool = False
    has_ufw: bool = False
    has_saved_rules: bool = False
    has_memory_cgroup: bool = True
    firewalls: str = ""
    missing_packages: str = ""
    hostname: str = ""
    login_address: str = ""
    login_path: str = ""
    startup_output: str = ""
    addresses: str = ""
    peer_address: str = ""
    route_address: str = ""
    local_subnets: str = ""
    listening_ports: str = ""
    udp_ports: str = ""
    supports_wireguard: bool = False
    probes: str = ""
    is_installed: bool = False
    has_archive: bool = False
    state_dir: str = ""
    has_identity: bool = False
    node_id: str = ""
    node_role: str = ""
    node_state: str = ""
    installed_version: str = ""


class FirstAddresses(NamedTuple):
    """The address options of `swarm init`."""

    advertise: Address | None = None
    listen: Address | None = None
    data_path: Address | None = None

    @property
    def control_port(self) -> int:
        """The port on which the manager will listen."""
        address = self.listen or self.advertise
        return address.port if address else CONTROL_PORT


def parse_facts(lines: Mapping[str, str]) -> HostFacts:
    try:
        return msgspec.convert(lines, HostFacts, strict=False)
    except msgspec.ValidationError as error:
        raise precondition(f"cannot tell what system the host runs ({error}): nodes need Linux with glibc") from error


def node_address(facts: HostFacts, *, has_peer: bool) -> str:
    """Return the address for other nodes to use; empty if the host has none.

    With `has_peer`, the result is the source address of the host's route to a peer. The peer is the manager, or the
    address that the host will advertise. Without a peer, the result is the IPv4 address that the user has logged in to,
    or else the source address of the default route.
    """
    is_ipv4_login = "." in facts.login_address and not has_peer
    choices = (facts.login_address if is_ipv4_login else "", facts.route_address, facts.login_address)
    usable = (ipaddress.ip_address(text) for text in choices if is_ip_address(text))
    return next((str(address) for address in usable if not (address.is_loopback or address.is_link_local)), "")


def own_address(facts: HostFacts, name: str) -> str:
    """Return `name` if it is one of the host's IP addresses, or the IPv4 address of the interface `name`, or ""."""
    wanted = str(ipaddress.ip_address(name)) if is_ip_address(name) else ""
    for interface, _, address in (pair.partition("=") for pair in facts.addresses.split()):
        if is_ip_address(address) and (address == wanted or (interface == name and "." in address)):
            return address
    return ""


def is_public_ipv4(text: str) -> bool:
    is_ipv4 = is_ip_address(text) and ":" not in text
    return is_ipv4 and not (is_private_address(text) or ipaddress.ip_address(text).is_loopback)


def nat_address(facts: HostFacts, address: str, login_addresses: Sequence[str]) -> str:
    """Return the public address that NAT translates to the node's private `address`; empty if there is none.

    Many cloud servers have their public address on no interface, so only the user's login reveals it.

    Args:
        login_addresses: what the login's host name resolves to on the user's machine.
    """
    if ":" in address or is_public_ipv4(address):
        return ""
    return next(
        (address for address in login_addresses if is_public_ipv4(address) and not own_address(facts, address)), ""
    )


def nat_note(public_address: str) -> str:
    """Return what a user must know about a manager that advertises an address which is on none of its interfaces."""
    return (
        f"behind NAT; advertising {public_address}. That address must be static, and your provider's firewall must "
        "allow it as a source on the other servers"
    )


def address_problems(facts: HostFacts, options: FirstAddresses, login_name: str) -> Iterator[str]:
    """Check the address options of `swarm init` against the host's own addresses.

    When gathering `facts`, pass the advertised address as the peer, so that the host tries to resolve it.

    Behind NAT, the advertised address is not the host's own. It is accepted if the user has logged in to it, or has
    also named a listen address.
    """
    if not facts.addresses:
        return
    usable = (pair for pair in facts.addresses.split() if not pair.startswith("lo=") and "=fe80:" not in pair)
    choices = f"choose from {', '.join(usable)}"
    if options.advertise and not own_address(facts, name := options.advertise.host):
        if not is_ip_address(name):
            if not facts.peer_address:
                yield f"--advertise-addr {name} is neither an interface nor a name that resolves there: {choices}"
        elif name != login_name and not options.listen:
            yield f"--advertise-addr {name} is not one of its addresses: {choices}; behind NAT, add --listen-addr"
    listen = options.listen if options.listen and options.listen.host not in ("0.0.0.0", "::") else None
    for flag, address in (("--listen-addr", listen), ("--data-path-addr", options.data_path)):
        if address and not own_address(facts, address.host):
            yield f"{flag} {address.host} is not one of its addresses or interfaces: {choices}"


def login_problems(facts: HostFacts) -> Iterator[str]:
    """Check that the CLI will be able to reach the node through this SSH login, as it does for a CLI context."""
    if facts.startup_output:
        text = "".join(filter(str.isprintable, " ".join(facts.startup_output.split())))[:MAX_QUOTE_LENGTH]
        yield (
            f'its shell\'s startup files print "{text}" for SSH commands: make files such as ~/.bashrc print only in '
            "interactive shells"
        )
    if not facts.is_installed and "/usr/local/bin" not in (
        directory.rstrip("/") for directory in facts.login_path.split(":")
    ):
        yield "/usr/local/bin is not in the PATH of SSH commands there: add it in the shell's startup files"


def archive_for(facts: HostFacts, archives: Sequence[ReleaseArchive]) -> ReleaseArchive | None:
    return next((archive for archive in archives if archive.manifest.architecture == facts.architecture), None)


def system_problems(facts: HostFacts, archives: Sequence[ReleaseArchive], min_version: str = "") -> Iterator[str]:
    """Yield every reason why a release cannot be installed on a host, each with its fix."""
    system = facts.system or facts.kernel
    if (archive := archive_for(facts, archives)) is None:
        yield f"there is no archive for its architecture, {facts.architecture}: name one with --archive"
        return
    manifest = archive.manifest
    if version_key(manifest.version) < version_key(min_version):
        yield f"{archive.path} is older than the swarm's managers, which run {min_version}: use that release's archive"
    if version_key(facts.glibc) < version_key(manifest.glibc):
        has = f"glibc {facts.glibc}" if facts.glibc else "no glibc"
        yield f"{system} has {has}, and the archive needs {manifest.glibc}: use Debian 12 or later"
    if not facts.has_systemd:
        yield f"{system} does not run systemd: unpack the archive, and start bin/swarmpyd with its own init system"
    missing = [name for name in REQUIRED_PACKAGES if name in facts.missing_packages.split()]
    if missing and not facts.has_apt:
        yield f"packages are installed only with apt, which {system} lacks: install {' and '.join(missing)} first"
    for directory, free, needed in (
        ("/opt", facts.free_program_bytes, archive.needed_bytes),
        ("/var/lib", facts.free_state_bytes, MIN_STATE_BYTES),
    ):
        if free < needed:
            yield f"{directory} has {human_bytes(free)} free, and needs {human_bytes(needed)}: free some space"


def release_problems(facts: HostFacts) -> Iterator[str]:
    """Yield a problem if the host's existing installation, which is never replaced, is too old for a swarm."""
    if facts.installed_version and is_outdated_release(facts.installed_version):
        yield (
            f"it has release {facts.installed_version}, which is too old to join: run `swarmpy node uninstall` for "
            "it, or upgrade it by hand"
        )


def kernel_warnings(facts: HostFacts) -> Iterator[str]:
    if not facts.has_memory_cgroup:
        yield (
            "its kernel has the memory cgroup turned off, so it runs no task with a memory limit, and keeps no memory "
            f"in reserve: {MEMORY_CGROUP_FIX}"
        )


def clock_problems(facts: HostFacts, asked_at: float, answered_at: float) -> Iterator[str]:
    """Compare a host's clock with this machine's, given the times around the request for its facts."""
    error_s = max(asked_at - facts.time_s, facts.time_s - answered_at)
    if error_s > MAX_CLOCK_ERROR_S:
        side = "behind" if facts.time_s < asked_at else "ahead of"
        yield (
            f"its clock is {human_duration(error_s).lower()} {side} this machine's: run `timedatectl set-ntp true` on "
            "the one that is wrong"
        )


def port_problems(facts: HostFacts, own_ports: Sequence[int], peer_ports: Sequence[Address]) -> Iterator[str]:
    """Check that the ports that a host will listen on are free, and that the host can reach the manager's ports."""
    for port in own_ports:
        if str(port) in facts.listening_ports.split():
            yield f"port {port}/tcp is in use, perhaps by Docker Swarm: stop the program that `ss -ltnp` shows"
    closed = [address for address, result in zip(peer_ports, facts.probes.split(), strict=False) if result != "open"]
    if closed and facts.addresses and not facts.route_address and is_ip_address(closed[0].host):
        family = "IPv6" if ":" in closed[0].host else "IPv4"
        yield (
            f"it has no {family} route to the manager at {closed[0]}: give it one, or create the swarm with an "
            "--advertise-addr that every node can reach"
        )
        return
    is_through_nat = is_public_ipv4(facts.peer_address) and not is_public_ipv4(facts.route_address)
    for address in closed:
        yield (
            f"it cannot connect to the manager at {address}: allow {address.port}/tcp in the manager's firewall, "
            "and check that this host has a route to that address"
        )
    is_private = is_ip_address(facts.peer_address) and is_private_address(facts.peer_address)
    if (
        closed
        and is_private
        and not find_overlap(facts.peer_address, {net: net for net in facts.local_subnets.split()})
    ):
        yield (
            "the manager advertises a private address: if this host is at another site, run `swarmpy swarm "
            "reconnect --advertise-addr PUBLIC_ADDRESS` for the manager first"
        )
    if closed and is_through_nat:
        yield (
            "it connects from its public address, which a security group's rule for its own members does not match: "
            "allow each server's public address as a source, or create the swarm with --advertise-addr PRIVATE_ADDRESS"
        )


def missing_mesh_packages(facts: HostFacts) -> list[str]:
    return [name for name in MESH_PACKAGES if name in facts.missing_packages.split()]


def first_mesh_problems(facts: HostFacts, spec: ClusterSpec) -> Iterator[str]:
    """Check that a host can create a swarm with the WireGuard mesh in `spec`. Does nothing if `spec` has no mesh."""
    if spec.mesh is None:
        return
    for problem in _wireguard_problems(facts, spec.mesh.port, "choose another port with --mesh-port"):
        yield problem + OPT_OUT
    try:
        with_initial_mesh_range(spec, tuple(facts.local_subnets.split()))
    except SwarmError as error:
        yield error.message


def mesh_problems(facts: HostFacts, mesh: MeshSpec) -> Iterator[str]:
    """Check that a host can join a swarm's mesh."""
    yield from _wireguard_problems(facts, mesh.port, "stop the program that `ss -lunp` or `wg show` names")
    if subnet := find_overlap(mesh.address_range, {subnet: subnet for subnet in facts.local_subnets.split()}):
        yield f"its network {subnet} overlaps the swarm's mesh range, {mesh.address_range}: move it to another subnet"


def _wireguard_problems(facts: HostFacts, port: int, port_fix: str) -> Iterator[str]:
    if not facts.supports_wireguard:
        yield "its kernel has neither WireGuard nor /dev/net/tun, and the mesh needs one: use a kernel with WireGuard"
    if (missing := missing_mesh_packages(facts)) and not facts.has_apt:
        yield f"the mesh needs packages, which are installed only with apt: install {' and '.join(missing)} first"
    if str(port) in facts.udp_ports.split():
        yield f"the mesh's port, {port}/udp, is in use: {port_fix}"


def unknown_membership(facts: HostFacts) -> str:
    """Return a problem if the host may be in a swarm, but cannot report which one."""
    if facts.state_dir.rstrip("/") not in ("", "/var/lib/swarmpy"):
        return (
            f"its node's state directory is {facts.state_dir}, but the installer uses only /var/lib/swarmpy: mount it "
            "there, and remove the setting from /etc/default/swarmpyd"
        )
    if facts.node_state == "locked":
        return "it is a locked manager: run `swarmpy swarm unlock` there"
    if facts.has_identity and not facts.node_id:
        start = "run `systemctl start swarmpyd` there" if facts.is_installed else "install swarmpy there by hand"
        return f"/var/lib/swarmpy belongs to a node of a swarm, but swarmpyd does not respond: {start}"
    return ""
