"""The passes and checks of a move, with real rsync between two nodes' servicers. No container is needed."""

from __future__ import annotations

import asyncio
import mmap
import os
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager, suppress
from pathlib import Path
from typing import Any, NoReturn

import grpc.aio
import pytest

from swarmpy.api.v1 import transfers_pb2 as pb
from swarmpy.api.v1 import transfers_pb2_grpc
from swarmpy.api.v1.transfers_pb2_grpc import VolumeDataStub
from swarmpy.client.rsync_pass import RsyncPass
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.volumes.transfers.sources import MoveSource
from swarmpy.model.storage.copy_check import CopyCheck
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.rpc.server import AuthAndErrorInterceptor, serving
from swarmpy.rpc.status import to_error
from swarmpy.util.clock import SystemClock
from swarmpy.worker.volume.peers import SenderDialer
from swarmpy.worker.volume.programs import RsyncReceiver, rsync_version
from swarmpy.worker.volume.transfer_servicer import VolumeDataServicer
from tests.support.raft_cluster import CertificateIssuer
from tests.support.volume_node import VolumeNode
from tests.support.volume_peers import serve_volume_peer

pytestmark = [pytest.mark.e2e, pytest.mark.needs("root", "rsync")]  # the sender uses chroot

TRANSFER = VolumeTransfer(id="t1", volumes=("db",), node_id="new", old_node_name="old")
ODD_NAME = "#a b\n\\#012 *é"
TICK_S = 0.02
"""Longer than a tick of the clock that file times come from."""
both_paths = pytest.mark.parametrize("move", ["direct", "relayed"], indirect=True)


class NoMarginClock(SystemClock):
    """A second ahead, so that a checkpoint excludes the files that a test has only just written."""

    def now(self) -> float:
        return time.time() + 1


class StubCall:
    """An adapter that gives a call of the generated gRPC stub the `RawCall` interface."""

    def __init__(self, call: Any) -> None:
        self._call = call

    async def write(self, request: bytes | None) -> None:
        with suppress(grpc.RpcError, asyncio.InvalidStateError):  # the call ended; `read` reports why
            if request is None:
                await self._call.done_writing()
            else:
                await self._call.write(pb.RsyncMessage.FromString(request))

    async def read(self) -> bytes | None:
        try:
            response = await self._call.read()
        except grpc.RpcError as error:
            cause = to_error(error)
            if cause.code is Code.INTERNAL:  # the call ended during a write, so gRPC lost its real status
                cause = SwarmError(Code.UNAVAILABLE, "a node ended the copy: check its connection and its free space")
            raise cause from error
        return None if response is grpc.aio.EOF else bytes(response.SerializeToString())

    async def raise_when_lost(self) -> NoReturn:
        """Wait forever, since `read` reports every failure."""
        while True:
            await asyncio.Event().wait()


class Move:
    """The leader's calls to the two nodes. `fault` runs after each pass, and `checks` has the result of each check."""

    def __init__(self, old: VolumeNode, new: VolumeNode, sender: VolumeDataStub, receiver: VolumeDataStub) -> None:
        self._sender, self._receiver, self.new = sender, receiver, new
        old.volumes.ensure("db")
        self.source, self.staged = old.volumes.data_dir("db"), new.volumes.data_dir(TRANSFER.staging_name("db"))
        self.fault: Callable[[], object] = lambda: None
        self.checks: list[CopyCheck] = []
        self._passes = MoveSource(self, SystemClock())

    async def stage(self) -> None:
        await self._passes.stage(TRANSFER)

    async def finish(self) -> None:
        await self._passes.finish(TRANSFER)
        assert contents(self.staged) == contents(self.source)

    async def copy(self, transfer: VolumeTransfer, volume: str, since: float, *, is_final: bool) -> float:
        await asyncio.sleep(TICK_S)
        with self._open_pass() as rsync:
            checkpoint = await rsync.copy(transfer, volume, since, is_final=is_final)
        self.fault()
        return checkpoint

    async def check(self, transfer: VolumeTransfer, volume: str, since: float, *, is_final: bool) -> CopyCheck:
        await asyncio.sleep(TICK_S)
        with self._open_pass() as rsync:
            self.checks.append(await rsync.check(transfer, volume, since, is_final=is_final))
        return self.checks[-1]

    @contextmanager
    def _open_pass(self) -> Iterator[RsyncPass]:
        sending, receiving = self._sender.Send(), self._receiver.Receive()
        try:
            yield RsyncPass(StubCall(sending), StubCall(receiving))
        finally:
            sending.cancel()
            receiving.cancel()


