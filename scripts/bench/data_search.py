"""CPU time of a node's search for database files in its running tasks.

    python -m scripts.bench data_search [--tasks 100] [--files 1000000] [--seconds 120]

The node's own search loop runs in real time, on directories that stand for the tasks' layers. Every tenth file has the
size of an SQLite database, so it is opened too.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from scripts.bench.report import print_table, report
from swarmpy.model.spec.service_spec import TaskSpec
from swarmpy.model.states import Runtime
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.util.clock import SystemClock
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.executor.container.unsaved_files import RunningTaskSearch, summarize
from swarmpy.worker.volume.data_search import SearchRoot

FILES_PER_DIRECTORY: Final = 100


def create_layer(layer: Path, files: int) -> None:
    """Create sparse files, which take no space."""
    for number in range(files):
        directory = layer / str(number // FILES_PER_DIRECTORY)
        if number % FILES_PER_DIRECTORY == 0:
            directory.mkdir(parents=True)
        descriptor = os.open(directory / f"{number}.dat", os.O_CREAT | os.O_WRONLY)
        os.ftruncate(descriptor, 1000 if number % 10 else 1024)
        os.close(descriptor)
    (layer / "notes.db").write_text("data")


class FixedTasks:
    def __init__(self, tasks: list[Assignment]) -> None:
        self._tasks = tasks

    def all_tasks(self) -> list[Assignment]:
        return self._tasks

    tasks_with_files = all_tasks

    async def report_data(self, task_id: str) -> None:
        """Do nothing, as for a task that is already known to have data."""


async def measure_loop(layers: dict[str, SearchRoot], duration_s: float) -> tuple[float, int]:
    """Return the share of a core that the loop has used, and in how many tasks it has found the database."""

    async def roots(task: Assignment) -> list[SearchRoot]:
        return [layers[task.id]]

    version = ServiceVersion("s.1", "s", 1, "web", TaskSpec(runtime=Runtime.CONTAINER))
    tasks = [Assignment(task_id, "s", 1, version, keeps_files=True) for task_id in layers]
    search, started_s = RunningTaskSearch(roots, SystemClock()), time.process_time()
    async with asyncio.TaskGroup() as group:
        running = group.create_task(search.run(FixedTasks(tasks)))
        await asyncio.sleep(duration_s)
        running.cancel()
    return (time.process_time() - started_s) / duration_s, len(search.found)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=100)
    parser.add_argument("--files", type=int, default=1_000_000)
    parser.add_argument("--seconds", type=float, default=120)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        layers = {f"t{number}": SearchRoot(Path(directory, str(number)), "/", 0) for number in range(args.tasks)}
        for root in layers.values():
            create_layer(root.source, args.files // args.tasks)
        started_s = time.process_time()
        if not all(summarize("web", task_id, [root]).databases for task_id, root in layers.items()):
            raise RuntimeError("the search has missed a database")
        pass_s = time.process_time() - started_s
        share, searched = asyncio.run(measure_loop(layers, args.seconds))
    print_table(["CPU s for all files", "% of a core", "tasks searched"], [(pass_s, 100 * share, searched)])
    report("data_search", 100 * share, None, "%", pass_s=round(pass_s, 2), searched=searched)
    return 0


if __name__ == "__main__":
    sys.exit(main())
