"""Tests of the netfilter socket against a scripted kernel."""

from __future__ import annotations

import errno
import socket
import struct
import threading
from collections.abc import Callable, Iterator

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.machine.netfilter.attributes import (
    NLM_F_ACK_TLVS,
    NLM_F_CAPPED,
    NLM_F_DUMP,
    NLM_F_DUMP_INTERRUPTED,
    NLMSG_DONE,
    NLMSG_ERROR,
    NetlinkHeader,
    message,
    messages,
    text,
)
from swarmpy.worker.machine.netfilter.batch import NftBatch
from swarmpy.worker.machine.netfilter.sock import NetfilterSocket

Answer = Callable[[list[NetlinkHeader]], list[bytes]]


class Kernel:
    """Answers each datagram with datagrams; the last of `answers` is used again."""

    def __init__(self) -> None:
        ours, self._theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        ours.settimeout(5)
        self.sock = NetfilterSocket(ours)
        self.answers: list[Answer] = []
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def _serve(self) -> None:
        with self._theirs:
            while data := self._theirs.recv(1 << 20):
                answer = self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]
                for datagram in answer([header for header, _ in messages(data)]):
                    self._theirs.send(datagram)

    def close(self) -> None:
        self.sock.close()
        self._thread.join()


@pytest.fixture
def kernel() -> Iterator[Kernel]:
    made = Kernel()
    yield made
    made.close()


def said(header: NetlinkHeader, number: int, why: str = "") -> bytes:
    """Return what the kernel says of a request."""
    body = struct.pack("=i", -number) + bytes(16) + (text(1, why) if why else b"")
    flags = NLM_F_CAPPED | (NLM_F_ACK_TLVS if why else 0)
    return struct.pack("=IHHII", 16 + len(body), NLMSG_ERROR, flags, header.sequence, 0) + body


def done(header: NetlinkHeader, flags: int = 0) -> bytes:
    return struct.pack("=IHHIIi", 20, NLMSG_DONE, flags, header.sequence, 0, 0)


def row(header: NetlinkHeader, name: str, flags: int = 0) -> bytes:
    return message(NetlinkHeader(0xA00, flags, header.sequence), 2, text(1, name))


def two() -> NftBatch:
    batch = NftBatch()
    batch.add_table("one")
    batch.add_table("two")
    return batch


def test_commit_returns_when_the_last_request_is_acknowledged(kernel: Kernel) -> None:
    kernel.answers = [lambda sent: [said(sent[2], 0)]]
    for _ in range(2):
        kernel.sock.commit(two())


def test_nothing_is_sent_for_an_empty_batch(kernel: Kernel) -> None:
    received = []

    def record(sent: list[NetlinkHeader]) -> list[bytes]:
        received.append(sent)
        return []

    kernel.answers = [record]
    kernel.sock.commit(NftBatch())
    kernel.close()  # waits until the kernel has read everything
    assert received == []


def test_first_error_is_raised_with_the_kernel_message(kernel: Kernel) -> None:
    kernel.answers = [lambda sent: [said(sent[1], errno.EEXIST, "it is there"), said(sent[2], errno.EBUSY)]]
    with pytest.raises(SwarmError, match=r"^cannot add table one: File exists, it is there$") as refused:
        kernel.sock.commit(two())
    assert refused.value.code == Code.ALREADY_EXISTS


def test_error_for_the_whole_batch_is_raised(kernel: Kernel) -> None:
    kernel.answers = [lambda sent: [said(sent[0], errno.EPERM)]]
    with pytest.raises(SwarmError, match="Operation not permitted; it needs root or CAP_NET_ADMIN") as refused:
        kernel.sock.commit(two())
    assert refused.value.code == Code.PERMISSION_DENIED


def test_responses_to_earlier_calls_are_ignored(kernel: Kernel) -> None:
    kernel.answers = [
        lambda sent: [said(sent[0], errno.ENOMEM), said(sent[2], 0)],
        lambda sent: [said(sent[2], 0)],
    ]
    with pytest.raises(SwarmError) as refused:
        kernel.sock.commit(two())
    assert refused.value.code == Code.RESOURCE_EXHAUSTED
    kernel.sock.commit(two())


def test_multipart_dump_is_collected(kernel: Kernel) -> None:
    kernel.answers = [lambda sent: [row(sent[0], "a") + row(sent[0], "b"), row(sent[0], "c") + done(sent[0])]]
    assert kernel.sock.request(0xA01, 2, b"", "list", flags=NLM_F_DUMP) == [text(1, name) for name in "abc"]


def test_interrupted_dump_is_retried(kernel: Kernel) -> None:
    changed: Answer = lambda sent: [row(sent[0], "old", NLM_F_DUMP_INTERRUPTED) + done(sent[0])]  # noqa: E731 - one of a kind
    kernel.answers = [changed, changed, lambda sent: [row(sent[0], "new") + done(sent[0])]]
    assert kernel.sock.request(0xA01, 2, b"", "list", flags=NLM_F_DUMP) == [text(1, "new")]
    kernel.answers = [changed]
    with pytest.raises(SwarmError, match="cannot list: the kernel's data kept changing while being read") as refused:
        kernel.sock.request(0xA01, 2, b"", "list", flags=NLM_F_DUMP)
    assert refused.value.retryable


def test_rejected_request_raises_an_error(kernel: Kernel) -> None:
    kernel.answers = [lambda sent: [said(sent[0], errno.ENOENT)]]
    with pytest.raises(SwarmError, match="cannot forget it: No such file or directory") as refused:
        kernel.sock.request(0x102, 2, b"", "forget it")
    assert refused.value.code == Code.NOT_FOUND


def test_missing_nftables_feature_is_reported(kernel: Kernel) -> None:
    kernel.answers = [lambda sent: [said(sent[1], errno.EOPNOTSUPP), said(sent[2], 0)]]
    with pytest.raises(SwarmError, match="this kernel lacks a part of nf_tables") as refused:
        kernel.sock.commit(two())
    assert refused.value.code == Code.NOT_SUPPORTED


def test_request_times_out_without_a_response() -> None:
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with theirs, NetfilterSocket(ours) as sock:
        ours.settimeout(0.001)
        with pytest.raises(SwarmError, match="did not respond") as refused:
            sock.commit(two())
    assert refused.value.code == Code.DEADLINE_EXCEEDED


def test_socket_can_be_closed() -> None:
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    theirs.close()
    with NetfilterSocket(ours) as sock, pytest.raises(SwarmError, match="cannot add table one: Broken pipe"):
        sock.commit(two())


def test_bulk_requests_are_batched_and_successes_are_counted(kernel: Kernel) -> None:
    kernel.answers = [
        lambda sent: [said(sent[1], errno.ENOENT), said(sent[2], 0)],
        lambda sent: [said(sent[0], errno.EPERM)],
    ]
    assert kernel.sock.request_many(0x102, 2, [b"", b"", b""], "forget them") == 2
    with pytest.raises(SwarmError, match="cannot forget them: Operation not permitted"):
        kernel.sock.request_many(0x102, 2, [b""], "forget them")
    assert kernel.sock.request_many(0x102, 2, [], "forget them") == 0
