"""Construction and caching of DNS responses. Sans-IO.

Each `Responder` serves one transport and one kind of client (such as local or remote), so neither is part of the cache
key. The hot path is a single lookup of the packet, which yields the whole response except for the ID.

The key is the lower-cased packet. A packet is cached only if it has no letter bytes outside the query name
(`_is_cacheable`), so packets with the same key differ only in the case of that name.
"""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

from swarmpy.worker.dataplane.dns import wire
from swarmpy.worker.dataplane.dns.view import DnsMissReason, DnsView
from swarmpy.worker.dataplane.dns.wire import QType, Query, RCode, RejectedQuery
from swarmpy.worker.dataplane.dns.zone import APEX, ResolvedName

MAX_UDP_BYTES: Final = wire.EDNS_PAYLOAD_BYTES
MAX_TCP_BYTES: Final = 65535
_MAX_PRECOMPUTED_BYTES: Final = 64 * 1024  # larger responses are assembled per query
_RECORD_OVERHEAD_BYTES: Final = 41  # memory overhead of a bytes object in a list
_ZONE: Final = (APEX.encode(),)
_CACHED_TYPES: Final = frozenset((QType.A, QType.AAAA, QType.SRV))
_LETTERS: Final = frozenset(b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ")
_SOA_NEGATIVE: Final = wire.soa_record(_ZONE, wire.NEGATIVE_TTL_S)
_SOA_ROOT: Final = wire.soa_record((), wire.NEGATIVE_TTL_S)  # for names outside our zone

_OVERHEAD_BYTES: Final = 600  # per-entry object overhead, measured on CPython 3.11


class ResponseBody(NamedTuple):
    """A response without its ID and question: the other ten header bytes, and everything after the question."""

    head: bytes
    tail: bytes


class CacheEntry(NamedTuple):
    """A cached response.

    Attributes:
        turns: endlessly yields the response with its records rotated one step further each time. The response lacks
            the ID, and its question is in lower case.
        end: the offset after the question.
        uses: a mutable hit counter (a one-element list).
    """

    turns: Iterator[bytes]
    end: int
    uses: list[int]


class ResponseCache:
    """A size-limited FIFO cache of responses. Each entry is tagged with the service names (tokens) it depends on.

    `hits` is public so that the hot path can read it directly. Only this class modifies it.
    """

    def __init__(self, *, max_bytes: int) -> None:
        self.hits: dict[bytes, CacheEntry] = {}
        self._max_bytes = max_bytes
        self._bytes = 0
        self._metadata: dict[bytes, tuple[int, tuple[str, ...]]] = {}
        self._keys: dict[str, set[bytes]] = {}

    def put(self, key: bytes, hit: CacheEntry, *, size_bytes: int, tokens: tuple[str, ...]) -> None:
        """Cache a DNS response until it is evicted for space, or one of the service names in
        `tokens` is invalidated.
        """
        self._remove(key)
        size_bytes += _OVERHEAD_BYTES + 2 * len(key)
        self.hits[key] = hit
        self._metadata[key] = (size_bytes, tokens)
        self._bytes += size_bytes
        for token in tokens:
            self._keys.setdefault(token, set()).add(key)
        self._evict()

    def set_limit(self, max_bytes: int) -> None:
        """Set the size limit of the cache, in bytes."""
        self._max_bytes = max_bytes
        self._evict()

    def _evict(self) -> None:
        while self._bytes > self._max_bytes:
            self._remove(next(iter(self._metadata)))

    def drop(self, tokens: Iterable[str]) -> None:
        """Evict every cached DNS response that depends on one of the service names in `tokens`."""
        for token in tokens:
            for key in tuple(self._keys.get(token, ())):
                self._remove(key)

    def clear(self) -> None:
        for index in (self.hits, self._metadata, self._keys):
            index.clear()
        self._bytes = 0

    def _remove(self, key: bytes) -> None:
        if self.hits.pop(key, None) is None:
            return
        size_bytes, tokens = self._metadata.pop(key)
        self._bytes -= size_bytes
        for token in tokens:
            keys = self._keys[token]
            keys.discard(key)
            if not keys:
                del self._keys[token]


class Responder:
    """Answers DNS query packets from one `DnsView`.

    Args:
        max_bytes: the transport's maximum response size; for UDP, the cap on the EDNS payload size.
        cache_bytes: size limit of the response cache.
        recursive: whether to set the RA (recursion available) flag.
        on_unopened: called to open the ports of a service's VIP. The query must be answered once they are open.
    """

    def __init__(
        self,
        view: DnsView,
        *,
        max_bytes: int,
        cache_bytes: int,
        recursive: bool = False,
        on_unopened: Callable[[str], None] | None = None,
    ) -> None:
        self._view = view
        self._on_unopened = on_unopened
        self._max_bytes = max_bytes
        self._own_flags = wire.RA if recursive else 0
        self._cache = ResponseCache(max_bytes=cache_bytes)
        self._hits = self._cache.hits
        self._hit_counts = {"noerror": [0], "nodata": [0]}
        self._results: Counter[str] = Counter()

    def reply(self, packet: bytes) -> bytes | Query | None:
        """Return the response to an arbitrary packet, or None if it must be dropped.

        Return the parsed `Query` instead if it must be forwarded upstream or answered later.
        """
        hit = self._hits.get(packet[2:])
        if hit is None:
            return self._reply_case_insensitive(packet)
        rotations, _, uses = hit
        uses[0] += 1
        return packet[:2] + next(rotations)

    def drop(self, tokens: Iterable[str]) -> None:
        """Evict the cached responses that depend on these service names."""
        self._cache.drop(tokens)

    def clear(self) -> None:
        """Clear the response cache."""
        self._cache.clear()

    def counters(self) -> Counter[str]:
        """Return query counts by result, plus the number of cache hits."""
        counts = self._results.copy()
        for result, uses in self._hit_counts.items():
            counts[result] += uses[0]
            counts["cache_hits"] += uses[0]
        return counts

    def limit_cache(self, max_bytes: int) -> None:
        """Set the size limit of the response cache, in bytes."""
        self._cache.set_limit(max_bytes)

    def refuse(self, packet: bytes, query: Query, rcode: RCode) -> bytes:
        """Return an error response with `rcode` and no answer records."""
        self._results[rcode.name.lower()] += 1
        head, tail = self._encode_empty(query, rcode, b"")
        return packet[:2] + head + packet[wire.HEADER_BYTES : query.end] + tail

    def count(self, result: str) -> None:
        """Count the result of a query that was handled outside this class, such as a forwarded one."""
        self._results[result] += 1

    def _reply_case_insensitive(self, packet: bytes) -> bytes | Query | None:
        """Handle a miss of the exact-match lookup: retry in lower case, then build a new response."""
        hit = self._hits.get(packet[2:].lower())
        if hit is None:
            return self._on_cache_miss(packet)
        hit.uses[0] += 1
        return _restore_question(packet, hit.end, next(hit.turns))

    def _on_cache_miss(self, packet: bytes) -> bytes | Query | None:
        query = wire.parse(packet)
        if query is None:
            self._results["dropped"] += 1
            return None
        if isinstance(query, RejectedQuery):
            self._results[query.rcode.name.lower()] += 1
            flags = int.from_bytes(packet[2:4], "big") & ~wire.RA
            return packet[:2] + wire.encode_header(flags, query.rcode, 0, 0, 0, questions=0)
        rcode = _unsupported_rcode(query)
        if rcode is not None:
            return self.refuse(packet, query, rcode)
        name = self._view.find(tuple(label.decode("latin-1") for label in query.labels))
        if name is DnsMissReason.OUTSIDE:
            return query
        if isinstance(name, ResolvedName) and name.unopened and self._on_unopened is not None:
            self._on_unopened(name.unopened)
            return query
        if name is DnsMissReason.NOT_OURS:
            return self.refuse(packet, query, RCode.REFUSED)
        return _restore_question(packet, query.end, self._build_response(packet, query, name))

    def _build_response(self, packet: bytes, query: Query, name: ResolvedName | DnsMissReason) -> bytes:
        """Build and cache the response, without its ID and with the question in lower case."""
        name_end = query.end - 4
        question = packet[wire.HEADER_BYTES : name_end].lower() + packet[name_end : query.end]
        if isinstance(name, DnsMissReason):
            self._results["nxdomain"] += 1
            return question.join(self._encode_empty(query, RCode.NXDOMAIN, _soa(query)))
        answers, additionals = _records(name, query.qtype)
        result = "noerror" if answers else "nodata"
        rotations, size_bytes = self._build_rotations(query, question, answers, additionals)
        if name.tokens and query.qtype in _CACHED_TYPES and _is_cacheable(packet, query):
            hit = CacheEntry(rotations, query.end, self._hit_counts[result])
            self._cache.put(packet[2:].lower(), hit, size_bytes=size_bytes, tokens=name.tokens)
        self._results[result] += 1
        return next(rotations)

    def _build_rotations(
        self, query: Query, question: bytes, answers: list[bytes], additionals: list[bytes]
    ) -> tuple[Iterator[bytes], int]:
        """Return an endless iterator of responses, and the number of bytes that the iterator takes in the cache.

        Each response starts at the next record of `answers`, which gives round-robin DNS.
        """
        if not answers:
            response = question.join(self._encode_empty(query, RCode.NOERROR, _soa(query)))
            return itertools.repeat(response), len(response)
        records_bytes = sum(map(len, answers)) + sum(map(len, additionals))
        precomputed_bytes = min(records_bytes + query.end, self._max_response_bytes(query)) * len(answers)

        def rotated(first: int) -> bytes:
            return question.join(self._encode_rotated(query, answers, additionals, first))

        if precomputed_bytes <= _MAX_PRECOMPUTED_BYTES:
            return itertools.cycle([rotated(first) for first in range(len(answers))]), precomputed_bytes
        lazy = map(rotated, itertools.cycle(range(len(answers))))
        return lazy, records_bytes + _RECORD_OVERHEAD_BYTES * (len(answers) + len(additionals))

    def _max_response_bytes(self, query: Query) -> int:
        """Return the maximum response size for this query, in bytes."""
        if self._max_bytes > MAX_UDP_BYTES:
            return self._max_bytes
        requested_bytes = query.edns.payload_bytes if query.edns else wire.PLAIN_PAYLOAD_BYTES
        return max(wire.PLAIN_PAYLOAD_BYTES, min(requested_bytes, self._max_bytes))

    def _encode_rotated(self, query: Query, answers: list[bytes], additionals: list[bytes], first: int) -> ResponseBody:
        """Encode the records, rotated to start at index `first`. If not all answers fit, truncate and set TC."""
        opt = wire.opt_record(query.edns, RCode.NOERROR) if query.edns else b""
        remaining_bytes = self._max_response_bytes(query) - query.end - len(opt)
        included, remaining_bytes = _fit_records(answers[first:] + answers[:first], remaining_bytes)
        truncated = len(included) < len(answers)
        extras = [] if truncated else _fit_records(additionals[first:] + additionals[:first], remaining_bytes)[0]
        flags = self._flags(query) | (wire.TC if truncated else 0)
        head = wire.encode_header(flags, RCode.NOERROR, len(included), 0, len(extras) + bool(opt))
        return ResponseBody(head, b"".join((*included, *extras, opt)))

    def _encode_empty(self, query: Query, rcode: RCode, authority: bytes) -> ResponseBody:
        """Encode a response without answer records."""
        opt = wire.opt_record(query.edns, rcode) if query.edns else b""
        head = wire.encode_header(self._flags(query), rcode, 0, bool(authority), bool(opt))
        return ResponseBody(head, authority + opt)

    def _flags(self, query: Query) -> int:
        return query.flags & ~(wire.TC | wire.RA) | self._own_flags


def _restore_question(packet: bytes, end: int, response: bytes) -> bytes:
    """Return `response` with the ID and question copied from `packet`. `end` is the offset after the question."""
    return packet[:2] + response[: wire.HEADER_BYTES - 2] + packet[wire.HEADER_BYTES : end] + response[end - 2 :]


def _unsupported_rcode(query: Query) -> RCode | None:
    """Return the error code for a well-formed but unsupported query, or None if it is supported."""
    if query.edns and query.edns.version > 0:
        return RCode.BADVERS
    if query.qclass != wire.IN or query.qtype in (QType.AXFR, QType.IXFR):
        return RCode.REFUSED
    return None


def _soa(query: Query) -> bytes:
    return _SOA_NEGATIVE if query.labels[-1:] == _ZONE else _SOA_ROOT


def _records(name: ResolvedName, qtype: int) -> tuple[list[bytes], list[bytes]]:
    """Return the answer records and additional records for a name and query type."""
    if qtype == QType.ANY:
        return [wire.minimal_any_record()], []
    if qtype in (QType.A, QType.AAAA):
        v6 = qtype == QType.AAAA
        return [wire.address_record(wire.OWNER, a) for a in name.addresses if (":" in a) == v6], []
    if qtype == QType.SRV:
        ports = [(wire.encode_name((*map(_encode_label, p.target), *_ZONE)), p) for p in name.srv_targets()]
        found = dict.fromkeys((target, record.address) for target, record in ports)
        answers = [wire.srv_record(target, port.port) for target, port in ports]
        return answers, [wire.address_record(target, address) for target, address in found]
    if qtype == QType.PTR and name.pointer:
        return [wire.pointer_record(wire.encode_name(tuple(map(_encode_label, name.pointer))))], []
    if name.apex and qtype == QType.SOA:
        return [wire.soa_record(_ZONE, wire.TTL_S)], []
    if name.apex and qtype == QType.NS:
        return [wire.ns_record(_ZONE)], []
    return [], []


def _encode_label(text: str) -> bytes:
    return text.encode("ascii", "replace")


def _fit_records(records: list[bytes], remaining_bytes: int) -> tuple[list[bytes], int]:
    """Return the leading records that fit into `remaining_bytes` bytes, and the number of bytes left."""
    taken = []
    for record in records:
        if len(record) > remaining_bytes:
            break
        taken.append(record)
        remaining_bytes -= len(record)
    return taken, remaining_bytes


def _is_cacheable(packet: bytes, query: Query) -> bool:
    """Return whether the packet is likely to repeat and lower-casing it changes only the query name."""
    if query.edns and query.edns.options:
        return False  # EDNS cookies differ between queries
    return _LETTERS.isdisjoint(packet[2:12]) and _LETTERS.isdisjoint(packet[query.end - 4 :])