def contents(directory: Path) -> dict[Path, bytes]:
    return {path.relative_to(directory): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def overwrite(path: Path, data: bytes) -> None:
    """Change a file, but neither its size nor its modification time."""
    before = path.stat()
    with path.open("r+b") as file:
        file.write(data)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


@asynccontextmanager
async def moving(root: Path, *, is_direct: bool = True) -> AsyncIterator[Move]:
    async def unused(*_: object) -> None:
        raise AssertionError("a pass pulls no image")

    nodes, clients = [VolumeNode(root / name, NoMarginClock()) for name in ("old", "new")], []
    issuer = CertificateIssuer(time.time())
    dialer = SenderDialer(lambda: issuer.identity("new") if is_direct else None)
    async with AsyncExitStack() as stack, serve_volume_peer(issuer.identity("old")) as peer:
        for node in nodes:
            servicer = VolumeDataServicer(node.transfers, unused, peer, dialer)
            server = grpc.aio.server(interceptors=(AuthAndErrorInterceptor(),))
            transfers_pb2_grpc.add_VolumeDataServicer_to_server(servicer, server)
            address = f"127.0.0.1:{server.add_insecure_port('127.0.0.1:0')}"
            await stack.enter_async_context(serving(server, 0))
            channel = await stack.enter_async_context(grpc.aio.insecure_channel(address))
            clients.append(VolumeDataStub(channel))
        yield Move(*nodes, *clients)


@pytest.fixture
async def move(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[Move]:
    async with moving(tmp_path, is_direct=getattr(request, "param", "direct") == "direct") as move:
        for name in ("rows", ODD_NAME):
            (move.source / name).write_bytes(b"A" * 8192)
        yield move


@both_paths
async def test_a_fault_in_a_live_pass_is_repaired_without_a_further_pass_after_the_stop(move: Move) -> None:
    move.fault = lambda: overwrite(move.staged / ODD_NAME, b"B")
    await move.stage()
    assert (move.checks[-1].mismatches, move.checks[-1].first_mismatch) == (1, ODD_NAME)
    move.fault, move.checks = lambda: None, []
    await move.finish()
    assert [check.mismatches for check in move.checks] == [0]


async def test_a_copy_that_is_damaged_after_its_check_is_repaired(move: Move) -> None:
    await move.stage()
    overwrite(move.staged / ODD_NAME, b"B")
    await move.finish()
    assert [check.mismatches for check in move.checks[-2:]] == [1, 0]


async def test_a_copy_that_keeps_differing_fails_with_the_name_of_the_file(move: Move) -> None:
    await move.stage()
    move.fault = lambda: overwrite(move.staged / "rows", b"B")
    with pytest.raises(SwarmError, match="the copy of volume db still differs in 'rows'"):
        await move.finish()
    assert (move.source / "rows").read_bytes() == b"A" * 8192


@both_paths
async def test_a_later_check_reads_only_the_files_that_have_changed_in_the_copy(move: Move) -> None:
    await move.stage()
    for name in ("rows", ODD_NAME):
        overwrite(move.source / name, b"B")
    (move.staged / "rows").touch()
    check = await move.check(TRANSFER, "db", move.checks[-1].checkpoint, is_final=False)
    assert (check.mismatches, check.first_mismatch) == (1, "rows")


async def test_a_removed_staging_volume_does_not_pass_its_check(move: Move) -> None:
    await move.stage()
    await move.new.catalog.remove(TRANSFER.staging_name("db"))
    with pytest.raises(SwarmError, match="has been removed"):
        await move.check(TRANSFER, "db", move.checks[-1].checkpoint, is_final=True)


@pytest.mark.parametrize("root", [None, "/dev/shm"], ids=["disk", "tmpfs"])
async def test_a_write_through_a_memory_map_is_copied(tmp_path: Path, root: str | None) -> None:
    with tempfile.TemporaryDirectory(dir=root or tmp_path) as directory:
        async with moving(Path(directory)) as move:
            (move.source / "rows").write_bytes(bytes(8192))
            with (move.source / "rows").open("r+b") as file, mmap.mmap(file.fileno(), 0) as pages:
                pages[0] = 1
                await move.stage()
                pages[0] = 2
            await move.finish()


async def test_directories_that_have_changed_places_are_copied(move: Move) -> None:
    for name in ("a", "b"):
        (path := move.source / name / "lib" / "version").parent.mkdir(parents=True)
        path.write_text(name)
        os.utime(path, (1, 1))
    await move.stage()
    for old, new in ("ac", "ba", "cb"):
        (move.source / old).rename(move.source / new)
    await move.finish()


async def test_hidden_changes_split_links_and_trailing_zeros_need_no_repair(move: Move) -> None:
    path = move.source / "rows"
    (move.source / "same").hardlink_to(path)
    await move.stage()
    overwrite(path, b"B")
    await move.finish()
    path.unlink()  # a write in place would change both names
    path.write_text("split")
    await move.finish()
    with (move.staged / "rows").open("rb") as opened:
        for data in (bytes(8192) + b"end", b"A" * 8192, b"A" * 4096 + bytes(4096)):
            path.write_bytes(data)
            await move.finish()
        is_same_file = os.fstat(opened.fileno()).st_nlink == 1
    assert is_same_file == RsyncReceiver(await rsync_version(), ()).can_write_in_place
    assert not any(check.mismatches for check in move.checks)


@both_paths
@pytest.mark.parametrize("is_final", [False, True])
async def test_a_file_that_shrinks_fails_only_the_final_pass_and_is_named(move: Move, is_final: bool) -> None:
    (path := move.source / "log").write_bytes(os.urandom(48 * 2**20))
    copying = asyncio.ensure_future(move.copy(TRANSFER, "db", 0.0, is_final=is_final))
    while not copying.done() and not list(move.staged.glob("*log*")):  # noqa: ASYNC110  # rsync sets no event
        await asyncio.sleep(0)  # this event loop also relays the data, so most of it is still to be read
    os.truncate(path, 0)
    if is_final:
        with pytest.raises(SwarmError, match=r'read errors mapping "/?log"'):
            await copying
    else:
        await copying
        await move.finish()


async def test_the_selinux_label_of_the_new_node_is_left_alone(move: Move) -> None:
    await move.stage()
    os.setxattr(move.source / "rows", "trusted.checksum", b"1")
    os.setxattr(move.staged, "security.selinux", label := b"system_u:object_r:var_lib_t:s0\0")
    await move.finish()
    assert os.getxattr(move.staged, "security.selinux") == label
    assert os.getxattr(move.staged / "rows", "trusted.checksum") == b"1"
