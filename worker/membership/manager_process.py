"""Control of this node's manager process: the worker starts, monitors and stops it through swarmpyd."""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import grpc

from swarmpy.api.v1 import control_pb2, control_pb2_grpc, membership_pb2, membership_pb2_grpc, node_pb2_grpc
from swarmpy.api.v1 import node_pb2 as pb
from swarmpy.daemon.client import AsyncSupervisorClient
from swarmpy.daemon.client import socket_path as supervisor_socket
from swarmpy.errors import Code, SwarmError, precondition, unreached
from swarmpy.rpc.dial import manager_channel, unix_channel
from swarmpy.rpc.status import to_error
from swarmpy.security.identity import Identity
from swarmpy.util.bootstrap import startup_error
from swarmpy.util.clock import Clock
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.membership.renewal import ordered_managers

START_DEADLINE_S: Final = 45.0
"""How long the manager's start-up may go without making progress."""
MAX_START_S: Final = 300.0  # shorter than the client's timeout
CONTACT_TIMEOUT_S: Final = 20.0
"""How long a newly joined manager waits to be contacted by another manager."""
STOP_DEADLINE_S: Final = 15.0
LEAVE_DEADLINE_S: Final = 20.0
LEAVE_TOTAL_TIMEOUT_S: Final = 30.0
"""Total timeout for leaving the Raft group. The client's timeout must cover this, plus a minute for stopping tasks."""
POLL_INTERVAL_S: Final = 0.02
CONSENSUS_DEADLINE_S: Final = 5.0  # the manager may wait for a leader before responding


@dataclass(frozen=True, slots=True)
class _StartProgress:
    """The manager's start-up progress: the CPU time it has used, whether it responds, and what is blocking it."""

    worked_ns: int
    answers: bool = False
    hindrance: str = ""


def _cpu_time_ns(pid: int) -> int:
    try:
        return int(Path(f"/proc/{pid}/schedstat").read_text().split()[0])
    except OSError:  # the process has just exited
        return 0


