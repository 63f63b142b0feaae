"""The volumes in which a node keeps the unsaved files of stopped tasks. All functions do blocking I/O.

They are ordinary named volumes, marked by a record file beside the data. A label could not mark them, since any service
can set labels.
"""

from __future__ import annotations

import hashlib
import os
import posixpath
import stat
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final

import msgspec
import structlog

from swarmpy.model.base import Model
from swarmpy.model.storage.unsaved_files import UnsavedFiles
from swarmpy.util.files import sync_file_system, write_atomic
from swarmpy.util.trees import walk, walk_status
from swarmpy.worker.executor.container.tree_copy import link_tree
from swarmpy.worker.volume.data_search import DataFile, with_journals
from swarmpy.worker.volume.store import VolumeStore

MAX_PER_REPLICA: Final = 5
MAX_EXTRA_BYTES: Final = 1 << 30
MAX_PER_NODE: Final = 500
_RECORD_FILE: Final = "rescue.json"
_log: Final = structlog.get_logger()


class Rescue(Model, frozen=True):
    """The record of a volume that holds the files which a stopped task wrote outside its named volumes.

    `replica` is the task's short name, and `lifetime_s` is how long the task existed. `digest` identifies the
    volume's contents; it is computed only if another rescue may have the same.
    """

    files: UnsavedFiles
    replica: str
    stopped_at: float
    lifetime_s: float
    size_bytes: int = 0
    digest: str = ""

    @property
    def contents(self) -> tuple[str, tuple[str, ...], bool, int, str]:
        return self.files.service, self.files.paths, self.files.is_displaced, self.size_bytes, self.digest


def choose_expired(rescues: Sequence[Rescue]) -> list[Rescue]:
    """Return the rescues to delete: those that a later one repeats, and the acknowledged ones beyond the limits."""
    latest = {rescue.contents: rescue for rescue in sorted(rescues, key=lambda rescue: rescue.stopped_at)}
    repeated = [rescue for rescue in rescues if rescue.digest and latest[rescue.contents] is not rescue]
    acknowledged = (rescue for rescue in rescues if rescue.files.is_acknowledged and rescue not in repeated)
    return repeated + _beyond_limits(acknowledged)


def _beyond_limits(rescues: Iterable[Rescue]) -> list[Rescue]:
    """Return the rescues that exceed the limits per replica or per node.

    The task that ran longest probably has the most data. So each replica keeps the files of its longest-running task
    and of its latest task, whatever their size.
    """
    by_replica = defaultdict[str, list[Rescue]](list)
    for rescue in sorted(rescues, key=lambda rescue: -rescue.lifetime_s):
        by_replica[rescue.replica].append(rescue)
    expired, essential, extra = [], [], []
    for own in by_replica.values():
        latest = max(own, key=lambda rescue: rescue.stopped_at)
        kept = [rescue for rescue in own if rescue is own[0] or rescue is latest]
        essential += kept
        count, size_bytes = len(kept), 0
        for rescue in (rescue for rescue in own[1:] if rescue is not latest):
            if count < MAX_PER_REPLICA and size_bytes + rescue.size_bytes <= MAX_EXTRA_BYTES:
                count, size_bytes = count + 1, size_bytes + rescue.size_bytes
                extra.append(rescue)
            else:
                expired.append(rescue)
    ranked = [rescue for group in (essential, extra) for rescue in sorted(group, key=lambda kept: -kept.lifetime_s)]
    return expired + ranked[MAX_PER_NODE:]


def read_rescues(volumes: VolumeStore) -> list[Rescue]:
    """Return the records of the volumes that hold stopped tasks' files.

    A volume is left out if a user has replaced it, or has mounted it in a service.
    """
    found = []
    for path in volumes.directory().glob(f"*/{_RECORD_FILE}"):
        try:
            rescue = msgspec.json.decode(path.read_bytes(), type=Rescue)
        except (FileNotFoundError, msgspec.DecodeError) as error:
            _log.warning("rescue_record_unreadable", path=str(path), error=str(error))
            continue
        volume = volumes.find(path.parent.name)
        if volume is not None and volume.name == rescue.files.volume and not volume.used_at:
            found.append(rescue)
    return found


def fill_volume(volumes: VolumeStore, rescue: Rescue, found: Iterable[DataFile]) -> None:
    """Put a stopped task's data files into the existing volume that `rescue` names, and save `rescue`. Idempotent.

    Raises:
        OSError, SwarmError: the disk is full or failing.
    """
    data_dir = volumes.data_dir(rescue.files.volume)
    link_files(data_dir, rescue.files.directory, found)
    size_bytes = sum(info.st_size for _, info in walk_status(data_dir) if not stat.S_ISDIR(info.st_mode))
    save_rescue(volumes, msgspec.structs.replace(rescue, size_bytes=size_bytes))


def link_files(data_dir: Path, base: str, found: Iterable[DataFile]) -> None:
    """Put files into a volume's directory, which stands for the container's directory `base`."""
    for file in found:
        for path in with_journals(file):
            source, relative = file.root.host_path(path), Path(posixpath.relpath(path, base))
            if os.path.lexists(source) and _create_parents(data_dir, relative, source, file.root.source):
                link_tree(source, data_dir / relative)
    sync_file_system(data_dir)


def save_rescue(volumes: VolumeStore, rescue: Rescue) -> None:
    write_atomic(volumes.data_dir(rescue.files.volume).with_name(_RECORD_FILE), msgspec.json.encode(rescue))


def with_digests(volumes: VolumeStore, rescues: Sequence[Rescue]) -> list[Rescue]:
    """Compute and save the digests of the rescues that have the same paths and size as another."""
    counts, result = Counter(rescue.contents[:-1] for rescue in rescues), list(rescues)
    for number, rescue in enumerate(rescues):
        if counts[rescue.contents[:-1]] > 1 and not rescue.digest:
            result[number] = msgspec.structs.replace(rescue, digest=_digest(volumes.data_dir(rescue.files.volume)))
            save_rescue(volumes, result[number])
    return result


def _digest(data_dir: Path) -> str:
    """Return a digest of a tree's names, contents and link targets."""
    total = 0  # a sum, because directories are listed in no particular order
    for parent, directory, entry in walk(data_dir):
        content = f"link to {os.readlink(entry.name, dir_fd=parent)}" if entry.is_symlink() else ""
        if entry.is_file(follow_symlinks=False):
            with os.fdopen(os.open(entry.name, os.O_RDONLY | os.O_NOFOLLOW, dir_fd=parent), "rb") as file:
                content = hashlib.file_digest(file, "sha256").hexdigest()
        total += int.from_bytes(hashlib.sha256(os.fsencode(f"{directory}{entry.name}\0{content}")).digest())
    return f"directory {total:x}"


def _create_parents(data_dir: Path, relative: Path, source: Path, top: Path) -> bool:
    """Create a file's parent directories with the owners and modes of the source's parents.

    Return False if a symlink or a file is in the way.
    """
    for parent, like in reversed(list(zip(relative.parents, source.parents, strict=False))):
        directory = data_dir / parent
        if not os.path.lexists(directory):
            directory.mkdir(mode=0o755)
        if not stat.S_ISDIR(directory.lstat().st_mode):  # such as a symlink that was copied from the task's files
            return False
        if like.is_relative_to(top):
            info = like.lstat()
            os.chown(directory, info.st_uid, info.st_gid)
            directory.chmod(stat.S_IMODE(info.st_mode))
    return True
