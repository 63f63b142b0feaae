"""Serves a `FakeCluster` on the two sockets of a state directory."""

# ruff: noqa: N802  # the methods are named by the .proto

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from hashlib import sha256
from pathlib import Path
from queue import SimpleQueue
from types import TracebackType
from typing import Any, NoReturn, Self

import dnslib
import grpc
import msgspec

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import deploys_pb2, images_pb2, logs_pb2, node_pb2, types_pb2
from swarmpy.api.v1.adoptions_pb2_grpc import add_AdoptionsServicer_to_server
from swarmpy.api.v1.control_pb2_grpc import add_ControlServicer_to_server
from swarmpy.api.v1.deploys_pb2_grpc import add_DeploysServicer_to_server
from swarmpy.api.v1.host_paths_pb2_grpc import add_HostPathsServicer_to_server
from swarmpy.api.v1.images_pb2_grpc import ImagesServicer, add_ImagesServicer_to_server
from swarmpy.api.v1.logs_pb2_grpc import LogsServicer, add_LogsServicer_to_server
from swarmpy.api.v1.node_pb2_grpc import LocalNodeServicer, add_LocalNodeServicer_to_server
from swarmpy.api.v1.swarm_images_pb2_grpc import add_SwarmImagesServicer_to_server
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.api.adoptions import AdoptionsServicer
from swarmpy.manager.api.deploys import DeploysServicer
from swarmpy.manager.api.host_paths import HostPathsServicer
from swarmpy.manager.api.servicer import ControlServicer
from swarmpy.manager.api.swarm_images import SwarmImagesServicer
from swarmpy.manager.store.tables import STACK_DEPLOYS
from swarmpy.model.cluster.node import NodeSpec
from swarmpy.model.deploys.adoption import NodeSurvey, SurveyQuery
from swarmpy.model.logs.search import FoundLine, LoggedTask, LogPage
from swarmpy.model.states import NodeRole, NodeState
from swarmpy.model.storage.host_paths import FoundPaths
from swarmpy.reasons import Reason
from swarmpy.registry.reference import parse_reference
from swarmpy.rpc.convert import fill, from_proto
from swarmpy.rpc.status import STALE_KEY, STATUS, to_metadata
from tests.support.api import control_servicer
from tests.support.control import FakeCluster
from tests.support.control_keys import KeyCalls


def _empty_response(service: str, method: str) -> grpc.GenericRpcHandler:
    handler = grpc.unary_unary_rpc_method_handler(lambda request, context: b"")
    return grpc.method_handlers_generic_handler(f"swarmpy.api.v1.{service}", {method: handler})


class FakeServer:
    """A context manager that runs the server, and closes the cluster at its end.

    With `control=False` it simulates a node that is not a manager.
    """

    def __init__(self, cluster: FakeCluster, state_dir: Path, *, control: bool = True) -> None:
        run = state_dir / "run"
        run.mkdir(parents=True, exist_ok=True)
        self._cluster = cluster
        self._pool = ThreadPoolExecutor(32)  # each open watch takes a thread
        self._server = grpc.server(self._pool, interceptors=[_ErrorInterceptor(cluster)])
        add_LocalNodeServicer_to_server(_Local(cluster), self._server)
        images = _Images(cluster)  # type: ignore[abstract]  # only some methods are needed
        add_ImagesServicer_to_server(images, self._server)
        self._server.add_generic_rpc_handlers((_empty_response("Volumes", "List"),))
        self._server.add_insecure_port(f"unix:{run / 'node.sock'}")
        if control:
            add_ControlServicer_to_server(_Control(cluster), self._server)
            add_DeploysServicer_to_server(_Deploys(cluster), self._server)
            adoptions = AdoptionsServicer(cluster.api_store, cluster.store.view, _find_no_docker, lambda *_: None)
            add_AdoptionsServicer_to_server(_Relay(cluster, adoptions), self._server)
            swarm_images = SwarmImagesServicer(cluster.api_store, cluster.clock, _connect_to_no_node)
            add_SwarmImagesServicer_to_server(_Relay(cluster, swarm_images), self._server)
            add_HostPathsServicer_to_server(
                _Relay(cluster, HostPathsServicer(_find_no_paths, cluster.api_store)), self._server
            )
            add_LogsServicer_to_server(_Logs(cluster), self._server)  # type: ignore[abstract]  # it purges no logs
            self._server.add_generic_rpc_handlers(
                (
                    _empty_response("Upgrades", "GetUpgrade"),
                    _empty_response("Operations", "ListOperations"),
                    _empty_response("SwarmImages", "ListSwarmImages"),
                )
            )
            self._server.add_insecure_port(f"unix:{run / 'control.sock'}")

    def __enter__(self) -> Self:
        self._server.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._server.stop(0).wait()
        self._pool.shutdown()
        self._cluster.close()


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


