"""A minimal worker that only holds a session, so that thousands of them leave the CPU to the managers.

Each has its own certificate and connection, sends heartbeats at the requested period, and reports every assigned task
as running and ready. Like a real worker, it keeps one status batch in flight.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter
from typing import Any, Final

import grpc.aio

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.api.v1 import dispatcher_pb2_grpc, types_pb2
from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.node import NodeDescription
from swarmpy.rpc.dial import PING_S, manager_channel
from swarmpy.rpc.status import to_error
from swarmpy.security.identity import Identity
from swarmpy.worker.session import messages
from swarmpy.worker.session.session import RETRY_CAP_S, ManagerSelector, SessionCall, ping_interval_s

STARTS: Final = "starts"
_HEARTBEAT: Final = messages.heartbeat()


class BareWorker:
    """A session-only worker. `sessions` counts its sessions; task starts are added to `counts`."""

    def __init__(self, identity: Identity, description: NodeDescription, counts: Counter[str]) -> None:
        self._identity, self._description, self._counts = identity, description, counts
        self._managers = identity.managers
        self._running: set[str] = set()
        self._unreported: dict[str, types_pb2.TaskState.ValueType] = {}
        self._sequence = self._acknowledged = 0
        self._heartbeat_due = False
        self._wake = asyncio.Event()
        self._ping_s = PING_S
        self._is_leaving = False
        self._welcomed = asyncio.Event()
        self.sessions = 0
        self.is_connected = False

    async def run(self) -> None:
        """Keep a session open until cancelled."""
        selector = ManagerSelector()
        while True:
            before = self.sessions
            async with manager_channel(self._identity, selector.next(self._managers), self._ping_s) as channel:
                error = await self._run_session(dispatcher_pb2_grpc.DispatcherStub(channel).Session())
            if selector.record_end(error, self._managers, settled=self.sessions > before):
                await asyncio.sleep(random.uniform(0, RETRY_CAP_S))

    async def reconnect(self) -> None:
        """End the session, and wait for the next one."""
        self._is_leaving = True
        self._welcomed.clear()
        self._wake.set()
        await self._welcomed.wait()

    async def _run_session(self, call: SessionCall) -> SwarmError:
        """Run one session, and return the error that ended it."""
        writer = asyncio.create_task(self._write(call))
        try:
            message: Any
            while (message := await call.read()) is not grpc.aio.EOF:
                self._handle_message(message)
        except grpc.RpcError as error:
            return to_error(error)
        finally:
            self.is_connected = False
            writer.cancel()
            await asyncio.wait([writer])
            call.cancel()
        return SwarmError(Code.UNAVAILABLE, "the manager ended the session")

    def _handle_message(self, message: pb.ManagerMessage) -> None:
        match message.WhichOneof("message"):
            case "welcome":
                self._managers = tuple(message.welcome.managers)
                self._sequence = self._acknowledged = 0
                self.sessions += 1
                self.is_connected = True
                self._ping_s, self._is_leaving = ping_interval_s(message.welcome.heartbeat_period_s), False
                self._welcomed.set()
                self._schedule_heartbeat(self.sessions, message.welcome.heartbeat_period_s)
            case "status_ack":
                self._acknowledged = message.status_ack.sequence
            case "assignments":
                self._running.difference_update(message.assignments.removed_tasks)
                for task in message.assignments.tasks:
                    self._apply_assignment(task)
        if self._unreported:
            self._wake.set()

    def _apply_assignment(self, task: pb.AssignedTask) -> None:
        state = min(task.desired_state, types_pb2.TASK_STATE_SHUTDOWN)
        if state > task.state:
            self._unreported[task.id] = state
        if state == types_pb2.TASK_STATE_RUNNING and task.id not in self._running:
            self._running.add(task.id)
            self._counts[STARTS] += 1

    def _schedule_heartbeat(self, session: int, period_s: float) -> None:
        if self.is_connected and session == self.sessions:
            self._heartbeat_due = True
            self._wake.set()
            asyncio.get_running_loop().call_later(period_s, self._schedule_heartbeat, session, period_s)

    async def _write(self, call: SessionCall) -> None:
        addr = self._identity.node_addr
        hello = messages.hello(
            self._description, addr=addr, data_addr=addr, boot_id="bare", statuses={}, applied=(0, ())
        )
        try:
            await call.write(hello)
            while True:
                await self._wake.wait()
                self._wake.clear()
                if self._is_leaving and self.is_connected:
                    await call.done_writing()
                    return
                if self._unreported and self._sequence == self._acknowledged:
                    await call.write(self._build_status_batch())
                if self._heartbeat_due:
                    self._heartbeat_due = False
                    await call.write(_HEARTBEAT)
        except (grpc.RpcError, asyncio.InvalidStateError):
            return  # the stream has ended; the reader gets the reason

    def _build_status_batch(self) -> pb.WorkerMessage:
        self._sequence += 1
        message, now_s = pb.WorkerMessage(status=pb.StatusBatch(sequence=self._sequence)), time.time()
        for task_id, state in self._unreported.items():
            status = message.status.reports.add(task_id=task_id).status
            status.state, status.at = state, now_s
            if state == types_pb2.TASK_STATE_RUNNING:
                status.message, status.pid, status.ready, status.ready_since = (
                    "started",
                    len(self._running),
                    True,
                    now_s,
                )
        self._unreported.clear()
        return message
