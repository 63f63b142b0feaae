"""Client calls for the local node, whether or not it is in a cluster."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable
from typing import TYPE_CHECKING, Final

from swarmpy.api.v1 import node_pb2 as pb
from swarmpy.api.v1 import types_pb2
from swarmpy.client.call import Caller
from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.node import NodeDescription
from swarmpy.model.cluster.node_info import NodeInfo
from swarmpy.model.states import Availability, NodeRole
from swarmpy.rpc.convert import fill, from_proto

if TYPE_CHECKING:
    from swarmpy.api.v1.node_pb2_grpc import LocalNodeAsyncStub  # exists only in the type stubs

    # These import all kinds of objects, which `info` does not need.
    from swarmpy.client.results import Initialised, Joined, Recovered
    from swarmpy.model.cluster.cluster import ClusterSpec

CHANGE_TIMEOUT_S: Final = 60.0
"""The timeout of `unlock`, `reconnect` and `leave`, and of the wait for the node to restart."""
START_TIMEOUT_S: Final = 360.0
"""The timeout of calls that start a manager, which can take minutes on a busy host. The node times out first."""
ANSWER_TIMEOUT_S: Final = 5.0
"""The margin added to a call's timeout beyond the time allowed for its work."""
USERS_CONTAINERS_S: Final = 65.0
"""The time that a worker gives standalone containers to stop at shutdown, after the service tasks."""
RECOVERY_TIMEOUT_S: Final = 120.0
"""The timeout of a recovery, in which the manager reads and rewrites its whole state."""
_RESTART_POLL_INTERVAL_S: Final = 0.1


