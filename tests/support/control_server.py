"""Serves a `FakeCluster` on the two sockets of a state directory."""

# ruff: noqa: N802  # the methods are named by the .proto

from __future__ import annotations

from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from pathlib import Path
from types import TracebackType
from typing import Any, Self

import grpc

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import images_pb2, logs_pb2, node_pb2, types_pb2
from swarmpy.api.v1.control_pb2_grpc import ControlServicer, add_ControlServicer_to_server
from swarmpy.api.v1.images_pb2_grpc import ImagesServicer, add_ImagesServicer_to_server
from swarmpy.api.v1.node_pb2_grpc import LocalNodeServicer, add_LocalNodeServicer_to_server
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.node import NodeSpec
from swarmpy.model.spec import ServiceSpec
from swarmpy.model.states import NodeRole, NodeState, TaskState
from swarmpy.reasons import Reason
from swarmpy.registry.reference import parse_reference
from swarmpy.rpc.convert import fill, from_proto
from swarmpy.rpc.status import STALE_KEY, STATUS, to_metadata
from tests.support.control import FakeCluster
from tests.support.control_data import DataCalls
from tests.support.control_keys import KeyCalls
from tests.support.control_networks import NetworkCalls

_NO_VOLUMES = grpc.method_handlers_generic_handler(
    "swarmpy.api.v1.Volumes", {"List": grpc.unary_unary_rpc_method_handler(lambda request, context: b"")}
)


def _quotes(cluster: FakeCluster) -> grpc.GenericRpcHandler:
    def quote(data: bytes, context: Any) -> bytes:
        task_id = logs_pb2.QuoteLogsRequest.FromString(data).ref
        lines = [line.data.decode() for line in cluster.output if line.task_id == task_id]
        return logs_pb2.QuoteLogsResponse(lines=lines).SerializeToString()

    return grpc.method_handlers_generic_handler(
        "swarmpy.api.v1.Logs", {"QuoteLogs": grpc.unary_unary_rpc_method_handler(quote)}
    )


class FakeServer:
    """A context manager that runs the server. With `control=False` it simulates a node that is not a manager."""

    def __init__(self, cluster: FakeCluster, state_dir: Path, *, control: bool = True) -> None:
        run = state_dir / "run"
        run.mkdir(parents=True, exist_ok=True)
        self._cluster = cluster
        self._pool = ThreadPoolExecutor(8)
        self._server = grpc.server(self._pool, interceptors=[_ErrorInterceptor(cluster)])
        add_LocalNodeServicer_to_server(_Local(cluster), self._server)
        images = _Images(cluster)  # type: ignore[abstract]  # only some methods are needed
        add_ImagesServicer_to_server(images, self._server)
        self._server.add_generic_rpc_handlers((_NO_VOLUMES,))
        self._server.add_insecure_port(f"unix:{run / 'node.sock'}")
        if control:
            add_ControlServicer_to_server(_Control(cluster), self._server)
            self._server.add_generic_rpc_handlers((_quotes(cluster),))
            self._server.add_insecure_port(f"unix:{run / 'control.sock'}")

    def __enter__(self) -> Self:
        self._server.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        with self._cluster.changed:
            self._cluster.closed = True
            self._cluster.changed.notify_all()
        self._server.stop(0).wait()
        self._pool.shutdown()


class _ErrorInterceptor(grpc.ServerInterceptor):
    """Records each call, and converts a `SwarmError` to a gRPC status."""

    def __init__(self, cluster: FakeCluster) -> None:
        self._cluster = cluster

    def intercept_service(self, continuation: Any, details: Any) -> Any:
        handler = continuation(details)
        if handler is None:
            return handler
        method = details.method.rpartition("/")[2]
        inner = handler.unary_stream or handler.unary_unary or handler.stream_unary

        def call(request: Any, context: Any) -> Any:
            self._cluster.calls.append((method, request))
            if STALE_KEY in dict(context.invocation_metadata()):
                self._cluster.stale_reads.append(method)
            try:
                if self._cluster.failures and method != "Info":
                    raise self._cluster.failures.pop(0)
                return inner(request, context)
            except SwarmError as error:
                context.set_trailing_metadata(to_metadata(error))
                context.abort(STATUS[error.code], error.message)

        if handler.response_streaming:
            make = grpc.unary_stream_rpc_method_handler
        elif handler.request_streaming:
            make = grpc.stream_unary_rpc_method_handler
        else:
            make = grpc.unary_unary_rpc_method_handler
        return make(call, handler.request_deserializer, handler.response_serializer)


