"""A conntrack client that lists flows, and deletes those whose NAT mapping is stale.

A flow keeps the NAT mapping it started with. That is right for TCP, but a UDP client may never pause, and would keep
sending to a task that is gone.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from ipaddress import IPv4Address
from typing import Final, NamedTuple

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.machine.netfilter.attributes import (
    NLM_F_DUMP,
    Attributes,
    attribute,
    nested,
    number,
    parse,
    u8,
    u16,
)
from swarmpy.worker.machine.netfilter.batch import IPV4
from swarmpy.worker.machine.netfilter.expressions import native
from swarmpy.worker.machine.netfilter.matches import PROTOCOLS, TCP, UDP, pad
from swarmpy.worker.machine.netfilter.sock import Netfilter
from swarmpy.worker.network.nft.host_rules import ANY_ADDRESS, HostPortForward, Transport
from swarmpy.worker.network.nft.vip import WithdrawnBackends

GET: Final = 1 << 8 | 1
DELETE: Final = 1 << 8 | 2
GET_STATS: Final = 1 << 8 | 5
ORIGINAL: Final = 1
REPLY: Final = 2
ID: Final = 12
ZONE: Final = 18
FILTER: Final = 25
STATS_ENTRIES: Final = 1
FILTER_SOURCE: Final = 1 << 0
FILTER_PROTOCOL: Final = 1 << 3
FILTER_SOURCE_PORT: Final = 1 << 4
STATUS: Final = 3
PROTOCOL_STATE: Final = 4
_SYN_SENT: Final = 1
_LAST_ACK: Final = 6
_SEEN_REPLY: Final = 1 << 1


@dataclass(frozen=True)
class ConntrackEntry:
    """A conntrack entry: its original destination and its actual backend. `identity` is the key for deleting it."""

    address: IPv4Address
    port: int
    backend: IPv4Address
    backend_port: int
    identity: bytes
    state: int = 0

    @property
    def is_open(self) -> bool:
        """Whether the TCP connection is opening, established or closing."""
        return _SYN_SENT <= self.state <= _LAST_ACK

    @property
    def is_unanswered(self) -> bool:
        """Whether the TCP connection is still waiting for its SYN-ACK."""
        return self.state == _SYN_SENT


class UdpConntrackEntry(NamedTuple):
    """A UDP conntrack entry. Endpoints are packed as in nftables sets (see `matches.endpoint`).

    `client` is the sender, `asked` is the destination that it sent to, and `task` is that destination after DNAT.
    `seen` is the client's address as the task sees it.
    """

    protocol: int
    client: bytes
    asked: bytes
    task: bytes
    seen: bytes
    was_answered: bool
    identity: bytes


class TranslatedConnection(NamedTuple):
    """An open TCP connection from `client` to `destination`, which DNAT forwards to `backend`."""

    client: tuple[str, int]
    destination: tuple[str, int]
    backend: tuple[str, int]
    identity: bytes


class Conntrack:
    """The conntrack table of the network namespace in which the socket was opened."""

    def __init__(self, sock: Netfilter) -> None:
        self._sock = sock

    def delete_backend_flows(self, withdrawn: WithdrawnBackends, transport: Transport = "udp") -> int:
        """Delete the flows from VIPs to withdrawn backends, and return how many there were.

        For TCP this breaks the connection: its next packet gets a reset from another backend instead of timing out.
        """
        if not withdrawn:
            return 0
        return self.delete_flows(transport, lambda flow: (flow.address, flow.backend) in withdrawn)

    def delete_port_flows(self, changed: Iterable[HostPortForward], published: Collection[HostPortForward]) -> int:
        """Delete the UDP flows to changed ports whose NAT target is outdated, and return how many there were.

        Args:
            changed: ports that were published or unpublished. TCP ports are ignored.
            published: all currently published ports (`HostNftTable.publications`).
        """
        ports = {(port.address, port.port): port for port in changed if port.transport == "udp"}
        if not ports:
            return 0
        by_port = {(port.address, port.port): port for port in published if port.transport == "udp"}

        def is_stale(flow: ConntrackEntry) -> bool:
            keys = [key for key in ((flow.address, flow.port), (ANY_ADDRESS, flow.port)) if key in ports]
            if not keys:
                return False
            now = by_port.get((flow.address, flow.port)) or by_port.get((ANY_ADDRESS, flow.port))
            if now is not None:
                return (flow.backend, flow.backend_port) != (now.target, now.target_port)
            # The port is unpublished. Delete only flows to its old target, not those to the host itself.
            return any((flow.backend, flow.backend_port) == (ports[key].target, ports[key].target_port) for key in keys)

        return self.delete_flows("udp", is_stale)

    def flows(self, transport: Transport, backend: tuple[IPv4Address, int] | None = None) -> list[ConntrackEntry]:
        """Return the IPv4 flows of a transport.

        Args:
            backend: return only flows to this backend address and port. This is fast even with a large table.
        """
        protocol = PROTOCOLS[transport]
        rows = self._rows(protocol, *(backend or ()))
        found = (decode(parse(row), protocol) for row in rows if backend is None or backend[0].packed in row)
        return [flow for flow in found if flow and backend in (None, (flow.backend, flow.backend_port))]

    def translated_to(self, backend: IPv4Address) -> list[TranslatedConnection]:
        """Return the open TCP connections that DNAT forwards to any port of this address."""
        found = []
        for row in (parse(raw) for raw in self._rows(TCP, backend) if backend.packed in raw):
            flow = decode(row, TCP)
            if flow is None or not flow.is_open or flow.backend != backend or flow.address == backend:
                continue
            client, _ = _endpoints(row[ORIGINAL])
            source = str(IPv4Address(client[:4])), number(client[4:6])
            destination, target = (str(flow.address), flow.port), (str(backend), flow.backend_port)
            found.append(TranslatedConnection(source, destination, target, flow.identity))
        return found

    def udp_flows(self, port: int, address: IPv4Address | None = None) -> list[UdpConntrackEntry]:
        """Return the UDP flows whose backend has this port and, if given, address. The list may be very long."""
        rows = self._rows(UDP, address, port)
        # All rows have the same layout, so it is enough to check on one row that the fast decoder is correct.
        read = (
            decode_udp_flow_fast
            if rows and decode_udp_flow_fast(rows[0]) == decode_udp_flow(rows[0])
            else decode_udp_flow
        )
        end = port.to_bytes(2, "big") + bytes(2)
        task = end if address is None else address.packed + end
        return [flow for flow in map(read, rows) if flow.protocol == UDP and flow.task.endswith(task)]

    def _rows(self, protocol: int, address: IPv4Address | None = None, port: int | None = None) -> list[bytes]:
        """Dump the table with a kernel-side filter. Older kernels ignore the filter and return all flows."""
        chosen, answered = nested(ORIGINAL, nested(2, u8(1, protocol))), 0
        if port is not None:
            chosen_address = b"" if address is None else nested(1, attribute(1, address.packed))
            chosen += nested(REPLY, chosen_address, nested(2, u8(1, protocol), u16(2, port)))
            answered = FILTER_PROTOCOL | FILTER_SOURCE_PORT | (0 if address is None else FILTER_SOURCE)
        elif address is not None:
            chosen, answered = chosen + nested(REPLY, nested(1, attribute(1, address.packed))), FILTER_SOURCE
        payload = chosen + nested(FILTER, attribute(1, native(FILTER_PROTOCOL)), attribute(2, native(answered)))
        return self._sock.request(GET, IPV4, payload, "list tracked connections", flags=NLM_F_DUMP)

    def is_empty(self) -> bool:
        """Return whether the table is empty. Much faster than a dump, which scans the flows of all namespaces."""
        rows = self._sock.request(GET_STATS, IPV4, b"", "count tracked connections")
        return sum(number(parse(row).get(STATS_ENTRIES, b"")) for row in rows) == 0

    def delete_flows(self, transport: Transport, is_stale: Callable[[ConntrackEntry], bool]) -> int:
        """Delete the flows for which `is_stale` is true, and return how many there were."""
        if self.is_empty():
            return 0
        return self.delete_all(flow.identity for flow in self.flows(transport) if is_stale(flow))

    def delete_all(self, identities: Iterable[bytes]) -> int:
        """Delete these flows, and return how many still existed."""
        return self._sock.request_many(DELETE, IPV4, [*identities], "delete conntrack entries")

    def delete(self, flow: ConntrackEntry) -> bool:
        """Delete a flow, and return whether it still existed."""
        try:
            self._sock.request(
                DELETE, IPV4, flow.identity, f"delete the conntrack entry for {flow.address}:{flow.port}"
            )
        except SwarmError as error:
            if error.code != Code.NOT_FOUND:
                raise
            return False  # it has already expired
        return True


def decode(row: Attributes, protocol: int) -> ConntrackEntry | None:
    """Decode a dump row. Return None if it has a different protocol."""
    original, reply = parse(row.get(ORIGINAL, b"")), parse(row.get(REPLY, b""))
    sent, answered = parse(original.get(2, b"")), parse(reply.get(2, b""))
    if number(sent.get(1, b"")) != protocol:
        return None
    identity = b"".join(attribute(kind, row[kind]) for kind in (ID, ZONE) if kind in row)
    return ConntrackEntry(
        IPv4Address(parse(original[1])[2]),
        number(sent[3]),
        IPv4Address(parse(reply[1])[1]),
        number(answered[2]),
        nested(ORIGINAL, row[ORIGINAL]) + identity,
        number(parse(parse(row.get(PROTOCOL_STATE, b"")).get(1, b"")).get(1, b"")),
    )


def decode_udp_flow(raw: bytes) -> UdpConntrackEntry:
    """Decode a dump row as a UDP flow. For other protocols, only the `protocol` field is meaningful."""
    row = parse(raw)
    (client, asked), (task, seen) = _endpoints(row[ORIGINAL]), _endpoints(row[REPLY])
    protocol = number(parse(parse(row[ORIGINAL]).get(2, b"")).get(1, b""))
    was_answered = bool(number(row.get(STATUS, b"")) & _SEEN_REPLY)
    zone = attribute(ZONE, row[ZONE]) if ZONE in row else b""
    return UdpConntrackEntry(protocol, client, asked, task, seen, was_answered, nested(ORIGINAL, row[ORIGINAL]) + zone)


def _endpoints(direction: bytes) -> tuple[bytes, bytes]:
    """Return the packed source and destination of one direction of a flow."""
    addresses, ports = (parse(part) for part in map(parse(direction).get, (1, 2), (b"", b"")))
    source, destination = (pad(addresses.get(end, b"") + ports.get(end + 1, b"")) for end in (1, 2))
    return source, destination


def decode_udp_flow_fast(row: bytes) -> UdpConntrackEntry:
    """Decode a dump row like `decode_udp_flow`, but 40 times as fast.

    This reads each field at a fixed offset. The offsets have been the same in all kernels so far.
    """
    return UdpConntrackEntry(
        row[32],
        row[12:16] + row[40:44],
        row[20:24] + row[48:52],
        row[64:68] + row[92:96],
        row[72:76] + row[100:104],
        bool(row[111] & _SEEN_REPLY),
        row[:52],
    )
