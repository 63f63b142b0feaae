"""The archive format of a project's files: stable parts, and nothing unsafe from an untrusted one."""

import random
import stat
import zlib

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.errors import SwarmError
from swarmpy.util.archive.file_tree import TreeEntry, is_directory_archive, pack_tree, unpack_tree

FILE, DIRECTORY, LINK = stat.S_IFREG | 0o644, stat.S_IFDIR | 0o755, stat.S_IFLNK | 0o777
ROOT = TreeEntry(b"", DIRECTORY)
NAMES = st.binary(min_size=1, max_size=8).filter(lambda name: not set(name) & set(b"/\0") and name.strip(b"."))


@given(st.dictionaries(NAMES, st.binary(max_size=100)), st.integers(1, 200))
def test_a_tree_survives_any_part_size(files, part_bytes):
    entries = [ROOT, *(TreeEntry(name, FILE, data) for name, data in sorted(files.items()))]
    parts = pack_tree(entries[::-1], part_bytes)
    assert max(map(len, parts.values())) <= part_bytes
    assert unpack_tree(parts.values()) == entries


def test_an_edit_changes_only_the_parts_of_one_bucket():
    rng = random.Random(0)
    entries = [ROOT, *(TreeEntry(b"%d" % number, FILE, rng.randbytes(10_000)) for number in range(300))]
    before = pack_tree(entries, 500_000)
    after = pack_tree([*entries[:-1], TreeEntry(entries[-1].path, FILE, b"edited")], 500_000)
    assert len(before) == 8
    assert len({name.partition("-")[0] for name in after if after[name] != before[name]}) == 1


@pytest.mark.parametrize(
    "entries",
    [
        [],
        [TreeEntry(b"", LINK, b"/etc")],
        [TreeEntry(b"a", FILE)],
        [ROOT, ROOT],
        [TreeEntry(b"", FILE), TreeEntry(b"a", FILE)],
        *([ROOT, TreeEntry(path, FILE)] for path in (b"..", b"../a", b"/a", b"a/b", b".", b"a\0")),
        [ROOT, TreeEntry(b"a", DIRECTORY), TreeEntry(b"a//b", FILE)],
        [ROOT, TreeEntry(b"a", LINK, b"/etc"), TreeEntry(b"a/passwd", FILE)],
        [ROOT, TreeEntry(b"a", LINK, b"/etc/passwd"), TreeEntry(b"a", FILE)],
        [ROOT, TreeEntry(b"a", LINK, b"\0")],
        *([ROOT, TreeEntry(b"a", mode)] for mode in (stat.S_IFCHR, FILE | stat.S_ISUID, -1, 2**40 | FILE)),
    ],
)
def test_anything_but_a_plain_tree_is_refused(entries):
    with pytest.raises(SwarmError, match="malformed"):
        unpack_tree([zlib.compress(msgspec.msgpack.encode(entries))])


def test_damaged_parts_are_refused():
    parts = list(pack_tree([TreeEntry(b"", FILE, bytes(range(100)))], 50).values())
    for damaged in (parts[:-1], parts[1:], [zlib.compress(b"text")]):
        with pytest.raises(SwarmError, match="malformed"):
            unpack_tree(damaged)


@pytest.mark.parametrize(("size_bytes", "limits"), [(11, (10, 2)), (5_000_000, (10, 2)), (1, (10, 1))])
def test_an_archive_over_a_limit_is_refused(size_bytes, limits):
    with pytest.raises(SwarmError, match="at most 10000 uploaded files"):
        unpack_tree(pack_tree([ROOT, TreeEntry(b"a", FILE, bytes(size_bytes))], 500_000).values(), *limits)


@pytest.mark.parametrize("count", [0, 3, 40])
def test_the_first_part_shows_whether_an_archive_is_a_directory(count):
    files = [TreeEntry(b"%d" % number, stat.S_IFREG | 0o644, b"x" * 50_000) for number in range(count)]
    directory, file = [TreeEntry(b"", stat.S_IFDIR | 0o755), *files], [TreeEntry(b"", stat.S_IFREG | 0o600, b"text")]
    assert [is_directory_archive(pack_tree(entries, 1000)["1"]) for entries in (directory, file)] == [True, False]
    assert not is_directory_archive(b"not an archive")
