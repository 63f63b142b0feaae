"""`python -m swarmpy.worker.backup.mirror PATTERN...`: keeps the mirror from which a paused backup is saved.

restic needs seconds to list a large volume, and cannot combine two snapshots. So it does not read the volume during the
pause. It reads the *mirror* afterwards: a tree with the volume's names and metadata at the instant of the pause. A file
that has not changed since the warm-up is a *stub* there, a sparse file without data. restic never opens a stub, because
its size and mtime match the warm-up snapshot, whose content restic then reuses. Every other file is a real *copy*.

    step       the tasks    what happens
    build      run          the stubs are brought up to date
    (restic)   run          the warm-up saves the volume
    update     run          what has changed since `build` is copied
    update     are paused   what has changed since the last update is copied
    (restic)   run          the mirror is saved, and the copies are deleted

The stubs stay for the next backup. New ones would have new inode numbers, so restic would store every directory again.

A small volume needs no warm-up and no stubs: `copy_all` takes the warm-up's place, and restic runs only once.

Changes are found by their ctime, which the caller makes reliable for memory maps by flushing the file system first. A
directory that has taken another's place is found by its inode, since the files below it keep their ctimes.

The process runs under `confine.py`, in the directory that has `_data`. Each line of its input is a JSON list with the
name of a method of `Mirror` and the arguments. Each line of its output has an error message and the result.
"""

from __future__ import annotations

import contextlib
import errno
import itertools
import json
import os
import posixpath
import stat
import sys
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from swarmpy.model.storage.backup_scope import matches
from swarmpy.util.trees import remove_tree
from swarmpy.worker.volume.file_copies import DATA, check_space, copy_data, copy_metadata, find_changed, read_xattrs

MIRROR: Final = "_mirror"
COPIES: Final = f"{MIRROR}/copies"
"""Has a hard link to each copy, so that their space can be freed without a search, also after a crash."""
_FILES_PER_SPACE_CHECK: Final = 1000
_VANISHED: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EISDIR, errno.ENXIO)


