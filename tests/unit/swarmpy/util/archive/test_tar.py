"""Tests of tar packing and unpacking: round trips and malicious archives."""

from __future__ import annotations

import contextlib
import gc
import io
import os
import shutil
import stat
import tarfile
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.util.archive import tar

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer


def packed(path: Path, name: str) -> io.BytesIO:
    out = io.BytesIO()
    tar.pack(path, name, out)
    return io.BytesIO(out.getvalue())


def hostile(*entries: tuple[str, dict[str, object]], data: bytes = b"") -> io.BytesIO:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as opened:
        for name, fields in entries:
            info = tarfile.TarInfo(name)
            for key, value in fields.items():
                setattr(info, key, value)
            if info.isreg():
                info.size = len(data)
            opened.addfile(info, io.BytesIO(data) if info.isreg() else None)
    return io.BytesIO(out.getvalue())


def snapshot(path: Path) -> dict[str, tuple[int, bytes | str | None]]:
    found: dict[str, tuple[int, bytes | str | None]] = {}
    for each in sorted(path.rglob("*")):
        mode = each.lstat().st_mode
        content = str(each.readlink()) if stat.S_ISLNK(mode) else each.read_bytes() if stat.S_ISREG(mode) else None
        found[str(each.relative_to(path))] = (stat.S_IFMT(mode) | stat.S_IMODE(mode), content)
    return found


def test_tree_round_trips(tmp_path: Path) -> None:
    tree = tmp_path / "tree"
    (tree / "deep" / "empty").mkdir(parents=True)
    (tree / "deep" / "file").write_bytes(b"x" * 3_000_000)
    (tree / "deep" / "file").chmod(0o640)
    (tree / "link").symlink_to("deep/file")
    (tree / "gone").symlink_to("/no/such")
    os.link(tree / "deep" / "file", tree / "twin")
    os.mkfifo(tree / "pipe", 0o600)
    target = tmp_path / "out"
    target.mkdir()
    tar.unpack(packed(tree, "tree"), target)
    assert snapshot(target / "tree") == snapshot(tree)
    assert (target / "tree" / "twin").stat().st_ino == (target / "tree" / "deep" / "file").stat().st_ino


class Meanwhile(io.BytesIO):
    """Takes an archive, and has something happen to its files once the first bytes come."""

    def __init__(self, happens: Callable[[], object]) -> None:
        super().__init__()
        self._happens: Callable[[], object] | None = happens

    def write(self, data: ReadableBuffer, /) -> int:
        if self._happens is not None:
            self._happens()
            self._happens = None
        return super().write(data)


def test_files_deleted_during_packing_are_skipped(tmp_path: Path) -> None:
    tree, target = tmp_path / "tree", tmp_path / "out"
    for name in ("gone", "goes", "other"):
        (tree / name).mkdir(parents=True)
        (tree / name / "file").write_text("x")
    (tree / "first").write_bytes(b"x" * 100_000)
    (tree / "link").write_text("x")
    (tree / "removed").write_text("x")
    os.link(tree / "removed", tree / "twin")
    target.mkdir()

    def change() -> None:
        shutil.rmtree(tree / "gone")
        shutil.rmtree(tree / "other")
        (tree / "other").write_text("a file now")
        (tree / "link").unlink()
        (tree / "link").symlink_to("twin")
        (tree / "removed").unlink()

    out = Meanwhile(change)
    tar.pack(tree, "tree", out)
    tar.unpack(io.BytesIO(out.getvalue()), target)
    found = snapshot(target / "tree")
    assert found.keys() == {"first", "goes", "goes/file", "link", "other", "twin"}
    assert (found["twin"][1], found["other"][1]) == (b"x", b"a file now")


def test_file_that_shrinks_is_padded_to_its_declared_size(tmp_path: Path) -> None:
    shrinks, target = tmp_path / "shrinks", tmp_path / "out"
    shrinks.write_bytes(b"x" * 1_000_000)
    target.mkdir()
    out = Meanwhile(lambda: os.truncate(shrinks, 500_000))
    tar.pack(shrinks, "shrinks", out)
    tar.unpack(io.BytesIO(out.getvalue()), target)
    assert (target / "shrinks").read_bytes() == b"x" * 500_000 + bytes(500_000)


