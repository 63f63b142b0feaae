"""Tests of a node's side of an upgrade, called by the real client over a UNIX socket."""

from __future__ import annotations

import asyncio
import errno
import hashlib
import io
import json
import os
import shutil
import tarfile
import tempfile
import threading
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace

import grpc.aio
import pytest

from swarmpy.api.v1 import upgrades_pb2 as pb
from swarmpy.api.v1 import upgrades_pb2_grpc
from swarmpy.client.call import Caller
from swarmpy.client.upgrades import NodeReleases
from swarmpy.daemon.client import socket_path
from swarmpy.daemon.installation import WATCHDOG_MODULE, Installation
from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.upgrade import UpgradeArchive
from swarmpy.rpc.dial import SERVER, unix_channel
from swarmpy.rpc.server import AuthAndErrorInterceptor, serving
from swarmpy.worker.upgrade.servicer import NodeReleasesServicer
from tests.support.clock import FakeClock

DAEMON = b"#!/bin/sh\necho swarmpyd 0.5.0\n"
LARGE_BYTES = 32 * 1024 * 1024  # more than gRPC buffers
RUNNING = {"state": "running", "since": 0.0}


@dataclass
class Rig:
    directory: Path
    installation: Installation
    servicer: NodeReleasesServicer
    releases: NodeReleases
    refusal: SwarmError | None = None
    calls: list[str] = field(default_factory=list)
    switches: list[str] = field(default_factory=list)

    def authorize(self, method: str, _context: object) -> None:
        self.calls.append(method.rpartition("/")[2])
        if self.refusal:
            raise self.refusal

    async def supervise(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = json.loads(await reader.readline())
        if request["op"] == "switch":
            self.switches.append(request["release"])
        status = {"stopping": False, "release": self.installation.running, "has_service_manager": True}
        processes = {"worker": RUNNING, "dataplane": RUNNING}
        writer.write(json.dumps({"ok": True, **status, "processes": processes}).encode() + b"\n")
        writer.close()

    async def upload(self, data: bytes) -> UpgradeArchive:
        (path := self.directory / "sent").write_bytes(data)
        archive = UpgradeArchive("0.5.0", "x86_64", hashlib.sha256(data).hexdigest())
        await self.releases.upload(path, archive.sha256)
        return archive

    async def stage(self, data: bytes) -> str:
        archive = await self.upload(data)
        await self.releases.stage(archive)
        return archive.release

    async def switch(self, release: str, attempt: int = 1) -> bool:
        return await self.releases.switch(release, attempt, may_restart=True, may_confirm=True)


@pytest.fixture
async def rig() -> AsyncIterator[Rig]:
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        (directory / "run").mkdir()
        (directory / "releases/old").mkdir(parents=True)
        (directory / "current").symlink_to("releases/old")
        installation = Installation(name, "old")
        servicer = NodeReleasesServicer(directory, installation, FakeClock())
        async with unix_channel(directory / "node.sock") as channel:
            caller = Caller(lambda: asyncio.sleep(0))
            found = Rig(
                directory, installation, servicer, NodeReleases(upgrades_pb2_grpc.NodeReleasesStub(channel), caller)
            )
            server = grpc.aio.server(interceptors=(AuthAndErrorInterceptor(found.authorize),), options=SERVER)
            upgrades_pb2_grpc.add_NodeReleasesServicer_to_server(servicer, server)
            server.add_insecure_port(f"unix:{directory}/node.sock")
            supervisor = await asyncio.start_unix_server(found.supervise, socket_path(directory))
            dataplane = await asyncio.start_unix_server(lambda _, out: out.close(), directory / "run/dataplane.sock")
            async with supervisor, dataplane, serving(server, 0):
                yield found


def archive_of(*files: tuple[str, bytes]) -> bytes:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w:gz") as archive:
        for name, content in files:
            entry = tarfile.TarInfo(f"swarmpy/{name}")
            entry.size, entry.mode, entry.mtime = len(content), 0o755, 2**32  # tar warns about dates in the future
            archive.addfile(entry, io.BytesIO(content))
    return data.getvalue()


def fail_with_full_disk(*_args: object) -> None:
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


async def test_caller_without_permission_gets_the_reason_before_it_streams_anything(rig: Rig) -> None:
    rig.refusal = SwarmError(Code.PERMISSION_DENIED, "only admins may upgrade the cluster")
    with pytest.raises(SwarmError, match="only admins"):
        await rig.upload(bytes(LARGE_BYTES))
    assert "UploadArchive" not in rig.calls


async def test_full_disk_is_reported_before_anything_is_streamed(rig: Rig, monkeypatch) -> None:
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=LARGE_BYTES))
    with pytest.raises(SwarmError, match="has 32MiB free, and the upgrade needs 96MiB: free some space"):
        await rig.upload(bytes(LARGE_BYTES))
    assert "UploadArchive" not in rig.calls


