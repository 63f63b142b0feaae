"""The LocalNode gRPC service on node.sock: operations on this node, whether or not it is in a cluster."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Any, cast

from swarmpy.api.v1 import node_pb2 as pb
from swarmpy.api.v1 import node_pb2_grpc, types_pb2
from swarmpy.daemon.node_address import is_local_address
from swarmpy.errors import invalid, locked
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.node import NodeDescription
from swarmpy.model.states import Availability
from swarmpy.reasons import Reason
from swarmpy.rpc.convert import from_proto, to_proto
from swarmpy.util.addresses import Address
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.membership.addresses import AddressOptions, resolve_addresses
from swarmpy.worker.membership.membership import Membership

if TYPE_CHECKING:
    from swarmpy.worker.oci.inputs import NodeContainerFeatures

# ruff: noqa: N802  # the methods have the names that the proto gives them


class LocalNodeServicer(node_pb2_grpc.LocalNodeServicer):
    """Translates LocalNode RPCs into calls to `Membership`."""

    def __init__(
        self,
        node_env: NodeEnvironment,
        membership: Membership,
        describe: Callable[[], Awaitable[NodeDescription]],
        problems: Callable[[], Iterable[str]],
        stop_containers: Callable[[], Awaitable[tuple[str, ...]]],
        container_features: Callable[[], NodeContainerFeatures | None],
    ) -> None:
        """
        Args:
            describe: returns the node description; also works outside a cluster.
            problems: returns the known problems that affect the node's containers.
            stop_containers: stops standalone containers at shutdown and returns the names of those still running.
            container_features: returns None if the node runs no containers.
        """
        self._container_features = container_features
        self._stop_containers = stop_containers
        self._problems = problems
        self._node_env = node_env
        self._membership = membership
        self._describe = describe

    async def Info(self, request: pb.InfoRequest, context: Any) -> pb.InfoResponse:
        response = pb.InfoResponse(state="inactive", addr=self._node_env.addr, data_addr=self._node_env.data_addr)
        identity, member = self._membership.identity, self._membership.member
        description = await (self._describe if member is None else member.describer.describe)()
        response.description.CopyFrom(cast(types_pb2.NodeDescription, to_proto(description)))
        response.problems.extend(self._problems())
        if (features := self._container_features()) is not None:
            response.unsupported_limits.extend(sorted(features.unsupported_limits))
            response.apparmor_profile = features.apparmor
        if identity is None:
            return response
        response.node_id = identity.node_id
        response.cluster_id = identity.cluster_id
        response.role = cast(types_pb2.NodeRole.ValueType, int(identity.role))
        response.state = "joining"
        if identity.is_locked:
            response.state, response.error = "locked", locked().message
            response.error_reason = Reason.SWARM_LOCKED.value
        response.managers.extend(identity.managers)
        response.metrics_addr = str(metrics := self._node_env.metrics_address)
        if not is_local_address(metrics.host):
            response.problems.append(
                f"metrics cannot be scraped while this machine lacks the address {metrics.host}: check [metrics] in "
                "node.toml"
            )
        if member is None:
            return response
        if not identity.is_locked:
            response.state = "connected" if member.session.connected_to else "disconnected"
            if (problem := member.problem) is not None:
                response.error, response.error_reason = problem.message, problem.reason.value
        if waiting := member.runner.describe_waiting_tasks():
            response.waiting_tasks = waiting
            response.problems.append(waiting)
        hello = member.endpoints.hello
        if hello is not None and hello.dns_port:
            response.dns_addr = str(Address(hello.dns_address, hello.dns_port))
        response.missing.update({str(capability): reason for capability, reason in member.machine.missing.items()})
        response.problems.extend((*member.endpoints.problems.values(), *member.edge.problems))
        return response

    async def Init(self, request: pb.InitRequest, context: Any) -> pb.InitResponse:
        addresses = await resolve_addresses(
            AddressOptions(request.advertise_addr, request.listen_addr, request.data_path_addr)
        )
        spec = from_proto(request.spec, ClusterSpec)
        use_mesh = request.use_mesh if request.HasField("use_mesh") else None
        identity, token = await self._membership.init(
            spec, Availability(request.availability), addresses, use_mesh=use_mesh
        )
        return pb.InitResponse(
            node_id=identity.node_id,
            cluster_id=identity.cluster_id,
            worker_token=token,
            addr=identity.advertise_addr,
            next_data_addr=self._membership.next_data_addr,
        )

    async def Join(self, request: pb.JoinRequest, context: Any) -> pb.JoinResponse:
        identity = await self._membership.join(
            request.remote_addr,
            request.token,
            await resolve_addresses(
                AddressOptions(request.advertise_addr, request.listen_addr, request.data_path_addr)
            ),
            join_addr=request.join_addr,
            availability=Availability(request.availability),
            request_id=request.request_id,
        )
        role = cast(types_pb2.NodeRole.ValueType, int(identity.role))
        return pb.JoinResponse(node_id=identity.node_id, role=role, next_data_addr=self._membership.next_data_addr)

    async def ForceNewCluster(self, request: pb.ForceNewClusterRequest, context: Any) -> pb.ForceNewClusterResponse:
        addresses = await resolve_addresses(AddressOptions(request.advertise_addr, request.listen_addr))
        identity, kept = await self._membership.force_new_cluster(addresses)
        return pb.ForceNewClusterResponse(node_id=identity.node_id, cluster_id=identity.cluster_id, kept=kept)

    async def Unlock(self, request: pb.UnlockRequest, context: Any) -> pb.UnlockResponse:
        await self._membership.unlock(request.unlock_key)
        return pb.UnlockResponse()

    async def Reconnect(self, request: pb.ReconnectRequest, context: Any) -> pb.ReconnectResponse:
        addresses = await resolve_addresses(AddressOptions(request.advertise_addr))
        await self._membership.reconnect(request.manager_addr, addresses.advertise)
        return pb.ReconnectResponse()

    async def Restore(self, requests: AsyncIterator[pb.RestoreRequest], context: Any) -> pb.RestoreResponse:
        first = await anext(requests, None)
        if first is None:
            raise invalid("the request contains no snapshot; send the file's contents in chunks")

        async def chunks() -> AsyncIterator[bytes]:
            yield first.chunk
            async for request in requests:
                yield request.chunk

        addresses = await resolve_addresses(AddressOptions(first.advertise_addr, first.listen_addr))
        identity, kept = await self._membership.restore(chunks(), addresses, is_drill=first.is_drill)
        return pb.RestoreResponse(
            node_id=identity.node_id, cluster_id=identity.cluster_id, addr=identity.advertise_addr, kept=kept
        )

    async def StopTasks(self, request: pb.StopTasksRequest, context: Any) -> pb.StopTasksResponse:
        member = self._membership.member
        left = () if member is None else await member.departure.stop_tasks(request.within_s)
        return pb.StopTasksResponse(left=(*left, *await self._stop_containers()))

    async def Leave(self, request: pb.LeaveRequest, context: Any) -> pb.LeaveResponse:
        await self._membership.leave(force=request.force)
        return pb.LeaveResponse(next_data_addr=self._membership.next_data_addr)