class _Images(ImagesServicer):
    """A fake registry that resolves every reference except those in `unresolved` and `deleted`."""

    def __init__(self, cluster: FakeCluster) -> None:
        self._cluster = cluster

    def Resolve(self, request: Any, context: Any) -> Any:
        reference = request.reference
        self._cluster.lookups.append(reference)
        if reference in self._cluster.unresolved:
            raise SwarmError(Code.UNAVAILABLE, "the registry is not responding", retryable=False)
        if reference in self._cluster.deleted:
            raise SwarmError(Code.NOT_FOUND, "the registry does not have the tag")
        if reference.partition("@")[2] in self._cluster.deleted:
            raise SwarmError(Code.NOT_FOUND, "the registry does not have the digest", reason=Reason.IMAGE_VANISHED)
        name = parse_reference(reference)
        digest = (
            name.digest or self._cluster.digests.get(reference) or f"sha256:{sha256(reference.encode()).hexdigest()}"
        )
        return images_pb2.ResolveImageResponse(
            reference=f"{name.familiar().partition('@')[0]}@{digest}",
            digest=digest,
            media_type="application/vnd.oci.image.manifest.v1+json",
            size_bytes=405,
            platforms=["linux/amd64", "linux/arm/v7"] if request.platforms else [],
            volumes=self._cluster.image_volumes.get(reference.partition("@")[0], []) if request.volumes else [],
            manifests=self._cluster.manifests.get(reference.partition("@")[2], {}) if request.manifests else {},
        )

    def Search(self, request: Any, context: Any) -> Any:
        found = [
            images_pb2.FoundImage(
                name=request.term, description="The one that\nis meant. " * 3, stars=20, official=True
            ),
            images_pb2.FoundImage(name=f"somebody/{request.term}", stars=3),
        ]
        return images_pb2.SearchImagesResponse(images=found[: request.limit])

    def Pull(self, request: Any, context: Any) -> Iterator[Any]:
        yield images_pb2.PullImageResponse(image=images_pb2.PulledImage(name=request.reference))


