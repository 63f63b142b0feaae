"""A node's part in volume transfers, on real directories: the swap, its guards, export and import."""

from __future__ import annotations

import asyncio
import errno
import io
import os
import tarfile
from pathlib import Path

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.storage.volume_transfer import replaced_name, staging_name
from swarmpy.worker.containerd.task_list import SHIM_TIMEOUT_S
from swarmpy.worker.volume import directory_lock
from swarmpy.worker.volume.directory_lock import exclusive_directory
from tests.support.clock import FakeClock, settle
from tests.support.volume_node import VolumeNode

ID = "t1"
STAGED, REPLACED = staging_name("db", ID), replaced_name("db", ID)


@pytest.fixture
def node(tmp_path: Path) -> VolumeNode:
    node = VolumeNode(tmp_path / "state")
    node.volumes.ensure("db", labels={STACK_LABEL: "shop"})
    (node.volumes.data_dir("db") / "rows").write_text("old")
    return node


async def stage(node: VolumeNode, name: str = "db", labels=None) -> None:
    async with node.transfers.open_staging(ID, name, labels or {}):
        (node.volumes.data_dir(staging_name(name, ID)) / "rows").write_text("new")


def rows(node: VolumeNode) -> dict[str, str]:
    return {one.name: (node.volumes.data_dir(one.name) / "rows").read_text() for one in node.volumes.list()}


def archive(*entries: tuple[str, str]) -> bytes:
    """Return a tar archive of files; a content that starts with `->` makes a symbolic link."""
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        for name, content in entries:
            info = tarfile.TarInfo(name)
            info.uid, info.gid = os.getuid(), os.getgid()
            if content.startswith("->"):
                info.type, info.linkname, content = tarfile.SYMTYPE, content[2:], ""
            info.size = len(content)
            tar.addfile(info, io.BytesIO(content.encode()))
    return out.getvalue()


async def chunks(data: bytes):
    for start in range(0, len(data), 700):
        yield data[start : start + 700]


async def test_a_first_pass_is_flushed_while_it_runs_and_ends_at_a_write_error(tmp_path: Path, monkeypatch) -> None:
    clock, flushed, is_open = FakeClock(), [], asyncio.Event()
    node = VolumeNode(tmp_path / "state", clock=clock)

    def flush(directory: Path) -> None:
        flushed.append(directory)
        if len(flushed) == 2:
            raise OSError(errno.EIO, "Input/output error")

    async def copy() -> None:
        async with node.transfers.open_staging(ID, "db", {}, size_bytes=1):
            is_open.set()
            await asyncio.Event().wait()

    monkeypatch.setattr("swarmpy.worker.volume.transfers.sync_file_system", flush)
    copying = asyncio.create_task(copy())
    await is_open.wait()
    with pytest.raises(SwarmError, match="to the disk: Input/output error"):
        await clock.run_until_complete(asyncio.wait_for(copying, None))
    assert flushed == [node.volumes.data_dir(STAGED)] * 2


async def test_a_swap_keeps_the_old_data_and_can_be_repeated(node: VolumeNode) -> None:
    await stage(node)
    for _ in range(2):
        assert await node.transfers.swap(ID, ["db"]) == [REPLACED]
        assert rows(node) == {"db": "new", REPLACED: "old"}


async def test_a_swap_is_completed_after_a_crash_between_its_renames(node: VolumeNode) -> None:
    await stage(node)
    node.volumes.rename("db", REPLACED)
    assert await VolumeNode(node.volumes.state_dir).transfers.swap(ID, ["db"]) == [REPLACED]
    assert rows(node) == {"db": "new", REPLACED: "old"}


def test_a_failed_rename_puts_the_volume_back(node: VolumeNode) -> None:
    with pytest.raises(SwarmError, match="cannot rename"):
        node.volumes.swap("db", "missing", REPLACED)
    assert rows(node) == {"db": "old"}


async def test_no_volume_is_swapped_unless_all_are_staged(node: VolumeNode) -> None:
    await stage(node)
    with pytest.raises(SwarmError) as raised:
        await node.transfers.swap(ID, ["db", "wal"])
    assert (raised.value.code, rows(node)) == (Code.NOT_FOUND, {"db": "old", STAGED: "new"})


async def test_only_a_running_container_prevents_a_swap(node: VolumeNode) -> None:
    await stage(node)
    node.add_user("task", "db", is_running=True)
    with pytest.raises(SwarmError, match="in use by container task"):
        await node.transfers.swap(ID, ["db"])
    node.running.clear()
    await node.transfers.swap(ID, ["db"])
    assert rows(node)["db"] == "new"


async def test_a_swap_does_not_overtake_a_writer_of_the_staging_volume(node: VolumeNode, monkeypatch) -> None:
    monkeypatch.setattr(directory_lock, "WAIT_S", 0.05)
    await stage(node)
    async with exclusive_directory(node.volumes.data_dir(STAGED)):
        with pytest.raises(SwarmError, match="still writing"):
            await node.transfers.swap(ID, ["db"])
    assert rows(node)["db"] == "old"


