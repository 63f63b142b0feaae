"""The pause of a backup beside many unchanged files, and whether restores of mapped files are states that existed.

    python -m scripts.bench backup_pause [--files 300000] [--backups 3] [--flat]
    python -m scripts.bench backup_pause --restores 100 [--lmdb PYTHON]

Needs root and restic. It runs the worker's code for a paused backup without a node: the writer is a process that a
signal stops, so the pause lacks the few milliseconds in which containerd freezes and resumes a container. `--lmdb`
names a Python that has the package lmdb.
"""

from __future__ import annotations

import argparse
import asyncio
import shutil
import sqlite3
import statistics
import sys
import tempfile
import time
from contextlib import closing
from pathlib import Path
from typing import Final

from scripts.bench.report import report
from swarmpy.util.aio.processes import run_process
from tests.support.paused_backups import MAPPED_COUNTER, BackedUpDirectory, counter_lead

PAUSE_TARGET_S: Final = 1.0
_FILES_PER_DIRECTORY: Final = 1000
_SQLITE: Final = """
import sqlite3, time
db = sqlite3.connect("app.db", isolation_level=None)
db.execute("create table rows (data blob)")
print(flush=True)
while True:
    db.execute("insert into rows values (randomblob(500))")
    time.sleep(0.002)
"""
_LMDB: Final = """
import itertools, lmdb, time
env = lmdb.open(".", map_size=1 << 26, writemap=True, sync=False)
for count in itertools.count():
    with env.begin(write=True) as tx:
        for key in range(200):
            tx.put(b"%d" % key, b"%d " % count * 40)
    if not count:
        print(flush=True)
    time.sleep(0.002)
"""
_CHECK_LMDB: Final = """
import lmdb
values = [value for _, value in lmdb.open(".", readonly=True, lock=False).begin().cursor()]
assert len(values) == 200 and len(set(values)) == 1
"""


def fill(data: Path, files: int, per_directory: int) -> None:
    for number in range(files):
        if not number % per_directory:
            (directory := data / f"uploads/{number}").mkdir(parents=True)
        (directory / str(number)).touch()


async def measure_pause(root: Path, files: int, backups: int, *, is_flat: bool) -> None:
    volume = BackedUpDirectory(root)
    await asyncio.to_thread(fill, volume.data, files, files if is_flat else _FILES_PER_DIRECTORY)
    await asyncio.sleep(1.5)  # newer files count as changed
    async with volume.writer(_SQLITE):
        for _ in range(backups):
            started_s = time.monotonic()
            await volume.save()
            print(f"backup: {time.monotonic() - started_s:.1f} s, paused {volume.pauses_s[-1]:.2f} s", flush=True)
    with closing(sqlite3.connect(volume.data / "app.db")) as database:
        (rows,) = database.execute("select count(*) from rows").fetchone()
    report("backup_pause", statistics.median(volume.pauses_s), PAUSE_TARGET_S, "s", files=files, rows=rows)


async def count_bad_restores(root: Path, restores: int, lmdb_python: str) -> None:
    volume, bad = BackedUpDirectory(root), 0
    async with volume.writer(_LMDB, lmdb_python) if lmdb_python else volume.writer(MAPPED_COUNTER):
        for _ in range(restores):
            restored = await volume.restore(await volume.save())
            if lmdb_python:
                bad += bool((await run_process(lmdb_python, "-c", _CHECK_LMDB, cwd=restored, timeout_s=60)).returncode)
            else:
                bad += counter_lead(restored) not in (0, 1)
            await asyncio.to_thread(shutil.rmtree, restored)
    report("restores_of_a_state_that_never_existed", bad, None, f"of {restores}", max_pause_s=max(volume.pauses_s))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--files", type=int, default=300_000)
    parser.add_argument("--backups", type=int, default=3)
    parser.add_argument("--flat", action="store_true", help="put all files into one directory")
    parser.add_argument("--restores", type=int, default=0, help="check so many restores instead")
    parser.add_argument("--lmdb", default="", metavar="PYTHON", help="let LMDB write, instead of the counter")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        if options.restores:
            asyncio.run(count_bad_restores(Path(directory), options.restores, options.lmdb))
        else:
            asyncio.run(measure_pause(Path(directory), options.files, options.backups, is_flat=options.flat))
    return 0


if __name__ == "__main__":
    sys.exit(main())
