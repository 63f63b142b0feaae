from __future__ import annotations

from collections import Counter

import dnslib
import pytest

from swarmpy.model.networking.endpoints import EndpointsUpdate
from swarmpy.worker.dataplane.dns.responder import MAX_TCP_BYTES, MAX_UDP_BYTES, Responder
from swarmpy.worker.dataplane.dns.view import HostDnsView
from swarmpy.worker.dataplane.dns.zone import Zone
from swarmpy.worker.dataplane.endpoints import EndpointTable
from tests.support.dataplane import service, task


def responder(tasks: int, *, cache_bytes: int = 1 << 20, max_bytes: int = MAX_UDP_BYTES) -> Responder:
    """Return a responder to a service "web" of so many tasks, each on a node of its own."""
    table = EndpointTable()
    zone = Zone(table, server_address="127.0.0.2")
    change = table.apply(
        EndpointsUpdate(
            revision=1,
            services=(service("web"),),
            backends=tuple(
                task(f"t{n}", "web", (80, n), slot=n, address=f"10.0.{n >> 8}.{n & 255}") for n in range(1, tasks + 1)
            ),
        )
    )
    assert change is not None
    zone.apply(change)
    return Responder(HostDnsView(zone, local=True), max_bytes=max_bytes, cache_bytes=cache_bytes)


def query(name: str, qtype: int = 1, *, edns: int = 0) -> bytes:
    record = dnslib.DNSRecord(dnslib.DNSHeader(id=7, rd=0), q=dnslib.DNSQuestion(name, qtype))
    if edns:
        record.add_ar(dnslib.EDNS0(udp_len=edns))
    return bytes(record.pack())


def ask(answering: Responder, packet: bytes) -> dnslib.DNSRecord:
    return dnslib.DNSRecord.parse(answering.reply(packet))


@pytest.mark.slow
def test_round_robin_puts_each_task_first_equally_often() -> None:
    for tasks in (1, 2, 7, 40, 100):  # of the last, no answer has room for all
        answering = responder(tasks)
        packet = query("tasks.web.swarm", edns=1232)
        first = Counter(str(ask(answering, packet).rr[0].rdata) for _ in range(3 * tasks))
        assert len(first) == tasks
        assert set(first.values()) == {3}


def test_oversized_udp_response_is_truncated_between_records() -> None:
    packet = query("tasks.web.swarm", edns=1232)
    answer = responder(300).reply(packet)
    assert answer is not None
    assert 1232 - 16 < len(answer) <= 1232
    parsed = dnslib.DNSRecord.parse(answer)
    assert parsed.header.tc == 1
    assert len(parsed.rr) > 70
    whole = ask(responder(300, max_bytes=MAX_TCP_BYTES), packet)
    assert whole.header.tc == 0
    assert len(whole.rr) == 300


def test_thousand_tasks_fit_in_a_tcp_response() -> None:
    answer = ask(responder(1000, max_bytes=MAX_TCP_BYTES), query("web.swarm", dnslib.QTYPE.SRV))
    assert len(answer.rr) == 1000
    assert {rr.rdata.port for rr in answer.rr} == set(range(1, 1001))


def test_response_preserves_the_case_of_the_question() -> None:
    """Resolvers draw the case of each letter, and take no answer that has another one."""
    answering = responder(2)
    asked = ("tasks.web.swarm", "TaSkS.wEb.SwArM", "tasks.web.swarm", "TASKS.web.swarm")
    answers = [ask(answering, query(name)) for name in asked]
    assert [str(answer.q.qname) for answer in answers] == [f"{name}." for name in asked]
    assert [str(answer.rr[0].rdata) for answer in answers] == ["10.0.0.1", "10.0.0.2"] * 2
    assert answering.counters()["noerror"] == len(asked)


def test_query_types_are_not_case_folded_in_the_cache() -> None:
    # 0x61 is a letter: lower-casing the packet of type 0x41 (HTTPS) makes it that of type 0x61.
    answering = responder(1)
    for qtype in (0x61, 0x41, 0x61, 0x41):
        answer = ask(answering, query("web.swarm", qtype))
        assert answer.q.qtype == qtype
    # So are payload sizes: 0x0261 bytes are more than 0x0241.
    answering = responder(60)
    for payload_bytes in (0x0261, 0x0241, 0x0261):
        answer_bytes = answering.reply(query("tasks.web.swarm", edns=payload_bytes))
        assert answer_bytes is not None
        assert payload_bytes - 16 < len(answer_bytes) <= payload_bytes


def test_cache_hits_are_counted_by_result() -> None:
    answering = responder(2)
    for _ in range(3):
        answering.reply(query("web.swarm"))
        answering.reply(query("web.swarm", dnslib.QTYPE.AAAA))
        answering.reply(query("none.swarm"))
    answering.reply(b"\x00\x01\x80\x00")
    assert answering.counters() == {"noerror": 3, "nodata": 3, "nxdomain": 3, "dropped": 1, "cache_hits": 4}


def test_cache_is_bounded_and_evicts_the_oldest() -> None:
    answering = responder(200, cache_bytes=20_000)
    for turn in range(2):
        for slot in range(1, 201):
            assert str(ask(answering, query(f"{slot}.web.swarm")).rr[0].rdata) == f"10.0.0.{slot}"
        assert answering.counters()["cache_hits"] == 0, f"turn {turn}: all fit, so nothing was bounded"
    answering.reply(query("200.web.swarm"))
    assert answering.counters()["cache_hits"] == 1


def test_query_with_a_cookie_is_not_cached() -> None:
    answering = responder(1)
    record = dnslib.DNSRecord(dnslib.DNSHeader(id=7), q=dnslib.DNSQuestion("web.swarm"))
    record.add_ar(dnslib.EDNS0(udp_len=1232, opts=[dnslib.EDNSOption(10, b"\x01" * 8)]))
    for _ in range(2):
        assert len(ask(answering, bytes(record.pack())).rr) == 1
    assert answering.counters()["cache_hits"] == 0
