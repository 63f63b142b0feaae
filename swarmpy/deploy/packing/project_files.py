"""Reading the file or directory of a bind mount on the client, for an upload. The functions block."""

from __future__ import annotations

import os
import stat
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path, PurePath
from typing import Final, NamedTuple

from swarmpy.deploy.packing.git_files import TrackedFiles, find_work_tree
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.model.storage.engines import (
    DATABASE_MARKERS,
    JOURNAL_SUFFIXES,
    SERVER_MARKERS,
    is_changing_file,
    is_disposable_file,
    is_in_disposable,
)
from swarmpy.model.storage.mounts import PLACEHOLDER_FILES
from swarmpy.util.archive.file_tree import MAX_BYTES, MAX_ENTRIES, TreeEntry
from swarmpy.util.units import human_bytes

_DEVELOPER_FILES: Final = (".DS_Store", ".idea", ".vscode", ".venv", "venv", ".tox", ".coverage", ".hypothesis")
_HEAD_BYTES: Final = 4096


class MutableDataError(SwarmError):
    """A writable bind mount has data rather than a part of the project, so it belongs in a volume.

    The message says why the mount looks like data.
    """

    def __init__(self, cause: str) -> None:
        super().__init__(Code.INVALID_ARGUMENT, cause)


class MountSource(NamedTuple):
    """The local file or directory of a bind mount.

    `hidden` lists the paths, relative to `path`, over which the service mounts something else. With `is_data`, the
    directory has the tasks' data, so it may be missing, and only tracked files that are no databases are read.
    """

    path: Path
    read_only: bool
    hidden: frozenset[str] = frozenset()
    is_data: bool = False


@dataclass(frozen=True)
class SourceFiles:
    """The files to upload for a mount.

    Attributes:
        is_tracked: only the files that Git tracks were read.
        untracked: the paths that were left out because Git does not track them.
        ignored: the paths that were left out because Git ignores them, if a service may need them.
        remarks: warnings about other ways in which the mount will not work as the user may expect.
    """

    entries: Sequence[TreeEntry]
    is_tracked: bool = False
    untracked: Sequence[str] = ()
    remarks: Sequence[str] = ()
    ignored: Sequence[str] = ()

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.entries[0].mode)

    @property
    def content(self) -> frozenset[str]:
        """The relative paths of a directory's files, other than placeholders."""
        paths = (os.fsdecode(entry.path) for entry in self.entries if not stat.S_ISDIR(entry.mode))
        return frozenset(path for path in paths if not _is_placeholder(PurePath(path).name))

    def with_directories(self, paths: Collection[str]) -> SourceFiles:
        """Return the files with directories at these relative paths, whose contents are left out on purpose."""
        wanted = {str(parent) for path in map(PurePath, paths) for parent in (path, *path.parents[:-1])}
        missing = wanted.difference(os.fsdecode(entry.path) for entry in self.entries)

        def is_expected(path: str) -> bool:
            return path in wanted or _is_below(path, paths)

        return replace(
            self,
            entries=[*self.entries, *map(_directory_entry, sorted(missing))],
            untracked=[path for path in self.untracked if not is_expected(path.rstrip("/"))],
            ignored=[path for path in self.ignored if not is_expected(path.rstrip("/"))],
        )


