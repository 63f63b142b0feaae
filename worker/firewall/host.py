"""Inspects the host for the ufw controller: the ports that its programs serve, and its other nftables rules."""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Collection, Sequence
from ipaddress import IPv6Address, ip_address
from pathlib import Path
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.linux import proc
from swarmpy.model.cluster.firewall import SAVED_RULES_PROGRAM, PortRule
from swarmpy.util.addresses import TASK_PORTS
from swarmpy.worker.firewall.other_programs import VPN_SERVERS
from swarmpy.worker.firewall.plan import SSH_SERVER, HostListener
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.machine.listening_ports import socket_holders, tcp_listeners, udp_listeners
from swarmpy.worker.machine.ufw import find_program, run_program

_FIRST_EPHEMERAL_PORT: Final = 32768
_DATA_PLANE: Final = "swarmpy.worker.dataplane"


class FirewallHost:
    """Inspects the host's listening ports and firewalls for the node that `key` identifies.

    All methods block. Modules that few nodes need are imported lazily.
    """

    def __init__(self, node_env: NodeEnvironment, key: str) -> None:
        self._node_env, self._key = node_env, key

    def tcp_ports(self) -> set[int]:
        """Return the TCP ports that have a listener. This is much faster than calling `listeners`."""
        return {listener.port for listener in tcp_listeners()}

    def sockets(self, ports: Collection[PortRule]) -> set[int]:
        """Return the inodes of the sockets that listen on these ports. This is much faster than `listeners`."""
        return {
            listener.inode
            for protocol, found in (("tcp", tcp_listeners()), ("udp", udp_listeners()))
            for listener in found
            if PortRule.for_port(protocol, listener.port) in ports
        }

    def is_removed(self, program: str, executable: str) -> bool:
        """Return whether a program is known to be uninstalled.

        `executable` is empty for a ufw rule that was written by a release before 0.7.0.
        """
        if executable:
            return not os.path.exists(executable)  # noqa: PTH110  # `Path.exists` raises for some errors
        return program == "docker-proxy" and find_program("dockerd") is None

    def listeners(self) -> set[HostListener]:
        """Return the listeners on other addresses than loopback and the node's mesh address. Scans all of `/proc`."""
        mesh_address = self._node_env.data_addr if self._node_env.is_on_mesh else ""
        sockets = [
            (protocol, listener)
            for protocol, found in (("tcp", tcp_listeners()), ("udp", udp_listeners()))
            for listener in found
            if not _is_loopback(listener.address) and listener.address != mesh_address
        ]
        holders = socket_holders({sock.inode for _, sock in sockets})
        # A socket that no process holds is assumed to belong to the kernel. But no process holds a socket that has just
        # closed either, so list the sockets again.
        still_open = {listener.inode for listener in (*tcp_listeners(), *udp_listeners())}
        listeners = set()
        for protocol, listener in sockets:
            pids = holders.get(listener.inode, [])
            processes = _describe(pids)
            program = processes[-1][0] if processes else "kernel"
            if (program, protocol) == ("systemd", "tcp") and listener.port in _ssh_socket_ports():
                program = SSH_SERVER
            is_ephemeral = protocol == "udp" and listener.port >= _FIRST_EPHEMERAL_PORT
            is_client = is_ephemeral and processes and not program.startswith(VPN_SERVERS)
            if listener.inode in still_open and not is_client:
                is_own, executable = (
                    self._is_own(listener.port, pids, processes),
                    _executable(max(pids)) if pids else "",
                )
                listeners.add(HostListener(protocol, listener.port, program, is_own, executable))
        return listeners

    def _is_own(self, port: int, pids: Sequence[int], processes: Sequence[tuple[str, str]]) -> bool:
        """Return whether swarmpy itself listens on a port, for DNS, routes, published ports or traffic between nodes.

        swarmpy's remaining ports, such as the metrics port, are treated like the ports of any other program.
        """
        if (supervisor := os.getppid()) != 1 and supervisor in pids:  # the supervisor holds the data plane's sockets
            return True
        if port in TASK_PORTS and any(_was_assigned(pid, port) for pid in pids):
            return True
        own = ((name, command) for name, command in processes if str(self._node_env.state_dir) in command)
        return any(name == "haproxy" or _DATA_PLANE in command or port in TASK_PORTS for name, command in own)

    def other_firewall(self) -> str:
        """Return the name of a firewall other than ufw that is in charge; empty if there is none."""
        from swarmpy.worker.machine.netfilter.sock import NetfilterSocket
        from swarmpy.worker.network.nft.firewalls import other_firewall

        with NetfilterSocket.open() as sock:
            return other_firewall(sock)

    def has_saved_rules(self) -> bool:
        """Return whether a package that conflicts with ufw loads iptables rules at boot."""
        return find_program(SAVED_RULES_PROGRAM) is not None

    def has_ufw_loaded(self) -> bool:
        """Return whether ufw's rules are in the kernel. Only with iptables-legacy does this run a program."""
        from swarmpy.worker.machine.netfilter.sock import NetfilterSocket
        from swarmpy.worker.network.nft.firewalls import UFW_FIRST_CHAIN, input_reaches_ufw
        from swarmpy.worker.network.nft.legacy_iptables import LegacyIptables

        with NetfilterSocket.open() as sock:
            if input_reaches_ufw(sock):
                return True
        return LegacyIptables().are_used() and UFW_FIRST_CHAIN in run_program("iptables", "-S", "INPUT")

    def container_ports(self) -> set[PortRule]:
        """Return the ports that go straight to a container from all of the host's addresses, and so bypass ufw."""
        from swarmpy.worker.machine.netfilter import dump
        from swarmpy.worker.machine.netfilter.sock import NetfilterSocket
        from swarmpy.worker.network.nft.host_rules import PUBLISHED_ANY, read_port
        from swarmpy.worker.network.nft.host_table import PREFIX

        with NetfilterSocket.open() as sock:
            try:
                elements = dump.elements(sock, PREFIX + self._key, PUBLISHED_ANY)
            except SwarmError as error:
                if error.code is not Code.NOT_FOUND:
                    raise
                return set()  # the node has no containers
        return {PortRule.for_port(*read_port(element.key)) for element in elements}

    def accept_task_traffic(self) -> None:
        """Add accept rules for task traffic to iptables' chains. Call this before enabling ufw, which makes them drop.

        The node's periodic repair would add the rules too, but would take 10 s.
        """
        from swarmpy.worker.machine.netfilter.sock import NetfilterSocket
        from swarmpy.worker.network.ipv6_egress import prepare_ip6tables
        from swarmpy.worker.network.link import names
        from swarmpy.worker.network.nft.forwarding import ForwardChainRules
        from swarmpy.worker.network.nft.legacy_iptables import LegacyIptables
        from swarmpy.worker.network.nft.openings import MESH_INPUT, TASK_FORWARDING
        from swarmpy.worker.network.nft.ufw_ports import accept_translated

        openings = {names.prefix(self._key): TASK_FORWARDING}
        if self._node_env.is_on_mesh:
            openings[names.mesh(self._key)] = MESH_INPUT
        with NetfilterSocket.open() as sock:
            for prefix, opening in openings.items():
                rules = ForwardChainRules(sock, self._key, prefix, legacy=LegacyIptables(), opening=opening)
                rules.create_chain()
                rules.ensure()
            accept_translated(sock, self._key)
            prepare_ip6tables(sock, self._key)


