"""Tests of DNS forwarding against upstream servers that drop, mismatch, fail and truncate."""

from __future__ import annotations

import asyncio
import contextlib
import random
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from dataclasses import dataclass

import dnslib
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.dataplane.dns import wire
from swarmpy.worker.dataplane.dns.forwarder import (
    DEMOTION_S,
    Forwarder,
    ForwardRequest,
    Upstream,
    UpstreamResponseKind,
    UpstreamServerSelector,
    classify_response,
)
from tests.support.clock import FakeClock, settle
from tests.support.name_resolution import FakeUpstream, Script, dns_query, reply, run_upstreams
from tests.support.ports import free_port

DEADLINE_S = 60.0
ONE, TWO = "127.0.0.1", "127.0.0.12"


@dataclass
class Waits:
    """Patience that is short with servers known to be silent; others have all the time that a busy machine takes."""

    try_s: float = DEADLINE_S
    total_s: float = DEADLINE_S
    silence_s: float = 0.1


def request(name: str = "example.com", *, tcp: bool = False, limit_bytes: int = 512) -> ForwardRequest:
    packet = dns_query(name)
    query = wire.parse(packet)
    assert isinstance(query, wire.Query)
    return ForwardRequest(packet, query, tcp=tcp, limit_bytes=limit_bytes)


class Asking:
    """A forwarder and the name servers that it may ask."""

    def __init__(
        self, upstreams: dict[str, FakeUpstream], forwarder: Forwarder, clock: FakeClock, timeouts: Waits
    ) -> None:
        self.upstreams = upstreams
        self.forwarder = forwarder
        self.clock = clock
        self.timeouts = timeouts

    async def __call__(self, asked: ForwardRequest, servers: Sequence[str] | None = None) -> dnslib.DNSRecord | None:
        got: asyncio.Future[bytes | None] = asyncio.get_running_loop().create_future()
        chosen = tuple(self.upstreams) if servers is None else servers
        self.forwarder.forward(asked, Upstream(chosen, self._open, "t1"), got.set_result)
        answer = await got
        return None if answer is None else dnslib.DNSRecord.parse(answer)

    def _open(self, make: Callable[[], socket.socket]) -> socket.socket:
        """Open a socket to a server, which is waited for from now on."""
        sock = make()
        is_silent = sock.type is socket.SOCK_DGRAM and self.upstreams[sock.getpeername()[0]].script in SILENT
        self.timeouts.try_s = self.timeouts.silence_s if is_silent else DEADLINE_S
        return sock


@contextlib.asynccontextmanager
async def asking(*scripts: Script, timeouts: Waits | None = None, most: int = 8) -> AsyncIterator[Asking]:
    upstreams = dict(zip((ONE, TWO), map(FakeUpstream, scripts), strict=False))
    port = free_port()
    clock, waits = FakeClock(), timeouts or Waits()
    forwarder = Forwarder(
        clock=clock,
        rng=random.Random(3),
        timeouts=waits,  # type: ignore[arg-type]  # it changes from one server to the next
        port=port,
        max_in_flight=most,
    )
    async with asyncio.timeout(DEADLINE_S), run_upstreams(upstreams, port), asyncio.TaskGroup() as tasks:
        life = tasks.create_task(forwarder.run())
        await asyncio.sleep(0)
        yield Asking(upstreams, forwarder, clock, waits)
        life.cancel()


def good(packet: bytes, _tcp: bool) -> list[bytes]:
    return [reply(packet, "192.0.2.1")]


def silent(_packet: bytes, _tcp: bool) -> list[bytes]:
    return []


def silent_about_one(packet: bytes, tcp: bool) -> list[bytes]:
    return silent(packet, tcp) if b"slow" in packet else good(packet, tcp)


SILENT = (silent, silent_about_one)


def failing(packet: bytes, _tcp: bool) -> list[bytes]:
    return [reply(packet, rcode="SERVFAIL")]


def addresses(answer: dnslib.DNSRecord | None) -> list[str]:
    assert answer is not None
    return [str(rr.rdata) for rr in answer.rr]


async def test_upstream_ids_are_random_and_client_id_is_restored() -> None:
    async with asking(good) as ask:
        answers = [await ask(request()) for _ in range(8)]
        assert all(a is not None and a.header.id == 7 for a in answers)
        assert addresses(answers[0]) == ["192.0.2.1"]
        upstream = ask.upstreams[ONE]
        assert len(set(upstream.ids)) == 8
        assert len(set(upstream.ports)) > 1


@pytest.mark.parametrize("first", [silent, failing])
async def test_next_server_is_tried_after_timeout_or_failure(first: Script) -> None:
    async with asking(first, good) as ask:
        assert addresses(await ask(request())) == ["192.0.2.1"]


async def test_unresponsive_server_is_temporarily_tried_last() -> None:
    async with asking(silent, good) as ask:
        for _ in range(3):
            await ask(request())
        assert len(ask.upstreams[ONE].queries) == 1