class Project:
    """The directories that belong to a stack.

    These are the directory of the stack file, the Git work tree around it, and the working directory. The home
    directory and its ancestors never count, so that a stack file in `~` does not cause `~/.ssh` to be uploaded.
    """

    def __init__(self, directory: Path, working_directory: Path, home: Path, environ: Mapping[str, str]) -> None:
        self.directory = Path(os.path.normpath(directory))
        self._environ = environ
        found = (self.directory, find_work_tree(self.directory) or self.directory, working_directory)
        self._roots = [directory for directory in found if not home.is_relative_to(directory)]

    def contains(self, path: PurePath) -> bool:
        return any(path.is_relative_to(root) for root in self._roots)

    def read(self, source: MountSource) -> SourceFiles:
        """Return the files to upload for a mount.

        Raises:
            MutableDataError: the mount is writable, and does not look like a part of the project.
            SwarmError: INVALID_ARGUMENT if the files cannot be uploaded; the message has the cause and the fix.
        """
        try:
            return self._read(source)
        except OSError as error:
            raise invalid(f"cannot read {self.display(error.filename or source.path)}: {error.strerror}") from error

    def display(self, path: str | PurePath) -> str:
        """Return a path as the stack file would name it."""
        relative = os.path.relpath(path, self.directory)
        return printable(relative if relative.split("/")[0] in (".", "..") else f"./{relative}")

    def _read(self, source: MountSource) -> SourceFiles:
        path = source.path
        self._check_links_to(path)
        if source.is_data:
            return self._read_data_directory(source)
        if not path.exists():
            if source.read_only:
                raise invalid("it does not exist on this machine either: create it, or correct the path")
            raise MutableDataError("does not exist on this machine either")
        if path.is_dir():
            return self._read_directory(source)
        entry = _read_entry(*self._checked(_Found("", path, path.stat()), source))
        if not source.read_only and is_changing_file(path.name, entry.data):
            raise MutableDataError("looks like a file that the service changes")
        return SourceFiles([entry])

    def _read_directory(self, source: MountSource) -> SourceFiles:
        tracked = self._tracked_files(source)
        entries = self._read_entries(source, _walk(source, tracked), tracked)
        if not source.read_only:
            _check_for_data(entries)
        remarks = [
            f"has the link {printable(os.fsdecode(entry.path))}, which points outside the mount: mount its target too"
            for entry in entries
            if _leaves_mount(entry)
        ]
        if tracked is None:
            return SourceFiles(entries, remarks=remarks)
        remarks += (
            f"has the empty submodule {printable(path)}: run `git submodule update --init`"
            for path in tracked.empty_submodules
        )
        untracked = [path for path in tracked.untracked() if not _is_below(path.rstrip("/"), source.hidden)]
        ignored = [path for path in tracked.ignored() if not _is_below(path.rstrip("/"), source.hidden)]
        ignored = [path for path in ignored if path not in untracked and _may_be_needed(path)]
        return SourceFiles(entries, is_tracked=True, untracked=untracked, remarks=remarks, ignored=ignored)

    def _read_data_directory(self, source: MountSource) -> SourceFiles:
        if not source.path.exists() or find_work_tree(source.path.resolve()) is None:
            return SourceFiles([_directory_entry("")], is_tracked=True)
        tracked = TrackedFiles(source.path, self._environ)
        found = list(_walk(source, tracked))
        stores = {file.path.parent for file in found if file.path.name in DATABASE_MARKERS}
        sent = (file for file in found if stores.isdisjoint(file.path.parents) and not _is_changing(file))
        return SourceFiles(self._read_entries(source, sent, tracked), is_tracked=True)

    def _read_entries(
        self, source: MountSource, files: Iterable[_Found], tracked: TrackedFiles | None
    ) -> list[TreeEntry]:
        found = [_Found("", source.path, source.path.stat())]
        for file in files:
            found.append(file)
            if len(found) > MAX_ENTRIES:
                raise _limit_error(f"more than {MAX_ENTRIES} files", Counter(file.top for file in found), tracked)
        if (size_bytes := sum(file.size_bytes for file in found)) > MAX_BYTES:
            sizes = Counter[str]()
            for file in found:
                sizes[file.top] += file.size_bytes
            raise _limit_error(f"{human_bytes(size_bytes)}, and the limit is {human_bytes(MAX_BYTES)}", sizes, tracked)
        return [_read_entry(*self._checked(file, source)) for file in found]

    def _tracked_files(self, source: MountSource) -> TrackedFiles | None:
        """Return the Git-tracked files of a directory if only those are to be uploaded, or None to upload all files.

        A read-only directory is sent whole, since it may hold certificates or build output. The project's own directory
        is limited to tracked files, because the ignored files there are a developer's tools and settings.
        """
        path = source.path
        if source.read_only and not self.directory.is_relative_to(path):
            return None
        if not source.read_only and next(path.iterdir(), None) is None:
            raise MutableDataError("is an empty directory")
        if find_work_tree(path.resolve()) is None:
            tracked, cause = None, "is a directory outside any Git repository"
        else:
            tracked, cause = TrackedFiles(path, self._environ), "is a directory in which Git tracks no files"
        if not tracked and not source.read_only:
            raise MutableDataError(cause)
        return tracked or None

    def _check_links_to(self, path: Path) -> None:
        """Refuse a source that leaves the project through a symbolic link.

        An explicit path like `../common` is allowed.
        """
        base = Path(os.path.commonpath((path, self.directory)))
        resolved = Path(os.path.realpath(path))
        if resolved != base.resolve() / path.relative_to(base) and not self._contains_resolved(resolved):
            raise _link_error(self.display(path), str(resolved))

    def _contains_resolved(self, resolved: Path, *others: Path) -> bool:
        return any(resolved.is_relative_to(root.resolve()) for root in (*self._roots, *others))

    def _checked(self, found: _Found, source: MountSource) -> tuple[_Found, str]:
        """Check that a directory entry may be uploaded. Return the entry and, if it is a symlink, its target."""
        mode = found.status.st_mode
        if stat.S_ISLNK(mode):
            target = str(found.path.readlink())
            resolved = Path(os.path.realpath(found.path))
            if not self._contains_resolved(resolved, source.path):
                raise _link_error(self.display(found.path), target)
            return found, os.path.relpath(resolved, found.path.parent.resolve()) if target.startswith("/") else target
        if not stat.S_ISREG(mode) and not stat.S_ISDIR(mode):
            kind = "a socket" if stat.S_ISSOCK(mode) else "a named pipe" if stat.S_ISFIFO(mode) else "a device"
            fix = "remove it, or share it between services through a volume"
            raise invalid(f"{self.display(found.path)} is {kind}, which cannot be sent: {fix}")
        if found.size_bytes > MAX_BYTES:
            size, limit = human_bytes(found.size_bytes), human_bytes(MAX_BYTES)
            raise invalid(f"the file is {size}, and the limit is {limit}: copy it into the image instead")
        return found, ""


