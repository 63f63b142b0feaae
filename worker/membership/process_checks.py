"""Periodic checks of the node's other processes, which swarmpyd restarts if they exit, but not if they hang."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing, suppress
from typing import Any, Final, TypeAlias

import grpc

from swarmpy.api.v1 import control_pb2, control_pb2_grpc
from swarmpy.daemon.child import FAILED, RUNNING
from swarmpy.daemon.client import AsyncSupervisorClient, socket_path
from swarmpy.daemon.settings import DATAPLANE, MANAGER, TASKHOST, WORKER
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.cluster.activities import Activity
from swarmpy.rpc.dial import unix_channel
from swarmpy.util.clock import Clock, until_tick_s
from swarmpy.worker.concurrency.activities import attempt
from swarmpy.worker.machine.host import NodeEnvironment

INTERVAL_S: Final = 30.0
MAX_CRASHES: Final = 5
"""How many crashes in a row are a fault. swarmpyd forgets them once the process has stayed up."""
_DEADLINE_S: Final = 10.0

ProcessReports: TypeAlias = Mapping[str, Mapping[str, Any]]


async def read_processes(node_env: NodeEnvironment) -> ProcessReports:
    """Return swarmpyd's report of each process, by name."""
    with closing(AsyncSupervisorClient(socket_path(node_env.state_dir))) as supervisor:
        processes: ProcessReports = (await supervisor.call("status"))["processes"]
    return processes


async def read_snapshot_problem(node_env: NodeEnvironment) -> str | None:
    """Return why this node's manager cannot save a snapshot, or None if the manager does not respond."""
    async with unix_channel(node_env.control_socket) as channel:
        stub, request = control_pb2_grpc.ControlStub(channel), control_pb2.GetConsensusRequest()
        try:
            return str((await stub.GetConsensus(request, timeout=_DEADLINE_S)).snapshot_problem)
        except grpc.RpcError:  # the leader reports a manager that is unreachable
            return None


class ProcessChecks:
    """Records each check as an attempt at an `Activity`.

    Args:
        data_plane_counters: returns None if the data plane does not respond.
        ping_task_host: raises `SwarmError` if the task host does not respond.
    """

    def __init__(
        self,
        processes: Callable[[], Awaitable[ProcessReports]],
        snapshot_problem: Callable[[], Awaitable[str | None]],
        data_plane_counters: Callable[[], Awaitable[object | None]],
        ping_task_host: Callable[[], Awaitable[object]],
        clock: Clock,
    ) -> None:
        self._processes, self._snapshot_problem = processes, snapshot_problem
        self._data_plane_counters, self._ping_task_host, self._clock = data_plane_counters, ping_task_host, clock

    async def run(self) -> None:
        while True:
            processes: ProcessReports = {}
            with suppress(SwarmError), attempt(Activity.SUPERVISOR):
                processes = await self._processes()
            for activity, name in ((Activity.WORKER, WORKER), (Activity.MANAGER, MANAGER)):
                with suppress(SwarmError), attempt(activity, f"process {name}"):
                    _require_stable(processes.get(name, {}))
            await self._clock.sleep(until_tick_s(self._clock, INTERVAL_S))
            async with asyncio.TaskGroup() as group:
                group.create_task(self._check_data_plane(processes.get(DATAPLANE, {})))
                group.create_task(self._check_task_host(processes.get(TASKHOST, {})))
                if processes.get(MANAGER, {}).get("state") == RUNNING:
                    group.create_task(self._check_snapshots())

    async def _check_data_plane(self, process: Mapping[str, Any]) -> None:
        with suppress(SwarmError), attempt(Activity.DATA_PLANE, f"process {DATAPLANE}"):
            _require_stable(process)
            if await self._data_plane_counters() is None:
                raise precondition("it does not respond")

    async def _check_task_host(self, process: Mapping[str, Any]) -> None:
        with suppress(SwarmError), attempt(Activity.TASK_HOST, f"process {TASKHOST}"):
            _require_stable(process)
            await self._ping_task_host()

    async def _check_snapshots(self) -> None:
        if (problem := await self._snapshot_problem()) is not None:
            with suppress(SwarmError), attempt(Activity.SNAPSHOTS):
                if problem:
                    raise precondition(problem)


def _require_stable(process: Mapping[str, Any]) -> None:
    if process.get("state") == FAILED:
        raise precondition(f"it does not start: {process['error']}")
    if (crashes := process.get("crashes", 0)) >= MAX_CRASHES:
        raise precondition(f"it has crashed {crashes} times in a row; last time: {process['last_exit']}")