class Mirror:
    """The mirror of `_data` in the working directory. The methods raise OSError, after which it must be discarded."""

    def __init__(self, exclude: Sequence[str] = ()) -> None:
        self._patterns = [pattern.split("/") for pattern in exclude]
        self._directories: dict[str, int] = {}  # the inode of each mirrored directory of the volume
        self._copied: dict[str, int] = {}  # the mtime of each copy
        self._excluded: set[str] = set()  # directories that need no scan
        self._raced: set[str] = set()  # directories in which something vanished while it was read
        self._touched: list[str] = []
        self._links: dict[tuple[int, int], str] = {}  # the first name of each file in this step
        self._linked_stubs: set[int] = set()
        self._unsettled: set[str] = set()  # directories whose metadata this step has yet to copy
        self._created = 0

    def build(self) -> None:
        """Give every file a stub."""
        os.makedirs(COPIES, mode=0o700, exist_ok=True)
        self._sync([DATA], with_data=False)

    def is_within(self, max_entries: int, max_bytes: int) -> bool:
        """Return whether the mirror has at most so many entries, of at most this size in all."""
        entries = list(itertools.islice(self._entries(), max_entries + 1))
        return len(entries) <= max_entries and sum(os.lstat(entry).st_size for entry in entries) <= max_bytes

    def copy_all(self) -> None:
        """Replace the mirror with one that has no stubs."""
        self._directories.clear()
        self._sync([DATA], with_data=True)

    def update(self, since: float) -> None:
        """Copy what has changed since a Unix time before the last step."""
        changed, self._raced = {*find_changed(DATA, since, self._excluded), *self._raced}, set()
        self._sync(sorted(changed, reverse=True), with_data=True)

    def finish(self, since: float, warmed_at: float) -> None:
        """Make the last update, while the tasks are paused. Any warm-up has ended by the Unix time `warmed_at`."""
        self.update(since)
        if self._raced:
            raise OSError(errno.EAGAIN, "a process that is not paused deletes files")
        # A write through a memory map may have followed the warm-up's read, and left the ctime as restic saw it. The
        # next warm-up must not take such a file for unchanged.
        for path in self._copied:
            _renew_ctime(path, until=warmed_at)

    def disguise(self, warmed_at: float) -> int:
        """Change each mtime with which restic could take a copy for unchanged. Return the number of stubs."""
        now_ns = time.time_ns()
        for path, mtime_ns in self._copied.items():
            if not warmed_at * 1e9 < mtime_ns <= now_ns:
                os.utime(_mirrored(path), ns=(now_ns, now_ns))
        return sum(entry.is_file(follow_symlinks=False) for entry in self._entries()) - len(self._copied)

    def reveal(self) -> None:
        """Undo `disguise`."""
        for path, mtime_ns in self._copied.items():
            if os.lstat(_mirrored(path)).st_mtime_ns != mtime_ns:
                os.utime(_mirrored(path), ns=(mtime_ns, mtime_ns))

    def discard(self) -> None:
        remove_tree(Path(MIRROR))

    def touch(self, since: float) -> None:
        """Make restic read the volume's changed files again, for a backup without a mirror."""
        self._touched = [path for path in find_changed(DATA, since) if not self._is_excluded(path)]
        self.touch_again()

    def touch_again(self) -> None:
        """Make the next backup read those files too, since a write through a memory map may not change their ctime."""
        for path in self._touched:
            _renew_ctime(path)

    def _entries(self) -> Iterator[os.DirEntry[str]]:
        for path in self._directories:
            with os.scandir(_mirrored(path)) as listing:
                yield from listing

    def _sync(self, pending: list[str], *, with_data: bool) -> None:
        """Mirror the paths, starting with the last, and everything new below them."""
        self._links.clear()
        while pending:
            path = pending.pop()
            parent = posixpath.dirname(path)
            if parent and parent not in self._directories:
                continue  # it is excluded, or so new that the next update mirrors it
            with self._unless_vanished(path):
                info = os.lstat(path)
                if self._is_excluded(path):
                    self._excluded.update([path] if stat.S_ISDIR(info.st_mode) else ())
                    self._remove(path)
                elif stat.S_ISDIR(info.st_mode):
                    pending += self._sync_directory(path, info, with_data=with_data)
                else:
                    self._sync_file(path, info, with_data=with_data)
        while self._unsettled:
            path = self._unsettled.pop()
            if path in self._directories:
                with self._unless_vanished(path):
                    info, mirrored = os.lstat(path), _mirrored(path)
                    is_same = _attributes(info) == _attributes(os.lstat(mirrored))
                    if not is_same or read_xattrs(path) != read_xattrs(mirrored):
                        copy_metadata(path, info, mirrored)

    def _sync_directory(self, path: str, info: os.stat_result, *, with_data: bool) -> list[str]:
        """Mirror a directory and its deletions, and return the entries that are yet to be mirrored."""
        mirrored, is_known = _mirrored(path), self._directories.get(path) == info.st_ino
        present = _lstat(mirrored)
        if not is_known and (with_data or present is None or not stat.S_ISDIR(present.st_mode)):
            self._prepare(path)
            os.mkdir(mirrored, 0o700)
        self._directories[path] = info.st_ino
        self._unsettled.add(path)
        names, known = set(os.listdir(path)), set(os.listdir(mirrored))
        for name in known - names:
            self._remove(f"{path}/{name}")
        return [f"{path}/{name}" for name in (names - known if with_data else names)]

    def _sync_file(self, path: str, info: os.stat_result, *, with_data: bool) -> None:
        mirrored, is_regular, key = _mirrored(path), stat.S_ISREG(info.st_mode), (info.st_dev, info.st_ino)
        if stat.S_ISSOCK(info.st_mode):
            self._remove(path)
        elif is_regular and (first := self._links.get(key)):
            present = _lstat(mirrored)
            if present is None or present.st_ino != os.lstat(_mirrored(first)).st_ino:
                self._prepare(path)
                os.link(_mirrored(first), mirrored)
                self._copied.update({path: self._copied[first]} if first in self._copied else {})
        else:
            if with_data or not self._is_current(path, info):
                self._create(path, info, with_data=with_data)
            if is_regular and (with_data or info.st_nlink > 1):
                self._links[key] = path
                self._linked_stubs.add(os.lstat(mirrored).st_ino)

    def _is_current(self, path: str, info: os.stat_result) -> bool:
        """Return whether the stub from an earlier backup still stands for a file."""
        stub = _lstat(_mirrored(path))
        if stub is None or _attributes(stub) != _attributes(info) or stub.st_size != info.st_size:
            return False
        if stub.st_nlink > 1 and (info.st_nlink == 1 or stub.st_ino in self._linked_stubs):
            return False
        is_same_link = not stat.S_ISLNK(info.st_mode) or os.readlink(path) == os.readlink(_mirrored(path))
        return is_same_link and info.st_ctime_ns < stub.st_ctime_ns

    def _create(self, path: str, info: os.stat_result, *, with_data: bool) -> None:
        mirrored = _mirrored(path)
        self._prepare(path)
        if stat.S_ISLNK(info.st_mode):
            os.symlink(os.readlink(path), mirrored)
        elif not stat.S_ISREG(info.st_mode):
            os.mknod(mirrored, info.st_mode, info.st_rdev)
        else:
            with open(mirrored, "xb", buffering=0) as target:
                target.truncate(info.st_size)
                if with_data:
                    check_space(MIRROR, min(info.st_size, info.st_blocks * 512))
                    os.link(mirrored, f"{COPIES}/{os.fstat(target.fileno()).st_ino}")
                    self._copied[path] = info.st_mtime_ns
                    copy_data(path, target.fileno(), info.st_size)
        copy_metadata(path, info, mirrored)

    def _prepare(self, path: str) -> None:
        """Make room for a new entry."""
        if self._created % _FILES_PER_SPACE_CHECK == 0:
            check_space(MIRROR, 0)
        self._created += 1
        self._remove(path)
        self._unsettled.add(posixpath.dirname(path))

    def _remove(self, path: str) -> None:
        pending, directories = [path], []
        while pending:
            entry = pending.pop()
            if (info := _lstat(_mirrored(entry))) is None:
                continue
            self._unsettled.add(posixpath.dirname(entry))
            if stat.S_ISDIR(info.st_mode):
                directories.append(entry)
                pending += (f"{entry}/{name}" for name in os.listdir(_mirrored(entry)))
                continue
            os.unlink(_mirrored(entry))
            if self._copied.pop(entry, None) is not None and info.st_nlink == 2:
                os.unlink(f"{COPIES}/{info.st_ino}")
        for directory in reversed(directories):
            os.rmdir(_mirrored(directory))
            self._directories.pop(directory, None)

    def _is_excluded(self, path: str) -> bool:
        return any(matches(pattern, path.split("/")[1:]) for pattern in self._patterns)

    @contextlib.contextmanager
    def _unless_vanished(self, path: str) -> Iterator[None]:
        """Leave an entry to the next update if a task deletes or replaces it during the block."""
        try:
            yield
        except OSError as error:
            is_no_link = error.errno == errno.EINVAL and error.filename == path  # from readlink
            if path == DATA or not (error.errno in _VANISHED or is_no_link):
                raise
            self._remove(path)
            self._raced.add(posixpath.dirname(path))