class _Found(NamedTuple):
    relative: str
    path: Path
    status: os.stat_result

    @property
    def top(self) -> str:
        return self.relative.partition("/")[0]

    @property
    def size_bytes(self) -> int:
        return self.status.st_size if stat.S_ISREG(self.status.st_mode) else 0


def printable(path: str) -> str:
    """Return a file name that is safe to print on a terminal."""
    return path if path.isprintable() else ascii(path)


def find_content(directory: Path, covered: Collection[str]) -> str:
    """Return the relative path of a file in a directory, other than a placeholder; empty if it has none.

    A subdirectory that cannot be read counts as a file. The paths in `covered` are skipped.
    """
    try:
        files = _walk(MountSource(directory, False, frozenset(covered)), None)
        names = (found.relative for found in files if not stat.S_ISDIR(found.status.st_mode))
        return next((name for name in names if not _is_placeholder(PurePath(name).name)), "")
    except OSError as error:
        return os.path.relpath(error.filename or directory, directory)


def _walk(source: MountSource, tracked: TrackedFiles | None) -> Iterator[_Found]:
    """Yield everything below a directory that is to be sent, as it is on disk now. Links are not followed."""
    pending = [""]
    while pending:
        prefix = pending.pop()
        for path in sorted((source.path / prefix).iterdir()):
            relative = prefix + path.name
            if path.name == ".git" or relative in source.hidden or (tracked is not None and relative not in tracked):
                continue
            status = path.lstat()
            yield _Found(relative, path, status)
            if stat.S_ISDIR(status.st_mode):
                pending.append(f"{relative}/")