def test_large_file_is_packed_in_large_writes(tmp_path: Path) -> None:
    sizes = []

    class Counting(io.BytesIO):
        def write(self, data: ReadableBuffer) -> int:
            sizes.append(size := super().write(data))
            return size

    (file := tmp_path / "large").write_bytes(bytes(4 << 20))
    tar.pack(file, "large", Counting())
    assert sum(sizes) > 4 << 20 and len(sizes) < 10


def test_large_file_is_unpacked_in_large_reads(tmp_path: Path) -> None:
    sizes = []

    class Counting(io.BytesIO):
        def read(self, size: int | None = -1, /) -> bytes:
            sizes.append(len(data := super().read(size)))
            return data

    tar.unpack(Counting(hostile(("large", {}), data=bytes(4 << 20)).getvalue()), tmp_path)
    assert sum(sizes) > 4 << 20 and len(sizes) < 100


@pytest.mark.parametrize("kept_bytes", [100, 512, 700, 1513, 2047])
def test_truncated_entry_is_rejected(tmp_path: Path, kept_bytes: int) -> None:
    archive = hostile(("first", {}), ("second", {}), data=bytes(1025)).getvalue()
    with pytest.raises(SwarmError, match="is truncated"):
        tar.unpack(io.BytesIO(archive[:kept_bytes]), tmp_path)


@pytest.mark.parametrize("kind", [tarfile.REGTYPE, tarfile.GNUTYPE_LONGNAME])
def test_negative_size_neither_rewinds_nor_reads_the_whole_stream(tmp_path: Path, kind: bytes) -> None:
    info = tarfile.TarInfo("negative")
    info.type, info.size = kind, -1024
    source = io.BytesIO(info.tobuf(tarfile.GNU_FORMAT) + bytes(100_000))
    with pytest.raises(SwarmError, match="not a tar archive"):
        tar.unpack(source, tmp_path)
    assert source.tell() <= 1024


def test_trailer_and_padding_are_read(tmp_path: Path) -> None:
    tar.unpack(source := hostile(("file", {})), tmp_path)
    assert source.read() == b""


def test_sparse_file_is_unpacked_with_its_holes_as_zeros(tmp_path: Path) -> None:
    headers = {"GNU.sparse.map": "10,2,20,2", "GNU.sparse.size": "30"}
    tar.unpack(hostile(("holes", {"pax_headers": headers}), ("next", {}), data=b"abcd"), tmp_path)
    assert (tmp_path / "holes").read_bytes() == bytes(10) + b"ab" + bytes(8) + b"cd" + bytes(8)
    assert (tmp_path / "next").read_bytes() == b"abcd"


def test_name_with_a_nul_character_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(SwarmError, match="has a NUL character"):
        tar.unpack(hostile(("name", {"pax_headers": {"path": "a\0b"}})), tmp_path)