def release_copies(home: str) -> None:
    """Free the space of the copies in the mirror in a directory. The next `build` replaces what is left of them."""
    with contextlib.suppress(FileNotFoundError):
        for name in os.listdir(f"{home}/{COPIES}"):
            os.truncate(f"{home}/{COPIES}/{name}", 0)
            os.unlink(f"{home}/{COPIES}/{name}")


def _mirrored(path: str) -> str:
    return f"{MIRROR}/{path}"


def _lstat(path: str) -> os.stat_result | None:
    try:
        return os.lstat(path)
    except (FileNotFoundError, NotADirectoryError):
        return None


def _attributes(info: os.stat_result) -> tuple[int, ...]:
    return info.st_mode, info.st_uid, info.st_gid, info.st_mtime_ns, info.st_rdev


def _renew_ctime(path: str, until: float = float("inf")) -> None:
    """Set a regular file's ctime to now, unless it is after `until`. Its other times stay as they are."""
    with contextlib.suppress(FileNotFoundError, PermissionError):  # an immutable file cannot be written to either
        info = os.lstat(path)
        if stat.S_ISREG(info.st_mode) and info.st_ctime <= until:
            os.utime(path, ns=(info.st_atime_ns, info.st_mtime_ns), follow_symlinks=False)


def main() -> None:
    mirror = Mirror(sys.argv[1:])
    for line in sys.stdin:
        method, *arguments = json.loads(line)
        try:
            response = "", getattr(mirror, method)(*arguments) or 0
        except OSError as error:
            response = str(error), 0
        sys.stdout.write(f"{json.dumps(response)}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main()