class LocalNode:
    """Operations on the local node, available as `client.node`."""

    def __init__(self, stub: LocalNodeAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def info(self, *, timeout_s: float | None = None) -> NodeInfo:
        """Return this node's description and status."""
        response = await self._call(self._stub.Info, pb.InfoRequest(), timeout_s)
        return NodeInfo(
            node_id=response.node_id,
            cluster_id=response.cluster_id,
            role=NodeRole(response.role),
            state=response.state,
            error=response.error,
            addr=response.addr,
            data_addr=response.data_addr,
            managers=tuple(response.managers),
            description=from_proto(response.description, NodeDescription),
            dns_addr=response.dns_addr,
            metrics_addr=response.metrics_addr,
            missing=dict(response.missing),
            problems=tuple(response.problems),
            error_reason=response.error_reason,
            unsupported_limits=tuple(response.unsupported_limits),
            apparmor_profile=response.apparmor_profile,
            waiting_tasks=response.waiting_tasks,
        )

    async def init(
        self,
        spec: ClusterSpec,
        *,
        use_mesh: bool | None = True,
        advertise_addr: str = "",
        listen_addr: str = "",
        data_path_addr: str = "",
        availability: Availability = Availability.ACTIVE,
        timeout_s: float = START_TIMEOUT_S,
    ) -> Initialised:
        """Make this node the first manager of a new cluster.

        Args:
            use_mesh: applies if `spec` has no mesh. True adds one if the node runs as root on an address other than
                loopback, False declines it, and None creates none but leaves the choice open.
            advertise_addr: host or host:port; empty takes the node's address and port 2377.
        """
        from swarmpy.client.results import Initialised

        request = pb.InitRequest(
            use_mesh=use_mesh,
            request_id=self._call.request_id(),
            advertise_addr=advertise_addr,
            listen_addr=listen_addr,
            data_path_addr=data_path_addr,
            availability=types_pb2.Availability.ValueType(availability),
        )
        request.spec.SetInParent()
        fill(request.spec, spec)
        response = await self._call(self._stub.Init, request, timeout_s)
        await self._wait_for_restart(response.next_data_addr, "connected")
        return Initialised(
            node_id=response.node_id,
            cluster_id=response.cluster_id,
            worker_token=response.worker_token,
            addr=response.addr,
        )

    async def join(
        self,
        remote_addr: str,
        token: str,
        *,
        join_addr: str = "",
        advertise_addr: str = "",
        listen_addr: str = "",
        data_path_addr: str = "",
        availability: Availability = Availability.ACTIVE,
        timeout_s: float = START_TIMEOUT_S,
    ) -> Joined:
        """Join the cluster of the manager at `remote_addr` (host:port). `token` determines the role.

        Args:
            join_addr: the manager's bootstrap address, if it is not the port next to that of `remote_addr`.
        """
        from swarmpy.client.results import Joined

        request = pb.JoinRequest(
            request_id=self._call.request_id(),
            remote_addr=remote_addr,
            join_addr=join_addr,
            token=token,
            advertise_addr=advertise_addr,
            listen_addr=listen_addr,
            data_path_addr=data_path_addr,
            availability=types_pb2.Availability.ValueType(availability),
        )
        response = await self._call(self._stub.Join, request, timeout_s)
        await self._wait_for_restart(response.next_data_addr, "connected")
        return Joined(node_id=response.node_id, role=NodeRole(response.role))

    async def force_new_cluster(
        self, *, advertise_addr: str = "", listen_addr: str = "", timeout_s: float = RECOVERY_TIMEOUT_S
    ) -> Recovered:
        """Recover from a lost quorum by making this node's manager the only one, with its current state.

        Args:
            advertise_addr: host or host:port; empty keeps the current one.
        """
        from swarmpy.client.results import Recovered

        request = pb.ForceNewClusterRequest(advertise_addr=advertise_addr, listen_addr=listen_addr)
        response = await self._call(self._stub.ForceNewCluster, request, timeout_s)
        return Recovered(node_id=response.node_id, cluster_id=response.cluster_id, kept=tuple(response.kept))

    async def unlock(self, unlock_key: str, *, timeout_s: float = CHANGE_TIMEOUT_S) -> None:
        """Unlock this node's manager after a restart, and wait until it responds."""
        await self._call(self._stub.Unlock, pb.UnlockRequest(unlock_key=unlock_key), timeout_s)

    async def reconnect(
        self, manager_addr: str = "", *, advertise_addr: str = "", timeout_s: float = CHANGE_TIMEOUT_S
    ) -> None:
        """Tell this node the new address of one of its managers, or its own new address to advertise."""
        request = pb.ReconnectRequest(manager_addr=manager_addr, advertise_addr=advertise_addr)
        await self._call(self._stub.Reconnect, request, timeout_s)

    async def restore(
        self,
        chunks: Callable[[], Iterable[bytes]],
        *,
        advertise_addr: str = "",
        listen_addr: str = "",
        is_drill: bool = False,
        timeout_s: float = RECOVERY_TIMEOUT_S,
    ) -> Recovered:
        """Restore a cluster from a snapshot file, with this node as its only manager.

        Args:
            chunks: returns the file's bytes in chunks of at most a few megabytes; called for each attempt.
            advertise_addr: host or host:port; defaults to the node's address and port 2377.
            is_drill: leave out the alert receivers, run no schedules and confine the tasks, because the original is
                still running.
        """
        from swarmpy.client.results import Recovered

        async def requests() -> AsyncIterator[pb.RestoreRequest]:
            for chunk in chunks():
                yield pb.RestoreRequest(
                    chunk=chunk, advertise_addr=advertise_addr, listen_addr=listen_addr, is_drill=is_drill
                )

        async def send(
            request: Callable[[], AsyncIterator[pb.RestoreRequest]], *, timeout: float | None = None
        ) -> pb.RestoreResponse:
            return await self._stub.Restore(request(), timeout=timeout)

        response = await self._call(send, requests, timeout_s)
        return Recovered(
            node_id=response.node_id, cluster_id=response.cluster_id, kept=tuple(response.kept), addr=response.addr
        )

    async def stop_tasks(self, *, within_s: float) -> tuple[str, ...]:
        """Drain this node's tasks, then stop its standalone containers. Return the names of those still running.

        The node starts nothing until swarmpyd is restarted.

        Args:
            within_s: the time allowed for service tasks; standalone containers get another minute.
        """
        timeout_s = within_s + USERS_CONTAINERS_S + ANSWER_TIMEOUT_S
        response = await self._call(self._stub.StopTasks, pb.StopTasksRequest(within_s=within_s), timeout_s)
        return tuple(response.left)

    async def leave(self, *, force: bool = False, timeout_s: float = CHANGE_TIMEOUT_S) -> None:
        """Leave the cluster; its tasks on this node stop. A manager leaves only with `force`."""
        request = pb.LeaveRequest(request_id=self._call.request_id(), force=force)
        response = await self._call(self._stub.Leave, request, timeout_s)
        await self._wait_for_restart(response.next_data_addr, "inactive")

    async def _wait_for_restart(self, data_addr: str, state: str) -> None:
        """Wait until the node, which restarts to enter or leave a mesh, has this data address and state."""
        clock = self._call.clock
        deadline_s = clock.monotonic() + CHANGE_TIMEOUT_S
        while data_addr:
            try:
                info = await self.info()
            except SwarmError as error:  # a worker that is stopping may fail in any way
                found = error.message
            else:
                if (info.data_addr, info.state) == (data_addr, state):
                    return
                found = info.error or f"it is {info.state} with the data address {info.data_addr}"
            if clock.monotonic() > deadline_s:
                raise SwarmError(
                    Code.DEADLINE_EXCEEDED,
                    f"the node's membership has changed, but its restart with the data address {data_addr} has not "
                    f"finished after {CHANGE_TIMEOUT_S:g} s ({found}): see `swarmpy info` and swarmpyd's log",
                )
            await clock.sleep(_RESTART_POLL_INTERVAL_S)