async def test_one_slow_name_does_not_demote_the_server() -> None:
    for silence_s in (0.2, 2.0, 20.0):
        async with asking(silent_about_one, good, timeouts=Waits(silence_s=silence_s)) as ask:
            slow = asyncio.ensure_future(ask(request("slow.example")))
            await settle()
            assert ask.upstreams[ONE].queries
            await ask.clock.advance(0.5)
            await ask(request())
            spoke_in_between = not ask.upstreams[TWO].queries
            await slow
            if spoke_in_between:  # else the machine was busy for longer than that
                await ask(request())
                assert ask.upstreams[TWO].queries == [("slow.example.", False)]
                return
    pytest.fail("no answer on loopback within 20 s")


def lying(packet: bytes, _tcp: bool) -> list[bytes]:
    """Answer with another id, another question, a query, and rubbish; the truth comes last."""
    parsed = dnslib.DNSRecord.parse(packet)
    other_id = bytes((packet[0] ^ 0xFF, packet[1])) + reply(packet, "203.0.113.1")[2:]
    other_name = reply(dns_query("evil.example", number=parsed.header.id), "203.0.113.2")
    other_type = reply(dns_query("example.com", "AAAA", number=parsed.header.id))
    return [other_id, other_name, other_type, packet, packet[:2], b"", reply(packet, "192.0.2.1")]


async def test_mismatched_responses_are_ignored() -> None:
    async with asking(lying) as ask:
        assert addresses(await ask(request())) == ["192.0.2.1"]


def large(packet: bytes, tcp: bool) -> list[bytes]:
    many = [f"192.0.2.{n}" for n in range(60)]
    return [reply(packet, *many) if tcp else reply(packet, many[0], truncated=True)]


async def test_truncated_response_is_retried_over_tcp_if_it_fits() -> None:
    async with asking(large) as ask:
        assert len(addresses(await ask(request(limit_bytes=4096)))) == 60
        cut = await ask(request(limit_bytes=512))
        assert cut is not None
        assert (len(cut.rr), cut.header.tc) == (1, 1)
        assert len(addresses(await ask(request(tcp=True)))) == 60
        assert ask.upstreams[ONE].queries[-1] == ("example.com.", True)


async def test_error_response_is_returned_if_no_server_succeeds() -> None:
    async with asking(failing, silent) as ask:
        answer = await ask(request())
        assert answer is not None
        assert answer.header.rcode == dnslib.RCODE.SERVFAIL


async def test_query_times_out_at_the_total_deadline() -> None:
    async with asking(silent, silent, timeouts=Waits(silence_s=DEADLINE_S, total_s=0.1)) as ask:
        assert await ask(request()) is None


async def test_query_fails_at_once_without_servers_or_capacity() -> None:
    async with asking(silent, most=2) as ask:
        assert await ask(request(), ()) is None
        waiting = [asyncio.ensure_future(ask(request())) for _ in range(2)]
        await asyncio.sleep(0)
        asked = len(ask.upstreams[ONE].queries)
        assert await ask(request()) is None
        assert len(ask.upstreams[ONE].queries) == asked
        assert await asyncio.gather(*waiting) == [None, None]
        ask.upstreams[ONE].script = good
        assert addresses(await ask(request())) == ["192.0.2.1"]


async def test_query_fails_if_the_namespace_is_gone() -> None:
    async with asking(good) as ask:
        got: asyncio.Future[bytes | None] = asyncio.get_running_loop().create_future()

        def gone(_make: object) -> object:
            raise SwarmError(Code.NOT_FOUND, "no network namespace is pinned there")

        upstream = Upstream((ONE,), gone, "t1")  # type: ignore[arg-type]  # it opens nothing
        ask.forwarder.forward(request(), upstream, got.set_result)
        assert await got is None


def test_server_order_is_kept_until_one_times_out() -> None:
    order = UpstreamServerSelector()
    assert order.order("abc", 0.0) == ["a", "b", "c"]
    order.record_timeout("a", 0.0, asked_s=0.0)
    assert order.order("abc", 1.0) == ["b", "c", "a"]
    assert order.order("abc", DEMOTION_S) == ["a", "b", "c"]
    order.record_timeout("b", 0.0, asked_s=0.0)
    order.record_response("b", 0.0)
    assert order.order("abc", 1.0) == ["a", "b", "c"]


def test_server_that_answers_other_queries_is_not_demoted() -> None:
    order = UpstreamServerSelector()
    order.record_response("a", 1.0)
    order.record_timeout("a", 1.5, asked_s=0.0)
    assert order.order("ab", 1.5) == ["a", "b"]
    order.record_timeout("a", 3.5, asked_s=2.0)
    assert order.order("ab", 3.5) == ["b", "a"]


def test_error_response_without_a_question_is_a_failure() -> None:
    asked = request()
    bare = asked.packet[:2] + wire.encode_header(0, wire.RCode.FORMERR, 0, 0, 0, questions=0)
    assert classify_response(bare, asked.packet, asked.query) is UpstreamResponseKind.FAILURE
    claiming = asked.packet[:2] + wire.encode_header(0, wire.RCode.NOERROR, 0, 0, 0, questions=0)
    assert classify_response(claiming, asked.packet, asked.query) is UpstreamResponseKind.FOREIGN
    mixed_case = dnslib.DNSRecord.parse(asked.packet)
    mixed_case.questions[0].qname = "eXample.COM"
    assert (
        classify_response(reply(bytes(mixed_case.pack()), "192.0.2.1"), asked.packet, asked.query)
        is UpstreamResponseKind.GOOD
    )