class _Control(NetworkCalls, DataCalls, KeyCalls, ControlServicer):
    def __init__(self, cluster: FakeCluster) -> None:
        self._cluster = cluster

    def CheckSpec(self, request: Any, context: Any) -> Any:
        service = request.service if request.HasField("service") else None
        return pb.CheckSpecResponse(service=service, data_image=self._cluster.data_images.get(request.service.name, ""))

    def ListIssues(self, request: Any, context: Any) -> Any:
        response = pb.ListIssuesResponse()
        for issue in self._cluster.issues:
            fill(response.issues.add(), issue)
        return response

    def GetJoinTokens(self, request: Any, context: Any) -> Any:
        response = pb.GetJoinTokensResponse(addr="127.0.0.1:2377")
        fill(response.tokens, self._cluster.tokens)
        return response

    def RotateJoinToken(self, request: Any, context: Any) -> Any:
        self._cluster.rotate(NodeRole(request.role))
        return self.GetJoinTokens(request, context)

    def ListNodes(self, request: Any, context: Any) -> Any:
        wanted = request.filter
        nodes = [
            node
            for node in self._cluster.nodes.values()
            if _matches_prefix(node.id, wanted.ids)
            and _matches_prefix(node.name, wanted.names)
            and _matches_labels(node.spec.labels, wanted.labels)
            and (not wanted.roles or node.spec.role in wanted.roles)
            and (not wanted.availabilities or node.spec.availability in wanted.availabilities)
        ]
        page, token = self._page(nodes, request.page)
        response = pb.ListNodesResponse(next_page=token, revision=self._cluster.revision)
        for node in page:
            fill(response.nodes.add(), node)
        return response

    def GetNode(self, request: Any, context: Any) -> Any:
        response = pb.GetNodeResponse()
        fill(response.node, self._cluster.find(self._cluster.nodes, request.ref, "node"))
        return response

    def UpdateNode(self, request: Any, context: Any) -> Any:
        response = pb.UpdateNodeResponse()
        spec = from_proto(request.spec, NodeSpec)
        fill(response.node, self._cluster.update_node(request.node_id, request.version, spec))
        return response

    def GetNodeImpact(self, request: Any, context: Any) -> Any:
        return pb.GetNodeImpactResponse()

    def RemoveNode(self, request: Any, context: Any) -> Any:
        node = self._cluster.find(self._cluster.nodes, request.ref, "node")
        if node.state is not NodeState.DOWN and not request.force:
            raise precondition(f"node {node.name} is not down: run `swarmpy swarm leave` on it first, or use --force")
        self._cluster.put(node, removed=True)
        return pb.RemoveNodeResponse(node_id=node.id)

    def CreateService(self, request: Any, context: Any) -> Any:
        response = pb.CreateServiceResponse(warnings=self._cluster.warnings)
        fill(response.service, self._cluster.create(from_proto(request.spec, ServiceSpec)))
        return response

    def GetService(self, request: Any, context: Any) -> Any:
        service = self._cluster.find(self._cluster.services, request.ref, "service")
        response = pb.GetServiceResponse(status=self._status(service.id))
        fill(response.service, service)
        return response

    def RebalanceService(self, request: Any, context: Any) -> Any:
        """Move the task in the highest slot to the last node, unless it is already there."""
        service = self._cluster.find(self._cluster.services, request.ref, "service")
        response = pb.RebalanceServiceResponse()
        fill(response.service, self._cluster.rebalance(service))
        response.note = "" if response.service.moves else "its tasks are spread as evenly as they can be"
        return response

    def ExplainService(self, request: Any, context: Any) -> Any:
        """Report every ready node as eligible, and the first as the next choice."""
        nodes = sorted(self._cluster.nodes.values(), key=lambda node: node.name)
        ready = [node.id for node in nodes if node.state is NodeState.READY]
        return pb.ExplainServiceResponse(
            nodes=[
                types_pb2.NodeVerdict(
                    node_id=node.id,
                    node_name=node.name,
                    obstacles=() if node.id in ready else ("not ready",),
                    is_next=node.id in ready[:1],
                    tasks=1,
                )
                for node in nodes
            ]
        )

    def ListServices(self, request: Any, context: Any) -> Any:
        wanted = request.filter
        services = [
            service
            for service in self._cluster.services.values()
            if _matches_prefix(service.id, wanted.ids)
            and _matches_prefix(service.name, wanted.names)
            and _matches_labels(service.spec.labels, wanted.labels)
            and (not wanted.modes or service.spec.mode.kind in wanted.modes)
        ]
        page, token = self._page(services, request.page)
        response = pb.ListServicesResponse(next_page=token, revision=self._cluster.revision)
        for service in page:
            fill(response.services.add(status=self._status(service.id)).service, service)
        return response

    def UpdateService(self, request: Any, context: Any) -> Any:
        service = self._cluster.find(self._cluster.services, request.service_id, "service")
        spec = from_proto(request.spec, ServiceSpec)
        if request.rollback:
            if service.previous_spec is None:
                raise precondition(f"service {service.name} has no previous spec: there is nothing to roll back to")
            spec = service.previous_spec
        response = pb.UpdateServiceResponse(warnings=self._cluster.warnings)
        fill(response.service, self._cluster.update(request.service_id, request.version, spec))
        return response

    def RemoveService(self, request: Any, context: Any) -> Any:
        return pb.RemoveServiceResponse(service_id=self._cluster.remove(request.ref))

    def ListTasks(self, request: Any, context: Any) -> Any:
        wanted = request.filter
        tasks = [
            task
            for task in self._cluster.tasks.values()
            if (not wanted.service_ids or task.service_id in wanted.service_ids)
            and (not wanted.node_ids or task.node_id in wanted.node_ids)
        ]
        page, token = self._page(tasks, request.page)
        response = pb.ListTasksResponse(next_page=token, revision=self._cluster.revision)
        for task in page:
            fill(response.tasks.add(), task)
        return response

    def GetTask(self, request: Any, context: Any) -> Any:
        task = self._cluster.find(self._cluster.tasks, request.ref, "task")
        response = pb.GetTaskResponse()
        fill(response.task, task)
        fill(response.service_version, self._cluster.versions[task.service_version_id])
        return response

    def Watch(self, request: Any, context: Any) -> Iterator[Any]:
        cluster = self._cluster
        cluster.refused_watches -= 1
        if cluster.refused_watches >= 0 or 0 < request.since < cluster.compacted:
            raise SwarmError(Code.COMPACTED, f"the changes after revision {request.since} were compacted")
        return cluster.follow(request.since, context)

    def Logs(self, request: Any, context: Any) -> Iterator[Any]:
        if self._cluster.services and request.ref not in (one.name for one in self._cluster.services.values()):
            raise SwarmError(Code.NOT_FOUND, f"no such service or task: {request.ref}")
        return self._log_responses(request, context)

    def _log_responses(self, request: Any, context: Any) -> Iterator[Any]:
        since = request.task_since
        lines = [line for line in self._cluster.output if line.at >= since.get(line.task_id, 0.0)]
        if self._cluster.broken_logs:
            yield pb.LogsResponse(lines=lines[: self._cluster.broken_logs.pop(0)])
            context.abort(grpc.StatusCode.UNAVAILABLE, "the leader has gone")
        yield pb.LogsResponse(lines=lines[-request.tail :] if request.tail else lines)

    def GetConsensus(self, request: Any, context: Any) -> Any:
        return self._cluster.consensus

    def SaveSnapshot(self, request: Any, context: Any) -> Iterator[Any]:
        for start in range(0, len(self._cluster.snapshot), 100):
            yield pb.SaveSnapshotResponse(chunk=self._cluster.snapshot[start : start + 100])

    def _status(self, service_id: str) -> Any:
        service = self._cluster.services[service_id]
        tasks = [
            task
            for task in self._cluster.tasks.values()
            if (task.service_id, task.iteration) == (service_id, service.iteration)
        ]
        completed = sum(task.state is TaskState.COMPLETE for task in tasks)
        places = len(self._cluster.slots(service))
        return pb.ServiceStatus(
            desired=places - completed if service.spec.mode.kind.is_global else places,
            running=sum(task.state is TaskState.RUNNING and task.is_wanted for task in tasks),
            ready=sum(task.is_endpoint for task in tasks),
            completed=completed,
        )

    def _page(self, rows: list[Any], page: Any) -> tuple[list[Any], str]:
        rows = sorted((row for row in rows if row.id > page.token), key=lambda row: row.id)
        size = min(page.limit or self._cluster.page_size, self._cluster.page_size)
        return rows[:size], rows[size - 1].id if len(rows) > size else ""


