"""Client for containerd tasks, which are running containers, with their cgroup v1 or v2 metrics.

An empty `exec_id` means the main process.
"""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Final
from weakref import WeakValueDictionary

from google.protobuf.any_pb2 import Any

from swarmpy.errors import Code, SwarmError, invalid, precondition
from swarmpy.util.clock import SystemClock
from swarmpy.util.retry import retry
from swarmpy.worker.concurrency.shared_lock import SharedLock
from swarmpy.worker.containerd.api import metrics_v1_pb2, metrics_v2_pb2, task_pb2
from swarmpy.worker.containerd.api import tasks_pb2 as pb
from swarmpy.worker.containerd.api.tasks_pb2_grpc import TasksStub
from swarmpy.worker.containerd.containers import encode_oci_object
from swarmpy.worker.containerd.sandboxes import SandboxRecords
from swarmpy.worker.containerd.transport import SLOW_TIMEOUT_S, Transport, mounts_to_proto, to_unix_time
from swarmpy.worker.containerd.types import (
    ALIVE_STATUSES,
    PAUSED_STATUSES,
    Mount,
    Process,
    ProcessExit,
    ProcessStatus,
    TaskMetrics,
)

_STATUS: Final = {
    task_pb2.CREATED: ProcessStatus.CREATED,
    task_pb2.RUNNING: ProcessStatus.RUNNING,
    task_pb2.STOPPED: ProcessStatus.STOPPED,
    task_pb2.PAUSED: ProcessStatus.PAUSED,
    task_pb2.PAUSING: ProcessStatus.PAUSING,
}
_RUNTIME_FAILED_TO_KILL: Final = "unknown error after kill"
_PAUSE_ATTEMPTS: Final = 5
_PAUSED_POLL_S: Final = 0.25

_NO_LIMIT: Final = 1 << 62
"""Limits from this value up mean unlimited.

For no limit, cgroup v1 reports the largest multiple of the page size, and cgroup v2 the largest integer.
"""


