"""The two ends of an rsync pass, with a stand-in for rsync that prints its arguments."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from swarmpy.api.v1 import transfers_pb2 as pb
from swarmpy.worker.volume.peers import SenderDialer, VolumePeerServicer
from swarmpy.worker.volume.transfer_servicer import VolumeDataServicer
from tests.support.volume_node import VolumeNode

BEGIN = pb.RsyncMessage(begin=pb.RsyncBegin(transfer_id="t1", name="db", purpose=pb.RSYNC_PURPOSE_COPY))
RSYNC = """#!/bin/sh
case "$1" in
--version) cat "$0.version" ;;
--server) echo "$@" | tee "$0.runs" ;;
*) echo "$@" | tee "$0.runs" >&4 ;;  # the receiver's stream
esac
"""


class Responses(list[pb.RsyncMessage]):
    """A gRPC context that collects what is written to it."""

    async def write(self, message: pb.RsyncMessage) -> None:
        self.append(message)


@pytest.fixture
def rsync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (program := tmp_path / "rsync").write_text(RSYNC)
    program.chmod(0o755)
    program.with_suffix(".version").write_text("rsync  version 3.2.7  protocol version 31")
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    return program


@pytest.fixture
def servicer(tmp_path: Path) -> VolumeDataServicer:
    async def pull_image(*_: object) -> None:
        raise AssertionError("a pass pulls no image")

    node = VolumeNode(tmp_path / "state")
    node.volumes.ensure("db")
    return VolumeDataServicer(node.transfers, pull_image, VolumePeerServicer(lambda: None), SenderDialer(lambda: None))


async def stream(*messages: pb.RsyncMessage) -> AsyncIterator[pb.RsyncMessage]:
    for message in messages:
        yield message


async def receive(servicer: VolumeDataServicer, begin: pb.RsyncMessage = BEGIN, **header: object) -> Responses:
    responses = Responses()
    await servicer.Receive(stream(begin, pb.RsyncMessage(header=header), pb.RsyncMessage(data=b"")), responses)
    return responses


@pytest.mark.parametrize(
    ("banner", "in_place"),
    [
        ("rsync  version 3.1.3  protocol version 31", False),
        ("rsync  version 3.2.7  protocol version 32", False),
        ("rsync  version v3.2.7-12-gabcdef  protocol version 31", False),
        ("rsync  version 3.3.0pre1  protocol version 31", False),
        ("openrsync: protocol version 29\nrsync version 2.6.9 compatible", False),
        ("", False),
        ("rsync  version 3.3.0  protocol version 31", True),
        ("rsync  version 3.10.1  protocol version 33", True),
    ],
)
async def test_only_an_rsync_that_clears_trailing_zeros_writes_in_place(
    servicer: VolumeDataServicer, rsync: Path, banner: str, in_place: bool
) -> None:
    rsync.with_suffix(".version").write_text(banner)
    await receive(servicer)
    options = rsync.with_suffix(".runs").read_text().split()
    assert ("--sparse" in options, "--inplace" in options) == (True, in_place)


@pytest.mark.parametrize(("data", "size_bytes"), [(b"", 0), (b"x", 1), (b"", 2**20), (b"x", 2**20), (b"x", 2**32)])
async def test_zeros_become_holes_only_if_the_volume_has_a_sparse_file(
    servicer: VolumeDataServicer, rsync: Path, tmp_path: Path, data: bytes, size_bytes: int
) -> None:
    (path := tmp_path / "state/volumes/db/_data/file").write_bytes(data)
    path.with_name("zeros").write_bytes(b"x" + bytes(100))
    os.truncate(path, size_bytes)
    sent = Responses()
    await servicer.Send(stream(BEGIN, *await receive(servicer)), sent)
    await receive(servicer, has_no_holes=sent[0].header.has_no_holes)
    assert ("--no-sparse" in rsync.with_suffix(".runs").read_text()) == (size_bytes == len(data))


async def test_sender_accepts_the_responses_of_a_receiver(servicer: VolumeDataServicer, rsync: Path) -> None:
    sent, responses = Responses(), await receive(servicer)
    await servicer.Send(stream(BEGIN, *responses), sent)
    assert b"--daemon" in b"".join(message.data for message in sent)


@pytest.mark.parametrize(("sender", "is_passed"), [((), False), ((3, 1, 3), False), ((3, 2, 3), True)])
async def test_only_a_sender_that_knows_the_option_is_asked_for_its_errors(
    servicer: VolumeDataServicer, rsync: Path, sender: tuple[int, ...], is_passed: bool
) -> None:
    await receive(servicer, rsync_version=sender)
    assert ("--stderr=client" in rsync.with_suffix(".runs").read_text()) == is_passed


@pytest.mark.parametrize(("lists_all_changes", "scope"), [(True, "--files-from"), (False, "--recursive")])
async def test_the_final_check_reads_all_files_unless_the_sender_knows_its_changes(
    servicer: VolumeDataServicer, rsync: Path, lists_all_changes: bool, scope: str
) -> None:
    await receive(servicer)
    check = pb.RsyncBegin(transfer_id="t1", name="db", purpose=pb.RSYNC_PURPOSE_CHECK, checked_since=1, is_final=True)
    await receive(servicer, pb.RsyncMessage(begin=check), lists_all_changes=lists_all_changes)
    assert scope in rsync.with_suffix(".runs").read_text()
