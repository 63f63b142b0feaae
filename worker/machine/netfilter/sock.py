"""The netfilter netlink socket, which commits batches and runs queries."""

from __future__ import annotations

import errno
import os
import socket
import sys
from collections.abc import Sequence
from types import TracebackType
from typing import Final, Protocol, Self

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.machine.netfilter.attributes import (
    NLM_F_ACK,
    NLM_F_ACK_TLVS,
    NLM_F_CAPPED,
    NLM_F_DUMP,
    NLM_F_DUMP_INTERRUPTED,
    NLM_F_REQUEST,
    NLMSG_DONE,
    NLMSG_ERROR,
    NetlinkHeader,
    message,
    messages,
    parse,
    string,
)
from swarmpy.worker.machine.netfilter.batch import NftBatch
from swarmpy.worker.machine.transient_errors import retryable_for_errno

NETLINK_NETFILTER: Final = 12
SOL_NETLINK: Final = 270
NETLINK_CAP_ACK: Final = 10
NETLINK_EXT_ACK: Final = 11
SO_SNDBUFFORCE: Final = 32
SO_RCVBUFFORCE: Final = 33
BUFFER_BYTES: Final = 8 << 20
READ_BYTES: Final = 1 << 18
RESPONSE_TIMEOUT_S: Final = 10
MAX_DUMP_ATTEMPTS: Final = 20
MAX_BATCH_REQUESTS: Final = 1000
MAX_SEQUENCE: Final = 1 << 31
NLMSGERR_ATTR_MSG: Final = 1  # the acknowledgement attribute with the kernel's error message

_CODES: Final = {
    errno.EPERM: Code.PERMISSION_DENIED,
    errno.EACCES: Code.PERMISSION_DENIED,
    errno.ENOENT: Code.NOT_FOUND,
    errno.EEXIST: Code.ALREADY_EXISTS,
    errno.EBUSY: Code.FAILED_PRECONDITION,
    errno.ENOMEM: Code.RESOURCE_EXHAUSTED,
    errno.ENFILE: Code.RESOURCE_EXHAUSTED,
    errno.EMSGSIZE: Code.RESOURCE_EXHAUSTED,
    errno.ENOBUFS: Code.UNAVAILABLE,
    errno.EAGAIN: Code.UNAVAILABLE,
    errno.EINTR: Code.UNAVAILABLE,
    errno.EOPNOTSUPP: Code.NOT_SUPPORTED,
    errno.EPROTONOSUPPORT: Code.NOT_SUPPORTED,
}


class Netfilter(Protocol):
    """A connection to netfilter in one network namespace."""

    def commit(self, batch: NftBatch) -> None:
        """Apply a batch atomically. An empty batch does nothing.

        Raises:
            SwarmError: the kernel rejected it and nothing changed. The message names the first failed request.
        """

    def request(self, kind: int, family: int, payload: bytes, what: str, *, flags: int = 0) -> list[bytes]:
        """Send one request and return the attributes of each response. Pass `NLM_F_DUMP` in `flags` for a full listing.

        A dump that is interrupted by a concurrent change is retried.

        Raises:
            SwarmError: the kernel rejected the request, or UNAVAILABLE if the dump keeps being interrupted.
        """

    def request_many(self, kind: int, family: int, payloads: Sequence[bytes], what: str) -> int:
        """Send many requests of one kind, and return how many succeeded. Those that fail with ENOENT are skipped.

        Raises:
            SwarmError: the kernel rejected a request for another reason.
        """


def open_socket() -> socket.socket:
    """Open a netfilter socket in this thread's network namespace.

    Raises:
        SwarmError: NOT_SUPPORTED if the kernel has no netfilter; PERMISSION_DENIED without the required privileges.
    """
    try:
        sock = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, NETLINK_NETFILTER)
    except OSError as error:
        raise errno_to_error(error.errno or 0, "open a socket to netfilter") from error
    try:
        sock.setsockopt(socket.SOL_SOCKET, SO_SNDBUFFORCE, BUFFER_BYTES)
        sock.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)
        sock.setsockopt(SOL_NETLINK, NETLINK_CAP_ACK, 1)
        sock.setsockopt(SOL_NETLINK, NETLINK_EXT_ACK, 1)
        sock.bind((0, 0))
    except OSError as error:
        sock.close()
        raise errno_to_error(error.errno or 0, "set up a socket to netfilter") from error
    return sock


