"""Time to provide a task with a writable sent directory, beside the private copy that 0.8.0 makes for each task.

    python -m scripts.bench sent_files [--files 10000] [--rounds 5]

Each time includes unpacking the archive, if the step needs it.
"""

from __future__ import annotations

import argparse
import os
import random
import stat
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from scripts.bench.report import print_table, report
from swarmpy.model.spec.secret import MAX_SECRET_BYTES
from swarmpy.model.storage.written_files import StartPeriod
from swarmpy.util.archive.file_tree import TreeEntry, pack_tree, unpack_tree
from swarmpy.worker.secrets.trees import WritableCopies
from swarmpy.worker.volume.sent.manifest import Access, Archive
from swarmpy.worker.volume.sent.volume import SentVolume

FILES_PER_DIRECTORY: Final = 20
FILE_BYTES: Final = 2000
PRIVATE_COPY: Final = "a private copy"


def pack(files: int, version: int) -> list[bytes]:
    """Return an archive with this many entries. Versions differ in one file."""
    rng, entries = random.Random(0), [TreeEntry(b"", stat.S_IFDIR | 0o755)]
    for number in range(files - 2):
        directory, index = divmod(number, FILES_PER_DIRECTORY)
        file = TreeEntry(b"%d/%d.php" % (directory, index), stat.S_IFREG | 0o644, rng.randbytes(FILE_BYTES))
        entries.append(file if index else TreeEntry(b"%d" % directory, stat.S_IFDIR | 0o755))
    entries.append(TreeEntry(b"version", stat.S_IFREG | 0o644, b"%d" % version))
    return list(pack_tree(entries, MAX_SECRET_BYTES).values())


def steps(directory: Path, versions: list[list[bytes]]) -> dict[str, Callable[[], object]]:
    """Return the steps to time, in order."""
    (directory / "_data").mkdir()
    volume, owner = SentVolume(directory, "boot", lambda _: StartPeriod(0, 0)), (os.getuid(), os.getgid())
    volume.load()

    def start(task_id: str, version: int, *running: str) -> None:
        read = partial(unpack_tree, versions[version])
        archive = Archive("site", str(version), "web", "site", 1 + version, Access(*owner, 0o777), read)
        volume.attach(task_id, archive, {task_id, *running})

    return {
        PRIVATE_COPY: lambda: WritableCopies(directory).create({"/www": unpack_tree(versions[0])}, owner),
        "the first task on a node": partial(start, "a", 0),
        "a restart": partial(start, "b", 0),
        "an edit, stop-first": partial(start, "c", 1),
        "an edit, start-first": partial(start, "d", 2, "c"),
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=10_000)
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    versions, times_s = [pack(args.files, version) for version in range(3)], defaultdict[str, list[float]](list)
    with tempfile.TemporaryDirectory() as root:
        for _ in range(args.rounds):
            for name, step in steps(Path(tempfile.mkdtemp(dir=root)), versions).items():
                os.sync()
                started_s = time.perf_counter()
                step()
                times_s[name].append(time.perf_counter() - started_s)
    medians_s = {name: statistics.median(found) for name, found in times_s.items()}
    print_table(["step", "s"], list(medians_s.items()))
    private_s = medians_s.pop(PRIVATE_COPY)
    report("sent_files", max(medians_s.values()), private_s, "s")
    return 0


if __name__ == "__main__":
    sys.exit(main())
