"""A `RigWorker` in its own process, so it can be killed: `python -m tests.support.container_child STATE SOCKET KEY`.

Reads `put ID`, `stop ID` and `remove ID` lines from standard input. Prints `ID STATE ERROR` for each status change, and
`ID GONE` when a task is removed.
"""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

import structlog

from swarmpy.model.workload.task import TaskStatus
from tests.support.container_rig import RigWorker
from tests.support.container_tasks import task


async def main(state: str, socket: str, key: str) -> None:
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))  # stdout is reserved for status lines
    worker = RigWorker(Path(state), Path(socket), key)
    async with asyncio.TaskGroup() as group:
        group.create_task(worker.run())
        group.create_task(run_commands(worker))
        await report_changes(worker)


async def run_commands(worker: RigWorker) -> None:
    """Run the commands from standard input."""
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    while line := (await reader.readline()).decode():
        word, task_id = line.split()
        assignment = task(task_id, ("sh", "-c", "trap 'exit 0' TERM; while :; do sleep 0.05; done"), ports=(80,))
        if word == "put":
            worker.put(assignment)
        elif word == "stop":
            worker.stop(assignment)
        else:
            worker.remove(task_id)


async def report_changes(worker: RigWorker) -> None:
    """Acknowledge statuses like a manager, and print each change."""
    told: dict[str, TaskStatus] = {}
    while True:
        worker.acknowledge()
        now = dict(worker.runner.statuses)
        for task_id, status in now.items():
            if told.get(task_id) != status:
                sys.stdout.write(f"{task_id} {status.state.name} {status.error}\n")
        for task_id in told.keys() - now.keys():
            sys.stdout.write(f"{task_id} GONE\n")
        sys.stdout.flush()
        told = now
        await asyncio.sleep(0.005)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