class Tasks:
    """The tasks of one namespace. Each call names a container, and fails with NOT_FOUND if it has no task."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._stub = TasksStub(transport.channel)
        self._sandboxes = SandboxRecords(transport)
        self._pause_locks: WeakValueDictionary[str, SharedLock] = WeakValueDictionary()

    async def create(
        self,
        container_id: str,
        *,
        rootfs: Sequence[Mount],
        stdin: str = "",
        stdout: str = "",
        stderr: str = "",
        terminal: bool = False,
    ) -> int:
        """Create a container's task without starting its program. Return the pid of the main process.

        Args:
            rootfs: the mounts for the root file system; empty if the spec's root path is already mounted.
            stdin, stdout, stderr: FIFO paths for the shim to open; all empty for /dev/null. stdout and stderr must be
                given together, except with a terminal, which only has stdout.
        """
        _check_streams(container_id, stdin, stdout, stderr, terminal=terminal)
        request = pb.CreateTaskRequest(
            container_id=container_id,
            rootfs=mounts_to_proto(rootfs),
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            terminal=terminal,
        )
        operation = f"create the task of container {container_id}"
        return (await self._transport.call(self._stub.Create, request, operation, SLOW_TIMEOUT_S)).pid

    async def start(self, container_id: str, exec_id: str = "") -> int:
        """Start a created task or exec process, and return its pid."""
        # Create the sandbox record only now. An earlier record would keep containerd from removing the shim of an
        # interrupted `create`.
        if not exec_id:
            await self._sandboxes.create(container_id)
        request = pb.StartRequest(container_id=container_id, exec_id=exec_id)
        operation = f"start {_describe_process(container_id, exec_id)}"
        # Keep the container from being paused during the start. Otherwise the shim would wait for the frozen process,
        # and never handle the request to resume it.
        async with self._pause_lock(container_id).shared():
            return (await self._transport.call(self._stub.Start, request, operation, SLOW_TIMEOUT_S)).pid

    async def kill(self, container_id: str, signal: int, *, exec_id: str = "", all_processes: bool = False) -> bool:
        """Send a signal. Return False if the process no longer exists."""
        request = pb.KillRequest(container_id=container_id, exec_id=exec_id, signal=signal, all=all_processes)
        try:
            await self._transport.call(self._stub.Kill, request, f"signal {_describe_process(container_id, exec_id)}")
        except SwarmError as error:
            if error.code is Code.NOT_FOUND:
                return False
            if exec_id or _RUNTIME_FAILED_TO_KILL not in error.message:
                raise
            return await self._kill_without_runtime(container_id, signal)
        return True

    async def _kill_without_runtime(self, container_id: str, signal: int) -> bool:
        """Signal the main process directly, so that a container can be stopped while runc is missing or broken."""
        process = await self.get(container_id)
        if process.status not in ALIVE_STATUSES or not process.pid:
            return False
        try:
            os.kill(process.pid, signal)
        except ProcessLookupError:
            return False
        return True

    async def wait(self, container_id: str, exec_id: str = "") -> ProcessExit:
        """Wait without a timeout until the process exits. Raises UNAVAILABLE if containerd goes down; then retry."""
        request = pb.WaitRequest(container_id=container_id, exec_id=exec_id)
        operation = f"wait for {_describe_process(container_id, exec_id)}"
        response = await self._transport.call(self._stub.Wait, request, operation, None)
        return ProcessExit(response.exit_status, to_unix_time(response.exited_at))

    async def delete(self, container_id: str) -> ProcessExit:
        """Delete a stopped task, unmounting its root file system and stopping its shim.

        Raises FAILED_PRECONDITION if it is still running.
        """
        request = pb.DeleteTaskRequest(container_id=container_id)
        operation = f"delete the task of container {container_id}"
        try:
            response = await self._transport.call(self._stub.Delete, request, operation, SLOW_TIMEOUT_S)
        except SwarmError as error:
            # The shim reports a still-running task only in the message text, so check the status.
            if error.code is Code.INTERNAL and (await self.get(container_id)).status in ALIVE_STATUSES:
                raise precondition(error.message) from error
            raise
        return ProcessExit(response.exit_status, to_unix_time(response.exited_at))

    async def delete_process(self, container_id: str, exec_id: str) -> ProcessExit:
        """Delete an exec process that has exited."""
        request = pb.DeleteProcessRequest(container_id=container_id, exec_id=exec_id)
        operation = f"delete {_describe_process(container_id, exec_id)}"
        response = await self._transport.call(self._stub.DeleteProcess, request, operation, SLOW_TIMEOUT_S)
        return ProcessExit(response.exit_status, to_unix_time(response.exited_at))

    async def get(self, container_id: str, exec_id: str = "") -> Process:
        """Return the state of one process."""
        request = pb.GetRequest(container_id=container_id, exec_id=exec_id)
        response = await self._transport.call(
            self._stub.Get, request, f"look up {_describe_process(container_id, exec_id)}"
        )
        return _process_from_proto(response.process, container_id, exec_id)

    async def list(self) -> tuple[Process, ...]:
        """Return the main process of each task."""
        response = await self._transport.call(self._stub.List, pb.ListTasksRequest(), "list tasks", SLOW_TIMEOUT_S)
        return tuple(_process_from_proto(message, message.container_id or message.id, "") for message in response.tasks)

    async def exec(
        self,
        container_id: str,
        exec_id: str,
        process: Mapping[str, object],
        *,
        stdin: str = "",
        stdout: str = "",
        stderr: str = "",
        terminal: bool = False,
    ) -> None:
        """Create an exec process in a running task. Call `start` to run it.

        Args:
            process: the `process` object of an OCI runtime spec.
        """
        _check_streams(container_id, stdin, stdout, stderr, terminal=terminal)
        request = pb.ExecProcessRequest(
            container_id=container_id,
            exec_id=exec_id,
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            terminal=terminal,
            spec=encode_oci_object("Process", process),
        )
        await self._transport.call(
            self._stub.Exec, request, f"create {_describe_process(container_id, exec_id)}", SLOW_TIMEOUT_S
        )

    async def resize(self, container_id: str, width: int, height: int, *, exec_id: str = "") -> None:
        """Set the size of a process's terminal, in characters."""
        request = pb.ResizePtyRequest(container_id=container_id, exec_id=exec_id, width=width, height=height)
        await self._transport.call(
            self._stub.ResizePty, request, f"resize the terminal of {_describe_process(container_id, exec_id)}"
        )

    async def close_stdin(self, container_id: str, *, exec_id: str = "") -> None:
        """Close the shim's write end of stdin, so that the process reads EOF."""
        request = pb.CloseIORequest(container_id=container_id, exec_id=exec_id, stdin=True)
        await self._transport.call(
            self._stub.CloseIO, request, f"close the standard input of {_describe_process(container_id, exec_id)}"
        )

    async def pause(self, container_id: str) -> None:
        """Freeze all processes of a task. Wait first for any process start and any `unpaused()` block to finish."""
        request = pb.PauseTaskRequest(container_id=container_id)
        async with self._pause_lock(container_id).exclusive():
            await retry(
                lambda: self._transport.call(self._stub.Pause, request, f"pause container {container_id}"),
                SystemClock(),
                # With cgroup v1, runc gives up on a busy container after a moment, and thaws it again.
                when=lambda error: "unable to freeze" in error.message,
                attempts=_PAUSE_ATTEMPTS,
            )

    @asynccontextmanager
    async def unpaused(self, container_id: str) -> AsyncIterator[None]:
        """Wait until a task is not paused, and delay any pause until the block ends."""
        while True:
            async with self._pause_lock(container_id).shared():
                if (await self.get(container_id)).status not in PAUSED_STATUSES:
                    yield
                    return
            await asyncio.sleep(_PAUSED_POLL_S)

    def _pause_lock(self, container_id: str) -> SharedLock:
        return self._pause_locks.setdefault(container_id, SharedLock())

    async def resume(self, container_id: str) -> None:
        """Resume a paused task."""
        request = pb.ResumeTaskRequest(container_id=container_id)
        await self._transport.call(self._stub.Resume, request, f"resume container {container_id}")

    async def pids(self, container_id: str) -> tuple[int, ...]:
        """Return the host pids of all processes in a task."""
        request = pb.ListPidsRequest(container_id=container_id)
        response = await self._transport.call(self._stub.ListPids, request, f"list the processes of {container_id}")
        return tuple(process.pid for process in response.processes)

    async def update(self, container_id: str, resources: Mapping[str, object]) -> None:
        """Change the limits of a running task.

        Args:
            resources: `linux.resources` of an OCI runtime spec.
        """
        request = pb.UpdateTaskRequest(
            container_id=container_id, resources=encode_oci_object("LinuxResources", resources)
        )
        await self._transport.call(self._stub.Update, request, f"update the limits of container {container_id}")

    async def metrics(self, *container_ids: str) -> Mapping[str, TaskMetrics]:
        """Return the metrics of the given tasks, or of all tasks. Tasks that no longer exist are omitted."""
        request = pb.MetricsRequest(filters=[f"id=={json.dumps(name)}" for name in container_ids])
        response = await self._transport.call(self._stub.Metrics, request, "read task metrics", SLOW_TIMEOUT_S)
        return {
            metric.id: decode_metrics(metric.id, to_unix_time(metric.timestamp), metric.data)
            for metric in response.metrics
        }