def _read_entry(found: _Found, link_target: str) -> TreeEntry:
    """Read a directory entry for an upload.

    The mode keeps only whether the entry is executable and whether it is private, so that the umask has no effect.
    """
    name, mode = os.fsencode(found.relative), found.status.st_mode
    if link_target:
        return TreeEntry(name, stat.S_IFLNK | 0o777, os.fsencode(link_target))
    if stat.S_ISDIR(mode):
        return _directory_entry(found.relative)
    permissions = (0o755 if mode & stat.S_IXUSR else 0o644) & (0o777 if mode & 0o044 else 0o700)
    with found.path.open("rb") as file:
        return TreeEntry(name, stat.S_IFREG | permissions, file.read(MAX_BYTES + 1))


def _directory_entry(relative: str) -> TreeEntry:
    return TreeEntry(os.fsencode(relative), stat.S_IFDIR | 0o755)


def _is_changing(found: _Found) -> bool:
    """Return whether a file looks like a database, its journal or a log."""
    if not stat.S_ISREG(found.status.st_mode):
        return False
    with found.path.open("rb") as file:
        head = file.read(_HEAD_BYTES)
    return is_changing_file(found.path.name, head) or found.path.name.endswith((*JOURNAL_SUFFIXES, "-shm"))


def _check_for_data(entries: Sequence[TreeEntry]) -> None:
    """Raise MutableDataError if a writable directory looks like a data directory.

    It then has only files that the service changes, only placeholders and READMEs, or a file in `SERVER_MARKERS`.
    """
    files = {os.fsdecode(entry.path): entry.data for entry in entries if not stat.S_ISDIR(entry.mode)}
    names = {path: PurePath(path).name for path in files}
    content = [path for path, name in names.items() if not _is_placeholder(name)]
    if not content:
        tracked = f"only {printable(min(files))}" if files else "no files"
        raise MutableDataError(f"is a directory in which Git tracks {tracked}")
    data = [path for path in content if is_changing_file(names[path], files[path])]
    if len(data) == len(content) or any(path in SERVER_MARKERS for path in data):
        raise MutableDataError(f"is a directory of files that the service changes, such as {printable(data[0])}")


def _leaves_mount(entry: TreeEntry) -> bool:
    """Return whether an entry is a relative symbolic link that points above the mount's root."""
    return stat.S_ISLNK(entry.mode) and os.path.normpath(b"%b/../%b" % (entry.path, entry.data)).split(b"/")[0] == b".."


def _is_placeholder(name: str) -> bool:
    return name in (*PLACEHOLDER_FILES, ".DS_Store") or name.lower().partition(".")[0] == "readme"


def _may_be_needed(ignored: str) -> bool:
    """Return whether a path that Git ignores may matter to a service, unlike caches, logs and a developer's tools."""
    name = PurePath(ignored).name
    is_tool = name in _DEVELOPER_FILES or name.endswith((".swp", "~", ".egg-info"))
    return not (is_tool or is_in_disposable(f"project/{ignored}") or is_disposable_file(name))


def _is_below(relative: str, directories: Collection[str]) -> bool:
    return any(f"{relative}/".startswith(f"{directory}/") for directory in directories)


def _link_error(link: str, target: str) -> SwarmError:
    return invalid(
        f"{link} resolves through a symbolic link to {printable(target)}, outside the project: remove the link, "
        "or use a copy"
    )


def _limit_error(amount: str, shares: Counter[str], tracked: TrackedFiles | None) -> SwarmError:
    ((largest, share),) = shares.most_common(1)
    part = f" (the largest part is {printable(largest)})" if share > 1 else ""
    fix = "mount only the parts that the service needs, or copy them into the image"
    if tracked is None:
        fix += "; without `:ro`, only the files that Git tracks are sent"
    return invalid(f"it has {amount}{part}: {fix}")