async def test_a_standalone_container_keeps_its_volume_from_being_set_aside(node: VolumeNode) -> None:
    node.add_user("mine", "db", is_standalone=True)
    with pytest.raises(SwarmError, match="in use by container mine"):
        await node.transfers.set_aside(ID, "db")
    node.tasks.clear()
    for _ in range(2):
        await node.transfers.set_aside(ID, "db")
    assert rows(node) == {REPLACED: "old"}


async def test_what_cannot_be_replaced_is_refused_before_any_copy(node: VolumeNode) -> None:
    node.volumes.ensure("nfs", options={"type": "nfs", "device": ":/export"})
    with pytest.raises(SwarmError, match="has its data on :/export"):
        await node.transfers.check_replaceable(ID, "nfs")
    with pytest.raises(SwarmError, match="belongs to the stack shop, not to blog"):
        await stage(node, labels={STACK_LABEL: "blog"})
    with pytest.raises(SwarmError, match="is not a volume name"):
        await stage(node, "../db")
    with pytest.raises(SwarmError, match="free some space"):
        async with node.transfers.open_staging(ID, "big", {}, size_bytes=2**60):
            pytest.fail("the copy has begun")


async def test_changed_files_are_invalidated_but_never_through_a_link(node: VolumeNode, tmp_path: Path) -> None:
    await stage(node)
    data, outside = node.volumes.data_dir(STAGED), tmp_path / "outside"
    outside.touch()
    (data / "link").symlink_to(tmp_path)
    for path in (outside, data / "rows"):
        os.utime(path, (1, 1))
    async with node.transfers.open_staging(ID, "db", {}) as staging:
        await staging.invalidate(f"./link/outside\0{outside}\0../../../../outside\0./new\0./ro".encode())
        await staging.invalidate(b"ws\0")
    assert (outside.stat().st_mtime, (data / "rows").stat().st_mtime > 1) == (1, True)


async def test_an_export_can_be_imported_with_the_labels_of_the_volume(node: VolumeNode) -> None:
    exported = bytearray()

    async def collect(chunk: bytes) -> None:
        exported.extend(chunk)

    await node.transfers.export("db", collect)
    await node.transfers.import_(ID, "db", chunks(bytes(exported)))
    assert rows(node) == {"db": "old", STAGED: "old"}
    assert node.volumes.get(STAGED).labels[STACK_LABEL] == "shop"


async def test_an_archive_that_is_one_level_too_deep_is_refused(node: VolumeNode, tmp_path: Path) -> None:
    def packed(name: str) -> bytes:
        with tarfile.open(fileobj=(out := io.BytesIO()), mode="w") as tar:
            tar.add(tmp_path / "top" / name, name)
        return out.getvalue()

    (tmp_path / "top/data/base").mkdir(parents=True)
    with pytest.raises(SwarmError, match="all files of the archive are below 'data'"):
        await node.transfers.import_(ID, "db", chunks(packed("./data")))
    assert rows(node) == {"db": "old"}
    await node.transfers.import_(ID, "db", chunks(packed(".")))
    (node.volumes.data_dir("db") / "data").mkdir()
    await node.transfers.import_("t2", "db", chunks(packed("data")))


async def test_an_archive_without_a_root_entry_keeps_the_mode_of_the_volume(node: VolumeNode) -> None:
    node.volumes.data_dir("db").chmod(0o770)
    await node.transfers.import_(ID, "db", chunks(archive(("rows", "new"))))
    assert node.volumes.data_dir(STAGED).stat().st_mode & 0o777 == 0o770


@pytest.mark.parametrize(
    "data",
    [b"", b"not an archive" * 100, archive(("a", "1"), ("b", "2"))[:1024], archive(("a", "1" * 5000))[:2000]],
    ids=["empty", "text", "cut between files", "cut in a file"],
)
async def test_a_broken_archive_leaves_nothing_behind(node: VolumeNode, data: bytes) -> None:
    with pytest.raises(SwarmError, match="cannot import volume db"):
        await node.transfers.import_(ID, "db", chunks(data))
    assert rows(node) == {"db": "old"}


@pytest.mark.parametrize("entries", [[("../../../../x", "1")], [("up", "->../../../.."), ("up/x", "1")]])
async def test_an_archive_cannot_write_outside_its_volume(node: VolumeNode, tmp_path: Path, entries) -> None:
    with pytest.raises(SwarmError, match="cannot import volume db"):
        await node.transfers.import_(ID, "db", chunks(archive(*entries)))
    assert not (tmp_path / "x").exists()


@pytest.mark.parametrize("still_unresponsive", [set(), {"old"}])
async def test_container_with_a_busy_shim_counts_as_running_only_after_a_timeout(tmp_path, still_unresponsive):
    node = VolumeNode(tmp_path, clock := FakeClock())
    node.add_user("old", "db")
    node.unresponsive = {"old"}
    users = asyncio.ensure_future(node.catalog.running_users("db", node.processes))
    await settle()
    node.unresponsive = still_unresponsive
    await clock.advance(SHIM_TIMEOUT_S + 1)
    assert await users == still_unresponsive