def _check_streams(container_id: str, stdin: str, stdout: str, stderr: str, *, terminal: bool) -> None:
    """Reject an incomplete set of stdio paths early; the shim would only fail when the process starts."""
    if (stdin or stdout or stderr) and not (stdout and (stderr or terminal)):
        raise invalid(
            f"container {container_id} has an incomplete set of standard streams; set both stdout and stderr, or "
            "neither"
        )


def _describe_process(container_id: str, exec_id: str) -> str:
    return f"process {exec_id} of container {container_id}" if exec_id else f"container {container_id}"


def _process_from_proto(message: task_pb2.Process, container_id: str, exec_id: str) -> Process:
    status = _STATUS.get(message.status, ProcessStatus.UNKNOWN)
    stopped = status is ProcessStatus.STOPPED
    return Process(
        container_id=container_id,
        exec_id=exec_id,
        pid=message.pid,
        status=status,
        stdin=message.stdin,
        stdout=message.stdout,
        stderr=message.stderr,
        terminal=message.terminal,
        exited=ProcessExit(message.exit_status, to_unix_time(message.exited_at)) if stopped else None,
    )


def decode_metrics(container_id: str, at_s: float, data: Any) -> TaskMetrics:
    """Decode the metrics in `data`. They are all zero if its type is unknown."""
    if data.type_url.endswith("io.containerd.cgroups.v1.Metrics"):
        return _from_cgroup_v1(container_id, at_s, metrics_v1_pb2.Metrics.FromString(data.value))
    if data.type_url.endswith("io.containerd.cgroups.v2.Metrics"):
        return _from_cgroup_v2(container_id, at_s, metrics_v2_pb2.Metrics.FromString(data.value))
    return TaskMetrics(container_id, at_s)