class _Local(LocalNodeServicer):
    def __init__(self, cluster: FakeCluster) -> None:
        self._cluster = cluster

    def Info(self, request: Any, context: Any) -> Any:
        return self._cluster.info

    def Init(self, request: Any, context: Any) -> Any:
        if self._cluster.info.cluster_id:
            raise precondition(
                "This node is already part of a swarm: use `swarmpy swarm leave` to leave it before joining another",
                Reason.ALREADY_IN_SWARM,
            )
        return node_pb2.InitResponse(
            node_id=self._cluster.here,
            cluster_id=self._cluster.cluster.id,
            worker_token=self._cluster.tokens.worker,
            addr=request.advertise_addr or "127.0.0.1:2377",
        )

    def Join(self, request: Any, context: Any) -> Any:
        manager = request.token == self._cluster.tokens.manager
        role = types_pb2.NODE_ROLE_MANAGER if manager else types_pb2.NODE_ROLE_WORKER
        return node_pb2.JoinResponse(node_id=self._cluster.here, role=role)

    def StopTasks(self, request: Any, context: Any) -> Any:
        return node_pb2.StopTasksResponse(left=["web.2.stubborn"])

    def ForceNewCluster(self, request: Any, context: Any) -> Any:
        return node_pb2.ForceNewClusterResponse(
            node_id=self._cluster.here, cluster_id=self._cluster.cluster.id, kept=["kept: this", "given up: that"]
        )

    def Restore(self, requests: Any, context: Any) -> Any:
        received = list(requests)
        if self._cluster.info.cluster_id:
            raise precondition(
                "This node is already part of a swarm: use `swarmpy swarm leave` to leave it before joining another",
                Reason.ALREADY_IN_SWARM,
            )
        assert b"".join(request.chunk for request in received) == self._cluster.snapshot
        addr = received[0].advertise_addr or "127.0.0.1:2377"
        return node_pb2.RestoreResponse(node_id=self._cluster.here, addr=addr, kept=["kept: this", "not kept: that"])

    def Unlock(self, request: Any, context: Any) -> Any:
        if request.unlock_key != "SWMKEY-1-first":
            raise SwarmError(Code.PERMISSION_DENIED, "swarm could not be unlocked: invalid key provided")
        self._cluster.info.state = "connected"
        return node_pb2.UnlockResponse()

    def Leave(self, request: Any, context: Any) -> Any:
        if self._cluster.info.role == types_pb2.NODE_ROLE_MANAGER and not request.force:
            raise precondition(
                "this node is a manager: demote it first with `swarmpy node demote self`, "
                "or use `swarmpy swarm leave --force`"
            )
        return node_pb2.LeaveResponse()


def _matches_prefix(text: str, prefixes: Iterable[str]) -> bool:
    prefixes = tuple(prefixes)
    return not prefixes or text.startswith(prefixes)


def _matches_labels(labels: dict[str, str], wanted: Any) -> bool:
    return all(key in labels and value in ("", labels[key]) for key, value in wanted.items())