class ManagerProcess:
    """Starts and stops the manager of this node."""

    def __init__(
        self, node_env: NodeEnvironment, clock: Clock, read_cpu_time: Callable[[int], int] = _cpu_time_ns
    ) -> None:
        """
        Args:
            read_cpu_time: returns the CPU time of a process, in nanoseconds.
        """
        self._node_env, self._clock, self._read_cpu_time = node_env, clock, read_cpu_time
        self._uncontacted_since_s: float | None = None

    @property
    def directory(self) -> Path:
        """The manager's state directory."""
        return self._node_env.state_dir / "manager"

    async def start(self, advertise_addr: str = "") -> None:
        """Start the manager and wait until it serves. The wait extends to minutes while its start-up makes progress.

        Args:
            advertise_addr: the `host:port` advertised to the other managers; empty if there are none.

        Raises:
            SwarmError: FAILED_PRECONDITION with the manager's message if it refused to run; UNAVAILABLE on timeout.
        """
        await self._call("set_role", manager=True)
        started_s, progress = self._clock.monotonic(), _StartProgress(0)
        self._uncontacted_since_s = None
        while not await self._poll_until(START_DEADLINE_S, lambda: self._has_started(advertise_addr)):
            before, progress = progress, await self._progress()
            waited_s = self._clock.monotonic() - started_s
            if progress.hindrance or progress == before or waited_s >= MAX_START_S:
                why = progress.hindrance or (
                    "it is waiting for the other managers" if progress.answers else "it is still loading"
                )
                message = f"the manager is not serving after {waited_s:.0f} s: {why}"
                hint = "see `swarmpy swarm status` and the log of swarmpyd"
                raise SwarmError(Code.UNAVAILABLE, f"{message}; {hint}", retryable=False)

    async def _has_started(self, advertise_addr: str) -> bool:
        """Return whether the manager is serving. Raise UNAVAILABLE if it is up but other managers cannot reach it."""
        if await self.is_serving():
            return True
        response, now_s = await self._check_health(), self._clock.monotonic()
        if not advertise_addr or response is None or response.term:
            self._uncontacted_since_s = None
        elif self._uncontacted_since_s is None:
            self._uncontacted_since_s = now_s
        elif now_s - self._uncontacted_since_s >= CONTACT_TIMEOUT_S:
            raise unreached(advertise_addr)
        return False

    async def _progress(self) -> _StartProgress:
        """Return the manager's start-up progress."""
        process = (await self._call("status"))["processes"]["manager"]
        if process["pid"] is None or process["restarts"]:
            return _StartProgress(0, hindrance="it exited and is being restarted")
        if await self._check_health() is not None:
            return _StartProgress(0, answers=True)
        return _StartProgress(self._read_cpu_time(process["pid"]))

    async def wait_until_responsive(self) -> None:
        """Wait until the manager responds, with or without a quorum. Return silently on timeout."""

        async def condition() -> bool:
            return await self.member_id() is not None

        await self._poll_until(START_DEADLINE_S, condition)

    async def run(self) -> None:
        """Start the manager without waiting for it."""
        await self._call("set_role", manager=True)

    async def restart(self) -> None:
        """Restart the manager, so that it reloads changed files such as its certificate."""
        await self._call("restart", process="manager")

    async def stop(self) -> None:
        """Stop the manager and wait for it to exit. Raise UNAVAILABLE on timeout."""
        await self._call("set_role", manager=False)
        if not await self._poll_until(STOP_DEADLINE_S, self._has_exited):
            raise SwarmError(
                Code.UNAVAILABLE, f"the manager has not exited after {STOP_DEADLINE_S:g} s: see the log of swarmpyd"
            )

    async def erase(self) -> None:
        """Stop the manager and delete all its stored state."""
        await self.stop()
        await asyncio.to_thread(shutil.rmtree, self.directory, ignore_errors=True)

    async def leave_raft_group(self, identity: Identity, request_id: Callable[[], str]) -> None:
        """Ask the other managers to remove this one from the Raft group.

        Raises:
            SwarmError: the other managers refused, or none of them responded.
        """
        request = membership_pb2.LeaveManagersRequest(request_id=request_id())
        failure = precondition("this node has no known manager address")
        until_s = self._clock.monotonic() + LEAVE_TOTAL_TIMEOUT_S
        for address in ordered_managers(identity):
            if (left_s := until_s - self._clock.monotonic()) <= 0:
                break
            async with manager_channel(identity, address) as channel:
                stub = membership_pb2_grpc.MembershipStub(channel)
                try:
                    await stub.LeaveManagers(request, timeout=min(LEAVE_DEADLINE_S, left_s))
                except grpc.RpcError as error:
                    failure = to_error(error)
                    if not failure.retryable:
                        raise failure from error
                else:
                    return
        raise failure

    async def has_died(self) -> bool:
        """Return whether the manager has exited since it was first started, even if it was restarted."""
        process = (await self._call("status"))["processes"]["manager"]
        return process["pid"] is None or bool(process["restarts"])

    async def _has_exited(self) -> bool:
        return (await self._call("status"))["processes"]["manager"]["pid"] is None

    async def _poll_until(self, limit_s: float, condition: Callable[[], Awaitable[bool]]) -> bool:
        """Poll a condition for up to `limit_s` and return whether it became true.

        The poll interval grows with the wait, to avoid adding load to a busy machine.
        """
        started_s = self._clock.monotonic()
        while not await condition():
            waited_s = self._clock.monotonic() - started_s
            if waited_s >= limit_s:
                return False
            await self._clock.sleep(max(POLL_INTERVAL_S, waited_s / 20))
        return True

    async def _call(self, op: str, **fields: Any) -> dict[str, Any]:
        client = AsyncSupervisorClient(supervisor_socket(self._node_env.state_dir))
        try:
            return await client.call(op, **fields)
        finally:
            client.close()

    async def member_id(self) -> int | None:
        """Return the manager's Raft member ID, or None if it does not respond."""
        async with unix_channel(self._node_env.control_socket) as channel:
            try:
                stub = control_pb2_grpc.ControlStub(channel)
                response = await stub.GetConsensus(control_pb2.GetConsensusRequest(), timeout=CONSENSUS_DEADLINE_S)
            except grpc.RpcError:
                return None
        return int(response.member_id)

    async def is_serving(self) -> bool:
        """Return whether the manager is serving. Raise FAILED_PRECONDITION with its message if it refused to run."""
        if reason := startup_error.read_startup_error(self._node_env.state_dir / "run", "manager"):
            raise precondition(reason)
        response = await self._check_health()
        return response is not None and response.serving

    async def _check_health(self) -> pb.HealthResponse | None:
        """Return the manager's health response, or None if it does not respond."""
        if not self._node_env.control_socket.exists():
            return None
        async with unix_channel(self._node_env.control_socket) as channel:
            try:
                response: pb.HealthResponse = await node_pb2_grpc.HealthStub(channel).Check(
                    pb.HealthRequest(), timeout=1.0
                )
            except grpc.RpcError:
                return None
        return response