def _from_cgroup_v1(container_id: str, at_s: float, metrics: metrics_v1_pb2.Metrics) -> TaskMetrics:
    entries = metrics.blkio.io_service_bytes_recursive
    return TaskMetrics(
        container_id=container_id,
        at_s=at_s,
        cpu_ns=metrics.cpu.usage.total,
        memory_bytes=metrics.memory.usage.usage,
        memory_limit_bytes=_normalize_limit(metrics.memory.usage.limit),
        memory_cache_bytes=metrics.memory.total_inactive_file,
        pids=metrics.pids.current,
        pids_limit=_normalize_limit(metrics.pids.limit),
        read_bytes=_sum_io_bytes(entries, "read"),
        written_bytes=_sum_io_bytes(entries, "write"),
        oom_kills=metrics.memory_oom_control.oom_kill,
        cpu_kernel_ns=metrics.cpu.usage.kernel,
        cpu_user_ns=metrics.cpu.usage.user,
        cpu_periods=metrics.cpu.throttling.periods,
        throttled_periods=metrics.cpu.throttling.throttled_periods,
        throttled_ns=metrics.cpu.throttling.throttled_time,
    )


def _from_cgroup_v2(container_id: str, at_s: float, metrics: metrics_v2_pb2.Metrics) -> TaskMetrics:
    return TaskMetrics(
        container_id=container_id,
        at_s=at_s,
        cpu_ns=metrics.cpu.usage_usec * 1000,
        memory_bytes=metrics.memory.usage,
        memory_limit_bytes=_normalize_limit(metrics.memory.usage_limit),
        memory_cache_bytes=metrics.memory.inactive_file,
        pids=metrics.pids.current,
        pids_limit=_normalize_limit(metrics.pids.limit),
        read_bytes=sum(entry.rbytes for entry in metrics.io.usage),
        written_bytes=sum(entry.wbytes for entry in metrics.io.usage),
        oom_kills=metrics.memory_events.oom_kill,
        cpu_kernel_ns=metrics.cpu.system_usec * 1000,
        cpu_user_ns=metrics.cpu.user_usec * 1000,
        cpu_periods=metrics.cpu.nr_periods,
        throttled_periods=metrics.cpu.nr_throttled,
        throttled_ns=metrics.cpu.throttled_usec * 1000,
    )


def _sum_io_bytes(entries: Iterable[metrics_v1_pb2.BlkIOEntry], operation: str) -> int:
    return sum(entry.value for entry in entries if entry.op.lower() == operation)


def _normalize_limit(value: int) -> int:
    return 0 if value >= _NO_LIMIT else value
