"""The notice to the leader that swarmpyd is stopping while the node's tasks keep running."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from typing import Final

import grpc
import structlog

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.api.v1 import dispatcher_pb2_grpc
from swarmpy.daemon.client import AsyncSupervisorClient, socket_path
from swarmpy.errors import SwarmError
from swarmpy.linux.systemd import is_machine_shutting_down
from swarmpy.rpc.dial import PING_S, manager_channel
from swarmpy.rpc.status import TO_ANY_LEADER, to_error
from swarmpy.security.identity import Identity
from swarmpy.util.clock import Clock
from swarmpy.util.retry import retry

# These two timeouts add up to less than the 10 s after which the supervisor kills the worker.
_QUERY_TIMEOUT_S: Final = 1.5
_NOTICE_TIMEOUT_S: Final = 4.0
_RETRY_DELAY_S: Final = 0.2
_log: Final = structlog.get_logger()


async def announce_restart(state_dir: Path, identity: Identity, clock: Clock) -> None:
    """If the node's tasks will keep running while swarmpyd is stopped, ask the leader to wait for the node to return.

    Call this after the session with the managers has ended.
    """
    if not await _tasks_keep_running(state_dir):
        return
    deadline_s = clock.monotonic() + _NOTICE_TIMEOUT_S
    errors = []
    # Ask all managers at once: there is no time to wait for one that is unreachable.
    async with asyncio.TaskGroup() as group:
        calls = [group.create_task(_notify(identity, address, clock, deadline_s)) for address in identity.managers]
        for call in asyncio.as_completed(calls):
            if not (error := await call):
                for other in calls:
                    other.cancel()
                _log.info("restart_announced")
                return
            errors.append(error)
    _log.warning("restart_not_announced", errors=errors, consequence="the node may be marked down")


async def _tasks_keep_running(state_dir: Path) -> bool:
    """Return whether swarmpyd is stopping while its tasks keep running and the machine stays up."""
    supervisor = AsyncSupervisorClient(socket_path(state_dir), timeout_s=_QUERY_TIMEOUT_S)
    try:
        status = await supervisor.call("status")
    except SwarmError as error:
        _log.info("supervisor_status_failed", error=error.message)
        return False
    finally:
        supervisor.close()
    if not (status.get("stopping") and status.get("keeps_tasks")):
        return False
    return not await asyncio.to_thread(is_machine_shutting_down, os.environ, _QUERY_TIMEOUT_S)


async def _notify(identity: Identity, address: str, clock: Clock, deadline_s: float) -> str:
    """Announce this node's restart to the leader, through the manager at `address`. Retry until `deadline_s`.

    Return the message of the last error, or "" on success.
    """

    async def announce() -> None:
        async with manager_channel(identity, address, PING_S) as channel:
            stub = dispatcher_pb2_grpc.DispatcherStub(channel)
            timeout_s = deadline_s - clock.monotonic()
            try:
                await stub.AnnounceRestart(pb.AnnounceRestartRequest(), timeout=timeout_s, metadata=TO_ANY_LEADER)
            except grpc.aio.AioRpcError as error:
                raise to_error(error) from error

    try:
        await retry(announce, clock, delay_s=_RETRY_DELAY_S, timeout_s=deadline_s - _RETRY_DELAY_S - clock.monotonic())
    except SwarmError as error:
        return f"{address}: {error.message}"
    return ""
