"""Moves leadership to a manager that reaches more of the others, while a link between two managers is cut.

Raft keeps a leader for as long as it has a majority. A manager that has lost only its link to that leader then knows of
no leader: it serves no call, and its node's session has to be relayed. With the link between 1 and 3 cut:

    manager   reaches
    1         1 2       the leader, which asks because 3 is silent
    2         1 2 3     all that 1 reaches, and more, so it takes over
    3           2 3

Each transfer reaches strictly more managers, so the transfers terminate. The leader probes too, instead of relying on
Raft's heartbeats: a manager with a stalled disk responds to every probe, and would be silent under any leader.

A link counts only if both ends can connect. Behind a one-way firewall, a manager responds to the leader's Raft messages
but cannot call it, and the only sign is that its node has no direct session. A manager that the leader cannot ask is
presumed able to connect, so with several one-way links only `TRANSFER_PAUSE_S` limits the transfers.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Coroutine, Mapping
from typing import Any, Final, TypeAlias

import grpc.aio
import structlog

from swarmpy.api.v1 import membership_pb2 as pb
from swarmpy.api.v1 import membership_pb2_grpc, node_pb2, node_pb2_grpc
from swarmpy.manager.membership.group import RaftGroup, active_members, responsive_members
from swarmpy.manager.membership.hand_over import TRANSFER_PAUSE_S, can_take_over, hand_over
from swarmpy.manager.membership.loop import LONE_POLL_INTERVAL_S
from swarmpy.manager.raft.types import NO_MEMBER, RaftStatus
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import MANAGERS, NODES
from swarmpy.model.cluster.node import Node
from swarmpy.util.aio.stalls import must_finish
from swarmpy.util.clock import Clock, until_tick_s

# ruff: noqa: N802  # the method has the name that the proto gives it

_log: Final = structlog.get_logger()

POLL_INTERVAL_S: Final = 0.25
PROBE_TIMEOUT_S: Final = 1.0
CONFIRMATIONS: Final = 2
"""How many consecutive polls must choose the same successor before a transfer. One poll is not enough, because a
manager that is starting becomes reachable for its peers one at a time."""

Probe: TypeAlias = Callable[[str], Coroutine[Any, Any, frozenset[int]]]
"""Returns the members that the manager at an address reaches, including itself; none if it does not respond."""


def managers_to_probe(nodes: Collection[Node], status: RaftStatus, is_silent: Callable[[str], bool]) -> dict[int, str]:
    """Return the addresses of the responding voters, by member id.

    The result is empty unless some manager is silent and another manager could take over leadership.
    """
    voters = frozenset(status.conf.voters)
    if voters <= active_members(status) and not any(is_silent(node.id) for node in nodes):
        return {}
    responsive = voters & responsive_members(status)
    probed = [
        (node, manager) for node in nodes if (manager := node.manager) is not None and manager.raft_id in responsive
    ]
    has_successor = any(can_take_over(node) and manager.raft_id != status.member_id for node, manager in probed)
    return {manager.raft_id: manager.addr for _, manager in probed} if has_successor else {}


def better_leader(status: RaftStatus, reached: Mapping[int, Collection[int]], candidates: Collection[int]) -> int:
    """Return the member id of a better-connected leader; 0 if there is none.

    A candidate qualifies if it reaches every voter that the leader reaches, and at least one more. The best-connected
    such candidate is chosen.
    """
    members = frozenset(status.conf.voters)
    reports = {member_id: members.intersection(peers) for member_id, peers in reached.items() if peers}
    if status.member_id not in reports:
        return NO_MEMBER
    reports[status.member_id] |= active_members(status) & members
    voters = {
        member_id: {peer for peer in peers if member_id in reports.get(peer, members)}
        for member_id, peers in reports.items()
    }
    own = voters[status.member_id]
    better = (member_id for member_id in sorted(voters) if member_id in candidates and voters[member_id] > own)
    return max(better, key=lambda member_id: len(voters[member_id]), default=NO_MEMBER)


class LinkMonitor:
    """Transfers leadership to a manager that can reach more of the other managers.

    One instance serves all of a manager's terms, so that the pause between transfers survives the end of a term.

    Args:
        is_silent: returns whether the node with this id has no direct session or an overdue heartbeat.
    """

    def __init__(
        self, store: Store, raft: RaftGroup, clock: Clock, probe: Probe, is_silent: Callable[[str], bool]
    ) -> None:
        self._store, self._raft, self._clock, self._probe = store, raft, clock, probe
        self._is_silent = is_silent
        self._paused_until_s = clock.monotonic()

    async def run(self) -> None:
        """Poll until cancelled."""
        successor, count = NO_MEMBER, 0
        while True:
            is_alone = len(self._raft.status().conf.voters) == 1
            interval_s = until_tick_s(self._clock, LONE_POLL_INTERVAL_S) if is_alone else POLL_INTERVAL_S
            await self._clock.sleep(max(interval_s, self._paused_until_s - self._clock.monotonic()))
            candidate = NO_MEMBER if is_alone else await self._find_successor()
            count = count + 1 if candidate == successor else 1
            successor = candidate
            if successor and count >= CONFIRMATIONS:
                self._paused_until_s = self._clock.monotonic() + TRANSFER_PAUSE_S
                count = 0
                await hand_over(self._raft, f"member {successor} reaches managers that this one cannot", successor)

    @must_finish
    async def _find_successor(self) -> int:
        managers = self._store.view().find(NODES, "group", MANAGERS)
        candidates = {node.manager.raft_id for node in managers if node.manager and can_take_over(node)}
        addresses = managers_to_probe(managers, self._raft.status(), self._is_silent)
        async with asyncio.TaskGroup() as group:
            probes = {member_id: group.create_task(self._probe(addr)) for member_id, addr in addresses.items()}
        reached = {member_id: probe.result() for member_id, probe in probes.items()}
        return better_leader(self._raft.status(), reached, candidates)


class LinkProber(membership_pb2_grpc.ManagerLinksServicer):
    """The client and the server of `ProbeManagers`.

    Args:
        address: this manager's `host:port`.
        channel: returns the channel to the manager at an address.
    """

    def __init__(self, store: Store, address: str, channel: Callable[[str], grpc.aio.Channel]) -> None:
        self._store, self._address, self._channel = store, address, channel

    async def reached_from(self, address: str) -> frozenset[int]:
        """Return the ids of the Raft members that the manager at `address` can reach; empty if it does not respond."""
        request = pb.ProbeManagersRequest()
        if address == self._address:
            return frozenset((await self.ProbeManagers(request, None)).member_ids)
        stub = membership_pb2_grpc.ManagerLinksStub(self._channel(address))
        try:
            return frozenset((await stub.ProbeManagers(request, timeout=2 * PROBE_TIMEOUT_S)).member_ids)
        except grpc.aio.AioRpcError as error:
            _log.debug("manager_probe_failed", address=address, reason=error.details())
            return frozenset()

    async def ProbeManagers(self, request: pb.ProbeManagersRequest, context: Any) -> pb.ProbeManagersResponse:
        managers = [node.manager for node in self._store.view().find(NODES, "group", MANAGERS) if node.manager]
        async with asyncio.TaskGroup() as group:
            checks = {manager.raft_id: group.create_task(self._responds(manager.addr)) for manager in managers}
        return pb.ProbeManagersResponse(member_ids=[member_id for member_id, check in checks.items() if check.result()])

    async def _responds(self, address: str) -> bool:
        if address == self._address:
            return True
        stub = node_pb2_grpc.HealthStub(self._channel(address))
        try:
            await stub.Check(node_pb2.HealthRequest(), timeout=PROBE_TIMEOUT_S, wait_for_ready=True)
        except grpc.aio.AioRpcError:
            return False
        return True
