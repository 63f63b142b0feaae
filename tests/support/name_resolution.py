"""Helpers for DNS tests: services and tasks on networks, and a scriptable upstream name server."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterable, Mapping

import dnslib

from swarmpy.model.networking.endpoints import EndpointsUpdate, Neighbour, ServiceEndpoint, ServiceNetwork, ServicePort
from swarmpy.model.networking.network import NetworkAddress, NetworkRow
from swarmpy.worker.dataplane.dns.responder import MAX_UDP_BYTES, Responder
from swarmpy.worker.dataplane.dns.scope import make_view
from swarmpy.worker.dataplane.dns.wire import Query
from swarmpy.worker.dataplane.dns.zone import Zone
from swarmpy.worker.dataplane.endpoints import EndpointTable


def network(number: int, name: str = "", *, local: bool = False) -> NetworkRow:
    """Return network `net<number>` with the subnet 10.<number>.0.0/16."""
    return NetworkRow(
        id=f"net{number}", name=name or f"net-{number}", subnet=f"10.{number}.0.0/16", vni=4096 + number, local=local
    )


def service_on_networks(
    name: str,
    networks: Mapping[str, str],
    *ports: ServicePort,
    aliases: Mapping[str, Iterable[str]] | None = None,
    stack: str = "",
    vip: int = 0,
) -> ServiceEndpoint:
    """Return a service whose `networks` map network ids to VIPs. Empty VIPs select DNS round-robin."""
    shares = tuple(
        ServiceNetwork(network_id=n, vip=address, aliases=tuple((aliases or {}).get(n, ())))
        for n, address in networks.items()
    )
    return ServiceEndpoint(
        service_id=f"id-{name}",
        name=name,
        vip_index=vip,
        stack=stack,
        ports=ports,
        dnsrr=not any(networks.values()),
        networks=shares,
    )


def neighbour(task_id: str, name: str, *addresses: str, slot: int = 1, node: str = "n-127.0.0.2") -> Neighbour:
    """Return a task of service `name`. An address 10.N.x.y is on the network returned by `network(N)`."""
    return Neighbour(
        task_id=task_id,
        service_id=f"id-{name}",
        slot=slot,
        node_id=node,
        node_addr=node.removeprefix("n-"),
        addresses=tuple(NetworkAddress(network_id=f"net{a.split('.')[1]}", address=a) for a in addresses),
    )


class DnsHarness:
    """An endpoint table and a zone that is kept in sync with it."""

    def __init__(self, *updates: EndpointsUpdate) -> None:
        self.table = EndpointTable()
        self.zone = Zone(self.table, server_address="127.0.0.2")
        self.zone.vip_prefix = "127.93"
        for update in updates:
            self.apply(update)

    def apply(self, update: EndpointsUpdate) -> frozenset[str]:
        change = self.table.apply(update)
        assert change is not None
        return self.zone.apply(change)

    def responder(self, *networks: str, cache_bytes: int = 1 << 20) -> Responder:
        """Return the responder for a task on these networks."""
        view = make_view(self.zone, frozenset(networks))
        return Responder(view, max_bytes=MAX_UDP_BYTES, cache_bytes=cache_bytes, recursive=True)


def dns_query(name: str, qtype: str = "A", number: int = 7, *, edns: int = 0) -> bytes:
    """Return a query as a resolver sends it."""
    record = dnslib.DNSRecord(
        dnslib.DNSHeader(id=number, rd=1), q=dnslib.DNSQuestion(name, getattr(dnslib.QTYPE, qtype))
    )
    if edns:
        record.add_ar(dnslib.EDNS0(udp_len=edns))
    return bytes(record.pack())


def answer_records(answer: bytes | Query | None) -> list[str]:
    """Return a response's record data or error code, or `outside` if the query must be forwarded upstream."""
    if isinstance(answer, Query):
        return ["outside"]
    assert answer is not None
    parsed = dnslib.DNSRecord.parse(answer)
    if parsed.header.rcode:
        return [dnslib.RCODE[parsed.header.rcode]]
    return sorted(str(rr.rdata) for rr in parsed.rr) or [f"NODATA {parsed.auth[0].rtype == dnslib.QTYPE.SOA}"]


Script = Callable[[bytes, bool], list[bytes]]


class FakeUpstream:
    """A name server on loopback. `script` takes a query and whether it came over TCP, and returns the responses."""

    def __init__(self, script: Script) -> None:
        self.script = script
        self.queries: list[tuple[str, bool]] = []
        self.ids: list[int] = []
        self.ports: list[int] = []

    def respond(self, packet: bytes, port: int, *, tcp: bool) -> list[bytes]:
        parsed = dnslib.DNSRecord.parse(packet)
        self.queries.append((str(parsed.q.qname), tcp))
        self.ids.append(parsed.header.id)
        self.ports.append(port)
        return self.script(packet, tcp)


class _Datagrams(asyncio.DatagramProtocol):
    def __init__(self, upstream: FakeUpstream) -> None:
        self._upstream = upstream
        self._transport: asyncio.DatagramTransport

    def connection_made(self, transport: asyncio.DatagramTransport) -> None:  # type: ignore[override]  # UDP's form
        self._transport = transport

    def datagram_received(self, data: bytes, addr: tuple[str, int]) -> None:
        for answer in self._upstream.respond(data, addr[1], tcp=False):
            self._transport.sendto(answer, addr)


@contextlib.asynccontextmanager
async def run_upstreams(upstreams: Mapping[str, FakeUpstream], port: int) -> AsyncIterator[None]:
    """Run the name servers on their addresses."""
    loop = asyncio.get_running_loop()
    async with contextlib.AsyncExitStack() as stack:
        for address, upstream in upstreams.items():

            async def connected(
                reader: asyncio.StreamReader, writer: asyncio.StreamWriter, upstream: FakeUpstream = upstream
            ) -> None:
                with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
                    size = int.from_bytes(await reader.readexactly(2), "big")
                    for answer in upstream.respond(await reader.readexactly(size), 0, tcp=True):
                        writer.write(len(answer).to_bytes(2, "big") + answer)
                    await writer.drain()
                writer.close()

            transport, _ = await loop.create_datagram_endpoint(
                lambda upstream=upstream: _Datagrams(upstream),  # type: ignore[misc]  # bound now, not when it is called
                local_addr=(address, port),
            )
            stack.callback(transport.close)
            server = await asyncio.start_server(connected, address, port)
            stack.callback(server.close)
        yield


def reply(packet: bytes, *addresses: str, rcode: str = "NOERROR", truncated: bool = False) -> bytes:
    """Return a response to a query."""
    answer = dnslib.DNSRecord.parse(packet).reply()
    answer.header.rcode = getattr(dnslib.RCODE, rcode)
    answer.header.tc = int(truncated)
    answer.ar = []
    for address in addresses:
        answer.add_answer(dnslib.RR(answer.q.qname, rdata=dnslib.A(address), ttl=60))
    return bytes(answer.pack())