class _Logs(LogsServicer):
    """Serves `cluster.output` as the stored lines of every service."""

    def __init__(self, cluster: FakeCluster) -> None:
        self._cluster = cluster

    def QuoteLogs(self, request: Any, context: Any) -> Any:
        lines = [line.data.decode() for line in self._cluster.output if line.task_id == request.ref]
        return logs_pb2.QuoteLogsResponse(lines=lines)

    def SearchLogs(self, request: Any, context: Any) -> Iterator[Any]:
        services = self._cluster.services
        if services and request.ref not in (*services, *(service.name for service in services.values())):
            raise SwarmError(Code.NOT_FOUND, f"no such service or task: {request.ref}")
        return self._search(request, context)

    def _search(self, request: Any, context: Any) -> Iterator[Any]:
        lines = [
            line
            for line in self._cluster.output
            if line.at >= max(request.since, request.task_since.get(line.task_id, 0.0))
            and request.grep.encode() in line.data
        ]
        if self._cluster.broken_logs:
            yield self._page(lines[: self._cluster.broken_logs.pop(0)])
            context.abort(grpc.StatusCode.UNAVAILABLE, "the leader has gone")
        yield self._page(lines[-request.tail :] if request.tail else lines)

    def _page(self, lines: Sequence[pb.LogLine]) -> Any:
        page = LogPage(node_names={node.id: node.name for node in self._cluster.nodes.values()})
        for line in lines:
            task = self._cluster.tasks.get(line.task_id)
            service, slot = (self._cluster.services[task.service_id].name, str(task.slot_id)) if task else ("", "")
            page.tasks[line.task_id] = LoggedTask(line.task_id, service=service, slot=slot, node_id=line.node_id)
            page.lines.append(FoundLine(line.at, line.task_id, False, line.data + b"\n"))
        return logs_pb2.SearchLogsResponse(page=msgspec.msgpack.encode(page))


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


class _Relay:
    """Serves the RPCs that a subclass does not define with a servicer of the manager."""

    def __init__(self, cluster: FakeCluster, servicer: Any) -> None:
        self._cluster, self._servicer = cluster, servicer

    def __getattr__(self, method: str) -> Any:
        return partial(self._relay, method)

    def _relay(self, method: str, request: Any, context: Any) -> Any:
        if "page" in request.DESCRIPTOR.fields_by_name:
            request.page.limit = min(request.page.limit or self._cluster.page_size, self._cluster.page_size)
        return self._cluster.run(getattr(self._servicer, method)(request, context))


class _Deploys(_Relay):
    def __init__(self, cluster: FakeCluster) -> None:
        super().__init__(cluster, DeploysServicer(cluster.api_store, cluster.clock, cluster.id_source("deploy")))

    def WaitDeploy(self, request: Any, context: Any) -> Any:
        """Wait in real time, since the manager's clock stands still while the cluster is at rest."""

        def has_changed() -> bool:
            deploy = self._cluster.store.view().get(STACK_DEPLOYS, request.id)
            return deploy is None or deploy.version != request.version

        with self._cluster.at_once():
            while self._cluster.on_deploy_wait and not has_changed():
                self._cluster.on_deploy_wait.pop(0)()
        with self._cluster.changed:
            self._cluster.changed.wait_for(has_changed, timeout=0.2)
            return self._relay("WaitDeploy", deploys_pb2.WaitDeployRequest(id=request.id), context)