class NetfilterSocket:
    """A netfilter netlink socket. It stays bound to the network namespace in which it was opened.

    It is not thread-safe. Calls take microseconds to a few milliseconds, because the kernel processes a request before
    `send` returns.
    """

    def __init__(self, sock: socket.socket) -> None:
        """
        Args:
            sock: a socket from `open_socket`, possibly opened by an earlier process. This object takes ownership.
        """
        sock.settimeout(RESPONSE_TIMEOUT_S)
        self._sock = sock
        self._sequence = 0

    @classmethod
    def open(cls) -> Self:
        """Open a socket in this thread's network namespace. Raises the same errors as `open_socket`."""
        return cls(open_socket())

    def close(self) -> None:
        self._sock.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()

    def commit(self, batch: NftBatch) -> None:
        if not batch:
            return
        first = self._reserve_sequence(len(batch.requests) + 2)
        last = first + len(batch.requests)
        self._send(batch.encode(first), batch.requests[0].what)
        failures: dict[int, tuple[int, str]] = {}
        acknowledged = False
        while not acknowledged:
            for header, body in self._read(batch.requests[-1].what):
                if header.type == NLMSG_ERROR and first <= header.sequence <= last:
                    number, detail = parse_ack(header, body)
                    if number:
                        failures[header.sequence] = (number, detail)
                    # The batch's BATCH_BEGIN message gets a response only if the whole batch fails.
                    acknowledged = acknowledged or header.sequence in (first, last)
        if failures:
            sequence = min(failures)
            raise errno_to_error(
                failures[sequence][0], batch.requests[max(0, sequence - first - 1)].what, failures[sequence][1]
            )

    def request(self, kind: int, family: int, payload: bytes, what: str, *, flags: int = 0) -> list[bytes]:
        for _ in range(MAX_DUMP_ATTEMPTS):
            found = self._request_once(kind, family, payload, what, flags)
            if found is not None:
                return found
        raise SwarmError(
            Code.UNAVAILABLE, f"cannot {what}: the kernel's data kept changing while being read; try again later"
        )

    def _request_once(self, kind: int, family: int, payload: bytes, what: str, flags: int) -> list[bytes] | None:
        number = self._reserve_sequence(1)
        flags |= NLM_F_REQUEST | (0 if flags & NLM_F_DUMP else NLM_F_ACK)
        self._send(message(NetlinkHeader(kind, flags, number), family, payload), what)
        found: list[bytes] = []
        interrupted = False
        while True:
            for header, body in self._read(what):
                if header.sequence != number:
                    continue  # a late response to an earlier call
                interrupted = interrupted or bool(header.flags & NLM_F_DUMP_INTERRUPTED)
                if header.type in (NLMSG_ERROR, NLMSG_DONE):
                    error, detail = parse_ack(header, body)
                    if error == errno.EINTR or (interrupted and not error):
                        return None
                    if error:
                        raise errno_to_error(error, what, detail)
                    return found
                found.append(body[4:])

    def request_many(self, kind: int, family: int, payloads: Sequence[bytes], what: str) -> int:
        done = len(payloads)
        for start in range(0, len(payloads), MAX_BATCH_REQUESTS):
            part = payloads[start : start + MAX_BATCH_REQUESTS]
            first = self._reserve_sequence(len(part))
            last = first + len(part) - 1
            requests = (
                message(
                    NetlinkHeader(kind, NLM_F_REQUEST | (NLM_F_ACK if number == last else 0), number), family, payload
                )
                for number, payload in enumerate(part, first)
            )
            self._send(b"".join(requests), what)
            acknowledged = 0
            while acknowledged != last:
                for header, body in self._read(what):
                    if header.type != NLMSG_ERROR or not first <= header.sequence <= last:
                        continue
                    acknowledged = header.sequence
                    error, detail = parse_ack(header, body)
                    if error not in (0, errno.ENOENT):
                        raise errno_to_error(error, what, detail)
                    done -= error == errno.ENOENT
        return done

    def _reserve_sequence(self, count: int) -> int:
        """Reserve `count` consecutive sequence numbers and return the first."""
        if self._sequence > MAX_SEQUENCE:
            self._sequence = 0
        first = self._sequence + 1
        self._sequence += count
        return first

    def _send(self, data: bytes, what: str) -> None:
        try:
            self._sock.send(data)
        except OSError as error:
            raise errno_to_error(error.errno or 0, what) from error

    def _read(self, what: str) -> list[tuple[NetlinkHeader, bytes]]:
        try:
            data = self._sock.recv(READ_BYTES)
        except TimeoutError as error:
            raise SwarmError(
                Code.DEADLINE_EXCEEDED, f"cannot {what}: the kernel did not respond within {RESPONSE_TIMEOUT_S} s"
            ) from error
        except OSError as error:
            raise errno_to_error(error.errno or 0, what) from error
        return list(messages(data))


def parse_ack(header: NetlinkHeader, body: bytes) -> tuple[int, str]:
    """Return the errno (0 for success) and the kernel's error text from an acknowledgement or end-of-dump message."""
    number = -int.from_bytes(body[:4], sys.byteorder, signed=True) if len(body) >= 4 else 0
    if header.type != NLMSG_ERROR or not header.flags & NLM_F_ACK_TLVS:
        return number, ""
    # The errno is followed by the echoed request: only its header if capped, otherwise all of it.
    echoed = 16 if header.flags & NLM_F_CAPPED else int.from_bytes(body[4:8], sys.byteorder)
    return number, string(parse(body[4 + (echoed + 3 & ~3) :]).get(NLMSGERR_ATTR_MSG, b""))


def errno_to_error(number: int, what: str, detail: str = "") -> SwarmError:
    """Convert a request's errno (positive) to a `SwarmError`."""
    reason = os.strerror(number) + (f", {detail}" if detail else "")
    hint = "; it needs root or CAP_NET_ADMIN" if number in (errno.EPERM, errno.EACCES) else ""
    if number in (errno.EOPNOTSUPP, errno.EPROTONOSUPPORT):
        hint = "; this kernel lacks a part of nf_tables (NFT_NAT, NFT_MASQ, NFT_FIB_IPV4, NFT_NUMGEN or NFT_REJECT)"
    return SwarmError(
        _CODES.get(number, Code.INTERNAL), f"cannot {what}: {reason}{hint}", retryable=retryable_for_errno(number)
    )
