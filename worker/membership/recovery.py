"""Disaster recovery with this node as the only manager, after quorum loss or from a snapshot file.

The worker writes an order file that the manager executes at its next start; see `swarmpy.manager.recovery`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

import grpc
import msgspec

from swarmpy.api.v1 import control_pb2, control_pb2_grpc
from swarmpy.backup.snapshot.format import SnapshotHeader
from swarmpy.backup.snapshot.writer import SnapshotFileWriter
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.cluster.recovery import (
    ORDER_FILE,
    REPORT_FILE,
    STATE_FILE,
    RecoveryKind,
    RecoveryOrder,
    RecoveryReport,
)
from swarmpy.rpc.dial import unix_channel
from swarmpy.rpc.status import to_error
from swarmpy.util.clock import Clock
from swarmpy.util.files import write_atomic
from swarmpy.util.ids import RandomBytes, new_id
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.membership.manager_process import ManagerProcess

DEADLINE_S: Final = 100.0
"""Recovery timeout. Rewriting a state with a million tasks takes well under a minute."""
QUERY_TIMEOUT_S: Final = 5.0
POLL_INTERVAL_S: Final = 0.05


class ClusterRecovery:
    """Drives this node's manager through a forced new cluster or a snapshot restore."""

    def __init__(
        self, node_env: NodeEnvironment, manager: ManagerProcess, clock: Clock, random_bytes: RandomBytes
    ) -> None:
        self._node_env, self._manager, self._clock, self._random_bytes = node_env, manager, clock, random_bytes

    async def check_no_leader(self) -> str:
        """Check that the cluster has no leader. Return a warning if that cannot be confirmed, else an empty string.

        Raises:
            SwarmError: FAILED_PRECONDITION if there is a leader.
        """
        try:
            async with asyncio.timeout(QUERY_TIMEOUT_S):
                response = await self._get_consensus()
        except TimeoutError:
            return _unconfirmed_warning("it is not responding")
        except SwarmError as error:
            return _unconfirmed_warning(error.message)
        if not response.leader_id:
            return ""
        leader = next((m for m in response.members if m.member_id == response.leader_id), None)
        name = (leader.hostname if leader is not None else "") or response.leader_addr or f"member {response.leader_id}"
        raise precondition(
            f"manager {name} is the swarm's leader, so no recovery is needed: --force-new-cluster is for a swarm "
            "whose managers have lost quorum; if quorum was lost only seconds ago, try again"
        )

    async def force(self, *, is_stopped: bool = False) -> tuple[str, ...]:
        """Restart the manager as a single-member cluster. Return messages for the user about what state survived.

        Args:
            is_stopped: swarmpyd does not run the manager, as on a clone.

        Raises:
            SwarmError: FAILED_PRECONDITION if the manager refuses; UNAVAILABLE if it does not come up in time.
        """
        order = RecoveryOrder(id=new_id(self._random_bytes), kind=RecoveryKind.FORCE)
        self._write_order(order)
        try:
            await (self._manager.run() if is_stopped else self._manager.restart())
            return await self._wait_for_report(order)
        finally:
            # Delete the recovery request, so that the manager does not execute it at a later start, when there may be a
            # quorum again.
            self._order_path.unlink(missing_ok=True)

    async def receive(self, chunks: AsyncIterator[bytes]) -> SnapshotHeader:
        """Store and verify an uploaded snapshot file for the manager, and return its header.

        Raises:
            SwarmError: CORRUPT, FAILED_PRECONDITION or RESOURCE_EXHAUSTED if it is unusable or cannot be stored.
        """
        self._manager.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with SnapshotFileWriter(self._manager.directory / STATE_FILE) as writer:
            async for chunk in chunks:
                await asyncio.to_thread(writer.write, chunk)
            verified = await asyncio.to_thread(writer.finish)
        return verified.header

    async def restore(self, *, is_drill: bool = False) -> tuple[str, ...]:
        """Start the manager from the uploaded snapshot. Return messages for the user about what was restored.

        Raises:
            SwarmError: FAILED_PRECONDITION if the manager refuses; UNAVAILABLE if it does not come up in time.
        """
        order = RecoveryOrder(
            id=new_id(self._random_bytes),
            kind=RecoveryKind.RESTORE,
            hostname=self._node_env.hostname,
            is_drill=is_drill,
        )
        self._write_order(order)
        await self._manager.run()
        return await self._wait_for_report(order)

    @property
    def _order_path(self) -> Path:
        return self._manager.directory / ORDER_FILE

    def _write_order(self, order: RecoveryOrder) -> None:
        write_atomic(self._order_path, msgspec.msgpack.encode(order))

    async def _wait_for_report(self, order: RecoveryOrder) -> tuple[str, ...]:
        """Wait until the manager has carried out the recovery request `order`, and is serving."""
        path = self._manager.directory / "raft" / REPORT_FILE
        try:
            async with asyncio.timeout(DEADLINE_S):
                while True:
                    # Read the recovery report before checking that the manager serves. In the other order, the check
                    # could be answered by the old manager process, from before the restart.
                    report = _read_report(path)
                    if await self._manager.is_serving() and report is not None and report.order_id == order.id:
                        return report.kept
                    await self._clock.sleep(POLL_INTERVAL_S)
        except TimeoutError as error:
            raise SwarmError(
                Code.UNAVAILABLE,
                f"the manager is not serving after {DEADLINE_S:g} s: see the log of swarmpyd",
                retryable=False,
            ) from error

    async def _get_consensus(self) -> control_pb2.GetConsensusResponse:
        async with unix_channel(self._node_env.control_socket) as channel:
            stub = control_pb2_grpc.ControlStub(channel)
            try:
                response: control_pb2.GetConsensusResponse = await stub.GetConsensus(
                    control_pb2.GetConsensusRequest(), timeout=QUERY_TIMEOUT_S
                )
            except grpc.RpcError as error:
                raise to_error(error) from error
        return response


def _read_report(path: Path) -> RecoveryReport | None:
    try:
        return msgspec.msgpack.decode(path.read_bytes(), type=RecoveryReport)
    except FileNotFoundError:
        return None


def _unconfirmed_warning(reason: str) -> str:
    return (
        f"warning: could not ask this node's manager whether the swarm has a leader ({reason}); if it does, there "
        "are now two swarms: stop the other managers"
    )
