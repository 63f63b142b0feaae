"""`cp` to and from a container, faked by a local directory."""

from __future__ import annotations

import asyncio
import io
import os
import sys
from collections.abc import AsyncIterator, Callable, Coroutine
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from swarmpy.cli.container.copy import CopyEndpoint, copy_files, cp, pack_chunks
from swarmpy.cli.session import Session
from swarmpy.client.containers import FileStat
from swarmpy.errors import Code, SwarmError
from swarmpy.util.archive import tar


class FakeContainers:
    """One container, whose root directory is `root`."""

    def __init__(self, root: Path) -> None:
        self._root = root

    async def stat(self, ref: str, path: str, *, follow: bool = False) -> FileStat:
        return FileStat(name=Path(path).name, directory=(self._root / path.lstrip("/")).is_dir())

    async def copy_out(self, ref: str, path: str, *, follow: bool = False) -> AsyncIterator[bytes]:
        archive = io.BytesIO()
        tar.pack(self._root / path.lstrip("/"), Path(path).name, archive)
        yield archive.getvalue()

    async def copy_in(self, ref: str, path: str, pieces: AsyncIterator[bytes], *, owners: bool, as_user: bool) -> None:
        data = b"".join([piece async for piece in pieces])
        tar.unpack(io.BytesIO(data), self._root / path.lstrip("/"))


class FakeSession(Session):
    def run(self, work: Callable[[Any], Coroutine[Any, Any, Any]]) -> Any:
        assert self.state_dir is not None
        return asyncio.run(work(SimpleNamespace(containers=FakeContainers(self.state_dir))))


@pytest.mark.parametrize(
    ("source", "target", "place"),
    [
        ("site", "/srv", "srv/site/index"),
        ("site/.", "/srv", "srv/index"),
        ("site/.", "/way", "srv/index"),  # a link that the user names is followed
        ("site/.", "/", "index"),
        ("way/.", "/srv", "srv/index"),
        ("site", "/way", "srv/site/index"),
    ],
)
def test_directory_is_copied_to_the_right_destination(tmp_path: Path, source: str, target: str, place: str) -> None:
    (tmp_path / "site").mkdir()
    (tmp_path / "site" / "index").write_text("hello")
    (tmp_path / "way").symlink_to("site")
    root = tmp_path / "root"
    (root / "srv").mkdir(parents=True)
    (root / "way").symlink_to("srv")
    session = FakeSession(out=sys.stdout, err=sys.stderr, environ={}, state_dir=root)
    cp.main([f"{tmp_path}/{source}", f"web:{target}"], obj=session, standalone_mode=False)
    assert (root / place).read_text() == "hello"
    assert (root / "way").is_symlink()


@pytest.mark.parametrize("name", ["../outside", "other", "."])
def test_node_cannot_choose_the_local_destination(tmp_path: Path, name: str) -> None:
    (tmp_path / "log").write_text("data")
    (tmp_path / "into").mkdir()

    async def stat(ref, path, *, follow):
        return FileStat(name=name)

    async def copy_out(ref, path, *, follow):
        archive = io.BytesIO()
        tar.pack(tmp_path / "log", "other", archive)
        yield archive.getvalue()

    async def locate(client, ref):
        return CopyEndpoint(SimpleNamespace(stat=stat, copy_out=copy_out), ref)

    session = FakeSession(out=sys.stdout, err=sys.stderr, environ={}, state_dir=tmp_path)
    copy_files(session, "web:/var/log", f"{tmp_path}/into", locate, owners=False, follow=False)
    assert {str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*")} == {"log", "into", "into/log"}


def test_interrupted_download_keeps_the_existing_file(tmp_path: Path) -> None:
    (tmp_path / "new").write_bytes(bytes(100_000))
    (tmp_path / "backup").write_text("old")

    async def stat(ref, path, *, follow):
        return FileStat(name="new")

    async def copy_out(ref, path, *, follow):
        archive = io.BytesIO()
        tar.pack(tmp_path / "new", "new", archive)
        yield archive.getvalue()[:50_000]
        raise SwarmError(Code.UNAVAILABLE, "the node was lost")

    async def locate(client, ref):
        return CopyEndpoint(SimpleNamespace(stat=stat, copy_out=copy_out), ref)

    session = FakeSession(out=sys.stdout, err=sys.stderr, environ={}, state_dir=tmp_path)
    with pytest.raises(SwarmError, match="the node was lost"):
        copy_files(session, "web:/new", f"{tmp_path}/backup", locate, owners=False, follow=False)
    assert (tmp_path / "backup").read_text() == "old"
    assert {path.name for path in tmp_path.iterdir()} == {"new", "backup"}


async def test_file_that_cannot_be_packed_is_named(tmp_path: Path) -> None:
    with pytest.raises(SwarmError, match=r"cannot copy .*/gone: no such file"):
        await anext(pack_chunks(tmp_path / "gone", "gone"))


def test_special_file_is_not_replaced(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    os.mkfifo(tmp_path / "pipe")
    session = FakeSession(out=sys.stdout, err=sys.stderr, environ={}, state_dir=tmp_path)
    with pytest.raises(SwarmError, match="not a regular file"):
        cp.main(["web:/file", f"{tmp_path}/pipe"], obj=session, standalone_mode=False)
    assert (tmp_path / "pipe").is_fifo()