class _Control(KeyCalls, _Relay):
    """The control API. Only the RPCs that need Raft, certificates, a scheduler or workers are simulated."""

    def __init__(self, cluster: FakeCluster) -> None:
        super().__init__(cluster, _control_servicer(cluster, "service"))

    def CreateNetwork(self, request: Any, context: Any) -> Any:
        return self._cluster.run(_control_servicer(self._cluster, "network").CreateNetwork(request, context))

    def CreateConfig(self, request: Any, context: Any) -> Any:
        return self._cluster.run(_control_servicer(self._cluster, "config").CreateConfig(request, context))

    def CreateSecret(self, request: Any, context: Any) -> Any:
        return self._cluster.run(_control_servicer(self._cluster, "secret").CreateSecret(request, context))

    def AskNameServer(self, request: Any, context: Any) -> Any:
        query = dnslib.DNSRecord.parse(request.query)
        name = str(query.q.qname).rstrip(".")
        response = query.reply()
        if name not in self._cluster.names:
            response.header.rcode = dnslib.RCODE.NXDOMAIN
        for address in self._cluster.names.get(name, ()):
            response.add_answer(dnslib.RR(name, rdata=dnslib.A(address)))
        return pb.AskNameServerResponse(answer=bytes(response.pack()), server="127.0.0.11:53")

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

    def RebalanceService(self, request: Any, context: Any) -> Any:
        """Move the task in the highest slot to the last node, unless it is already there."""
        service = self._cluster.find(self._cluster.services, request.ref, "service")
        response = pb.RebalanceServiceResponse()
        with self._cluster.at_once():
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

    def UpdateService(self, request: Any, context: Any) -> Any:
        service = self._cluster.services.get(request.service_id)
        if service is not None and service.name in self._cluster.touched:
            self._cluster.touched.remove(service.name)
            self._cluster.update(service, service.spec)
        return self._relay("UpdateService", request, context)

    def Watch(self, request: Any, context: Any) -> Iterator[Any]:
        cluster = self._cluster
        cluster.refused_watches -= 1
        if cluster.refused_watches >= 0 or 0 < request.since < cluster.compacted:
            raise SwarmError(Code.COMPACTED, f"the changes after revision {request.since} were compacted")
        with cluster.at_once():
            if (settle := cluster.on_watch.pop(request.service_id, None)) is not None:
                settle(cluster, cluster.services[request.service_id])
        return self._follow(self._servicer.Watch(request, context), context)

    def _follow(self, responses: AsyncIterator[Any], context: Any) -> Iterator[Any]:
        received: SimpleQueue[Any] = SimpleQueue()

        async def read() -> None:
            async for response in responses:
                received.put(response)

        reading = self._cluster.submit(read())
        reading.add_done_callback(lambda _: received.put(None))
        if not context.add_callback(reading.cancel):
            reading.cancel()
        while (response := received.get()) is not None:
            with self._cluster.changed:
                pass  # a change is sent only once the cluster has come to rest
            yield response
        if not reading.cancelled():
            reading.result()

    def GetConsensus(self, request: Any, context: Any) -> Any:
        return self._cluster.consensus

    def SaveSnapshot(self, request: Any, context: Any) -> Iterator[Any]:
        for start in range(0, len(self._cluster.snapshot), 100):
            yield pb.SaveSnapshotResponse(chunk=self._cluster.snapshot[start : start + 100])


def _control_servicer(cluster: FakeCluster, kind: str) -> ControlServicer:
    """Return the manager's servicer, which gives the objects that it creates ids of this kind."""
    return control_servicer(cluster.api_store, cluster.clock, cluster.id_source(kind), cluster.store, cluster.here)


async def _find_no_docker(node_id: str, query: SurveyQuery) -> NodeSurvey:
    return NodeSurvey()


def _connect_to_no_node(node_id: str) -> NoReturn:
    raise SwarmError(Code.UNAVAILABLE, f"node {node_id} of the fake cluster has no worker", retryable=False)


async def _find_no_paths(node_id: str, paths: Sequence[str], measured: Sequence[str]) -> FoundPaths:
    return FoundPaths(frozenset())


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
