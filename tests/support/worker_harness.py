"""A harness for worker end-to-end tests: a worker, its task host and a fake manager."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import ServiceVersion
from swarmpy.model.workload.task import TaskStatus
from tests.support.dispatcher import FakeDispatcher, service_version
from tests.support.task_host_process import TaskHostProcess
from tests.support.worker_parts import WorkerParts


@dataclass
class WorkerHarness:
    """`directory` is the worker's state directory."""

    host: TaskHostProcess
    manager: FakeDispatcher
    worker: WorkerParts

    @property
    def directory(self) -> Path:
        return self.host.directory

    async def output(self, task_id: str = "task1", *, stream: int = 1) -> str:
        """Return a task's output so far, through a log subscription."""
        lines = await self.log_lines(pb.LogSubscription(id=f"all-{len(self.manager.logs)}", task_ids=[task_id]))
        return b"".join(line.data for line in lines if line.stream == stream).decode()

    async def log_lines(self, subscription: pb.LogSubscription) -> list[pb.WorkerLogLine]:
        """Subscribe and return the lines up to the end of the subscription."""
        self.manager.send(pb.ManagerMessage(log_subscription=subscription))
        await self.manager.until(
            lambda: any(c.done for c in self.chunks(subscription.id)), f"subscription {subscription.id} is done"
        )
        return [line for chunk in self.chunks(subscription.id) for line in chunk.lines]

    def chunks(self, subscription_id: str) -> list[pb.LogChunk]:
        return [c for c in self.manager.logs if c.subscription_id == subscription_id]

    async def run_to_completion(self, version: ServiceVersion, task_id: str = "task1") -> TaskStatus:
        """Assign a task and return its final status, after also waiting for its log to be complete."""
        self.manager.assign(version, task_id)
        status = await self.manager.status(task_id, TaskState.COMPLETE)
        if status.state is not TaskState.REJECTED:
            await self.manager.until(lambda: self.worker.logs.get(task_id) is None, f"the log of {task_id} is complete")
        return status


@asynccontextmanager
async def open_harness() -> AsyncIterator[WorkerHarness]:
    async with TaskHostProcess() as host, FakeDispatcher() as manager, AsyncExitStack() as stack:
        worker = WorkerParts(host.directory, [manager.address])
        await worker.start(stack)
        await manager.until(lambda: manager.hellos, "the worker has connected")
        yield WorkerHarness(host, manager, worker)


def shell(script: str, **fields: Any) -> ServiceVersion:
    """Return a service version that runs a shell script."""
    return service_version(command=("sh", "-c"), args=(script,), **fields)


def python(script: str, **fields: Any) -> ServiceVersion:
    """Return a service version that runs a Python script."""
    return service_version(command=(sys.executable, "-u", "-c", script), **fields)