async def test_upload_that_fails_midway_is_read_to_its_end_so_that_the_status_arrives(rig: Rig) -> None:
    async def stream() -> AsyncIterator[pb.UploadArchiveRequest]:
        yield pb.UploadArchiveRequest(sha256="a" * 64, size_bytes=3)
        for _ in range(3):
            yield pb.UploadArchiveRequest(chunk=b"12")

    requests = stream()
    with pytest.raises(SwarmError, match="does not match its SHA-256 digest"):
        await rig.servicer.UploadArchive(requests, None)
    assert await anext(requests, None) is None
    assert list((rig.directory / "upgrade").iterdir()) == []


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (archive_of(("bin", b""), ("bin/swarmpyd", DAEMON)), "unpacking the archive failed: .*Not a directory"),
        (b"not an archive", "unpacking the archive failed: .*not in gzip format"),
        (archive_of(("bin/swarmpyd", b"#!/bin/sh\necho Traceback >&2; echo no ssl >&2; exit 1")), "failed: no ssl$"),
        (archive_of(("bin/swarmpyd", b"#!/bin/sh\necho swarmpyd 0.6.0")), "printed 'swarmpyd 0.6.0'"),
    ],
    ids=["tar", "gzip", "self-test", "version"],
)
async def test_failure_to_stage_has_its_cause_and_leaves_no_release(rig: Rig, data: bytes, message: str) -> None:
    with pytest.raises(SwarmError, match=message):
        await rig.stage(data)
    assert [path.name for path in (rig.directory / "releases").iterdir()] == ["old"]


async def test_node_restarts_once_for_each_attempt(rig: Rig) -> None:
    release = await rig.stage(archive_of(("bin/swarmpyd", DAEMON)))
    assert not await rig.releases.switch(release, 1, may_restart=False, may_confirm=True)
    assert rig.switches == []
    assert not await rig.switch(release)
    with pytest.raises(SwarmError, match=f"the node rolled back from release {release} to old"):
        await rig.switch(release)
    assert not await rig.switch(release, attempt=2)
    assert rig.switches == [release] * 2


async def test_node_that_opts_out_stages_switches_and_removes_no_release(rig: Rig) -> None:
    release = await rig.stage(archive_of(("bin/swarmpyd", DAEMON)))
    (rig.directory / "node.toml").write_text("[upgrade]\nmanaged = false\n")
    _, skip_reason = await rig.releases.stage(await rig.upload(archive_of(("bin/swarmpyd", DAEMON + b"\n"))))
    assert "managed = false" in skip_reason
    with pytest.raises(SwarmError, match="managed = false"):
        await rig.switch(release)
    await rig.releases.prune()
    assert (rig.switches, {path.name for path in (rig.directory / "releases").iterdir()}) == ([], {"old", release})


@pytest.mark.parametrize(("module", "is_kept"), [("swarmpy.worker.taskhost", True), (WATCHDOG_MODULE, False)])
async def test_release_is_kept_while_a_process_needs_it(rig: Rig, module: str, is_kept: bool) -> None:
    release = rig.directory / "releases" / await rig.stage(archive_of(("bin/swarmpyd", DAEMON)))
    command, pipe = ("sh", "-c", "echo; read line", f"{release}/python/bin/python3", module), asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe)
    await process.stdout.readline()
    await rig.releases.prune()
    await process.communicate(b"\n")
    assert release.exists() is is_kept


async def test_disk_that_is_full_at_the_switch_fails_it_at_once(rig: Rig, monkeypatch) -> None:
    release = await rig.stage(archive_of(("bin/swarmpyd", DAEMON)))
    monkeypatch.setattr(os, "fsync", fail_with_full_disk)
    with pytest.raises(SwarmError, match="No space left on device") as raised:
        await rig.switch(release)
    assert (raised.value.code, rig.switches) == (Code.FAILED_PRECONDITION, [])


async def test_nothing_is_synced_on_the_event_loop(rig: Rig, monkeypatch) -> None:
    threads: list[threading.Thread] = []
    monkeypatch.setattr(os, "fsync", lambda _: threads.append(threading.current_thread()))
    release = await rig.stage(archive_of(("bin/swarmpyd", DAEMON)))
    assert not await rig.switch(release)
    rig.installation.begin_trial(release)
    rig.installation.running = release
    assert await rig.switch(release)
    assert threads
    assert threading.current_thread() not in threads


async def test_switch_is_ordered_even_if_the_leader_dies_while_the_attempt_is_recorded(rig: Rig, monkeypatch) -> None:
    release, loop = await rig.stage(archive_of(("bin/swarmpyd", DAEMON))), asyncio.get_running_loop()
    monkeypatch.setattr(os, "fsync", lambda _: loop.call_soon_threadsafe(lambda: call.cancelling() or call.cancel()))
    request = pb.SwitchReleaseRequest(release=release, attempt=1, may_restart=True)
    call = asyncio.create_task(rig.servicer.SwitchRelease(request, None))
    await asyncio.wait([call])
    assert rig.switches == [release]