def _ssh_socket_ports() -> set[int]:
    """Return the ports on which systemd listens for sshd. On Ubuntu, sshd only starts at the first connection."""
    output = run_program("systemctl", "show", "--property=Listen", "ssh.socket", "sshd.socket")
    return {int(port) for port in re.findall(r":(\d+) \(Stream\)", output)}


def _is_loopback(text: str) -> bool:
    address = ip_address(text)
    return ((isinstance(address, IPv6Address) and address.ipv4_mapped) or address).is_loopback


def _was_assigned(pid: int, port: int) -> bool:
    """Return whether a process is a task that was assigned this port, according to its environment variables.

    A task may start listening before the managers' endpoint updates list its port.
    """
    variables = proc.read(pid, "environ").split(b"\0")
    return any(variable.startswith(b"PORT_") and variable.endswith(b"=%d" % port) for variable in variables)


def _executable(pid: int) -> str:
    """Return the path of a process's executable; empty if that is not a file of the host, as in a container."""
    link = Path(f"/proc/{pid}/exe")
    try:
        path = link.readlink()
        return str(path) if path.samefile(link) else ""
    except OSError:  # the process has exited, or its file was deleted
        return ""


def _describe(pids: Sequence[int]) -> list[tuple[str, str]]:
    """Return the name and command line of each process. The order is by PID, so systemd comes first."""
    found = []
    for pid in sorted(pids):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has exited
            name, command = (Path(f"/proc/{pid}/{file}").read_text(errors="replace") for file in ("comm", "cmdline"))
            found.append(
                (
                    "".join(
                        character
                        for character in name
                        if character.isascii() and (character.isalnum() or character in "-_.")
                    ),
                    command,
                )
            )
    return found