def test_packing_a_missing_path_fails(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        tar.pack(tmp_path / "absent", "absent", io.BytesIO())


def test_top_entry_can_be_renamed(tmp_path: Path) -> None:
    (tmp_path / "a").write_text("content")
    (tmp_path / "out").mkdir()
    tar.unpack(packed(tmp_path / "a", "a"), tmp_path / "out", rename="b")
    assert snapshot(tmp_path / "out").keys() == {"b"}


@pytest.mark.parametrize("name", ["../x", "a/../../x", "/../x"])
def test_path_traversal_is_rejected(tmp_path: Path, name: str) -> None:
    target = tmp_path / "out"
    target.mkdir()
    with pytest.raises(SwarmError, match="escapes the target directory"):
        tar.unpack(hostile((name, {})), target)
    assert not (tmp_path / "x").exists()


def test_absolute_name_stays_inside_the_target(tmp_path: Path) -> None:
    tar.unpack(hostile(("/etc/passwd", {}), data=b"mine"), tmp_path)
    assert (tmp_path / "etc" / "passwd").read_bytes() == b"mine"


def test_name_with_two_leading_slashes_stays_inside_the_target(tmp_path: Path) -> None:
    (target := tmp_path / "out").mkdir()
    tar.unpack(hostile((f"/{tmp_path}/beside", {}), data=b"mine"), target)
    assert not (tmp_path / "beside").exists()
    assert Path(f"{target}{tmp_path}/beside").read_bytes() == b"mine"


def test_symlinks_from_the_archive_are_not_followed(tmp_path: Path) -> None:
    outside, target = tmp_path / "outside", tmp_path / "out"
    outside.mkdir()
    target.mkdir()
    link: tuple[str, dict[str, object]] = ("way", {"type": tarfile.SYMTYPE, "linkname": str(outside)})
    with pytest.raises((SwarmError, OSError)):
        tar.unpack(hostile(link, ("way/file", {}), data=b"x"), target)
    assert list(outside.iterdir()) == []


def link(name: str, target: object, kind: bytes = tarfile.SYMTYPE) -> tuple[str, dict[str, object]]:
    return name, {"type": kind, "linkname": str(target)}


@pytest.mark.parametrize(
    "entries",
    [
        [("way", {"type": tarfile.DIRTYPE, "mode": 0o777}), ("way/file", {})],
        [("way/file", {})],
        [("way/deep/file", {})],
        [("way/pipe", {"type": tarfile.FIFOTYPE})],
        [link("way/link", "x")],
        [("file", {}), link("way/twin", "file", tarfile.LNKTYPE)],
        [link("stolen", "way/secret", tarfile.LNKTYPE)],
    ],
    ids=["directory", "file", "deeper", "pipe", "link", "twin", "origin"],
)
@pytest.mark.parametrize("brought", ["before", "by the archive"])
def test_files_behind_a_symlink_are_not_modified(
    tmp_path: Path, brought: str, entries: list[tuple[str, dict[str, object]]]
) -> None:
    outside, target = tmp_path / "outside", tmp_path / "out"
    outside.mkdir(mode=0o700)
    (outside / "secret").write_text("mine")
    target.mkdir()
    before = snapshot(tmp_path / "outside")
    if brought == "before":
        tar.unpack(hostile(link("way", outside)), target)
        with pytest.raises(SwarmError, match=r"cannot overwrite a link with the directory .*out/way: remove it first"):
            tar.unpack(hostile(*entries), target)
    else:
        with pytest.raises(SwarmError, match="overwrite a link"):
            tar.unpack(hostile(link("way", outside), *entries), target)
    assert snapshot(outside) == before
    assert (outside.stat().st_mode & 0o777, (outside / "secret").stat().st_nlink) == (0o700, 1)


def test_target_path_may_contain_symlinks(tmp_path: Path) -> None:
    (tmp_path / "real").mkdir()
    (tmp_path / "way").symlink_to("real")
    tar.unpack(hostile(("a/file", {}), data=b"x"), tmp_path / "way")
    assert (tmp_path / "real/a/file").read_bytes() == b"x"


def test_entry_header_size_is_limited(tmp_path: Path) -> None:
    claims = tarfile.TarInfo("claims")
    claims.type, claims.size = tarfile.XHDTYPE, 3 << 30
    for kind in (tarfile.XHDTYPE, tarfile.XGLTYPE, tarfile.GNUTYPE_LONGNAME, tarfile.GNUTYPE_LONGLINK):
        claims.type = kind
        with pytest.raises(SwarmError, match="entry whose headers exceed 1MiB"):
            tar.unpack(io.BytesIO(claims.tobuf(tarfile.GNU_FORMAT)), tmp_path)


@pytest.mark.slow
def test_sparse_map_counts_toward_the_header_limit(tmp_path: Path) -> None:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w", format=tarfile.PAX_FORMAT) as opened:
        info = tarfile.TarInfo("holes")
        info.pax_headers = {"GNU.sparse.major": "1", "GNU.sparse.minor": "0"}
        holes = b"9999999999\n" + b"1\n" * (1 << 20)
        info.size = len(holes)
        opened.addfile(info, io.BytesIO(holes))
    with pytest.raises(SwarmError, match="entry whose headers exceed"):
        tar.unpack(io.BytesIO(out.getvalue()), tmp_path)


def test_malformed_sparse_map_is_rejected(tmp_path: Path) -> None:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w", format=tarfile.PAX_FORMAT) as opened:
        info = tarfile.TarInfo("holes")
        info.pax_headers = {"GNU.sparse.map": "no,map"}
        opened.addfile(info)
    with pytest.raises(SwarmError, match="not a tar archive"):
        tar.unpack(io.BytesIO(out.getvalue()), tmp_path)


def test_devices_and_non_archives_are_rejected(tmp_path: Path) -> None:
    with pytest.raises(SwarmError, match="is a device") as caught:
        tar.unpack(hostile(("null", {"type": tarfile.CHRTYPE, "devmajor": 1, "devminor": 3})), tmp_path)
    assert caught.value.code is Code.NOT_SUPPORTED
    with pytest.raises(SwarmError, match="not a tar archive"):
        tar.unpack(io.BytesIO(b"no archive" * 200), tmp_path)


def test_file_overwrites_a_file_but_not_a_directory(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("old")
    tar.unpack(hostile(("file", {}), data=b"new"), tmp_path)
    assert (tmp_path / "file").read_text() == "new"
    with pytest.raises(SwarmError, match="cannot overwrite a file"):
        tar.unpack(hostile(("file", {"type": tarfile.DIRTYPE})), tmp_path)


def test_replace_option_swaps_files_and_directories(tmp_path: Path) -> None:
    (tmp_path / "directory" / "deep").mkdir(parents=True)
    (tmp_path / "directory" / "deep" / "old").write_text("old")
    (tmp_path / "file").write_text("old")
    entries = hostile(
        ("directory", {}), ("file", {"type": tarfile.DIRTYPE, "mode": 0o755}), ("file/new", {}), data=b"x"
    )
    tar.unpack(entries, tmp_path, replace=True)
    assert (tmp_path / "directory").read_bytes() == (tmp_path / "file" / "new").read_bytes() == b"x"


@pytest.mark.parametrize("name", ["way", "way/file"])
def test_symlink_that_replaced_a_directory_is_not_followed(tmp_path: Path, name: str) -> None:
    outside, target = tmp_path / "outside", tmp_path / "out"
    outside.mkdir(mode=0o700)
    target.mkdir()
    before = ("way", {"type": tarfile.DIRTYPE, "mode": 0o777})
    entries = [before, ("way/deep/file", {}), link("way", outside), *([(name, {})] if name != "way" else [])]
    with pytest.raises(SwarmError, match="overwrite a link") if name != "way" else contextlib.nullcontext():
        tar.unpack(hostile(*entries), target, replace=True)
    assert (outside.stat().st_mode & 0o777, list(outside.iterdir())) == (0o700, [])


def test_parent_symlinks_are_followed_only_with_links_option(tmp_path: Path) -> None:
    (tmp_path / "usr" / "bin").mkdir(parents=True)
    (tmp_path / "bin").symlink_to("usr/bin")
    with pytest.raises(SwarmError, match="overwrite a link"):
        tar.unpack(hostile(("bin/tool", {}), data=b"new"), tmp_path)
    tar.unpack(hostile(("bin/tool", {}), data=b"new"), tmp_path, links=True)
    assert (tmp_path / "usr" / "bin" / "tool").read_text() == "new"
    assert (tmp_path / "bin").is_symlink()


def test_directory_entry_never_follows_a_symlink(tmp_path: Path) -> None:
    (tmp_path / "real").mkdir()
    (tmp_path / "bin").symlink_to("real")
    entries = ("bin", {"type": tarfile.DIRTYPE, "mode": 0o755}), ("bin/tool", {})
    with pytest.raises(SwarmError, match="overwrite a link"):
        tar.unpack(hostile(*entries), tmp_path, links=True)
    tar.unpack(hostile(*entries), tmp_path, links=True, replace=True)
    assert (tmp_path / "bin" / "tool").exists() and list((tmp_path / "real").iterdir()) == []


class Watched(io.BytesIO):
    """Notes how many entries are in memory whenever some of the archive comes or goes."""

    most = 0

    def _look(self) -> None:
        self.most = max(self.most, sum(type(known) is tarfile.TarInfo for known in gc.get_objects()))

    def write(self, data: ReadableBuffer, /) -> int:
        self._look()
        return super().write(data)

    def read(self, size: int | None = -1, /) -> bytes:
        self._look()
        return super().read(size)


def test_memory_does_not_grow_with_file_count(tmp_path: Path) -> None:
    (tmp_path / "many").mkdir()
    for number in range(40):
        (tmp_path / "many" / str(number)).touch()
    known = sum(type(one) is tarfile.TarInfo for one in gc.get_objects())
    packed = Watched()
    tar.pack(tmp_path / "many", "many", packed)
    packed.seek(0)
    (tmp_path / "to").mkdir()
    tar.unpack(packed, tmp_path / "to")
    assert len(list((tmp_path / "to" / "many").iterdir())) == 40
    assert packed.most - known < 10
