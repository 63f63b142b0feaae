"""A harness that calls the control API's servicer directly, on an in-memory store."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, cast

import msgspec
import pytest

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import types_pb2 as types
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.alerts.issues import find_issues
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.api.raft_status import RaftStatusReporter
from swarmpy.manager.api.servicer import ControlServicer
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.manager.store.view import StoreView
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec, JoinTokens, RootCA
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.service_spec import ContainerSpec, EndpointSpec, PortSpec, ServiceMode, ServiceSpec, TaskSpec
from swarmpy.model.states import NodeRole, Runtime
from swarmpy.model.workload.service import RegistryAuth, Service
from swarmpy.reasons import Reason
from swarmpy.rpc.convert import fill, from_proto, to_proto
from swarmpy.security.x509 import new_root
from tests.support.clock import FakeClock
from tests.support.cluster import random_source
from tests.support.store import put, running_store


@dataclass
class ControlApiHarness:
    """Calls a servicer as gRPC would, with a new request id for each mutation."""

    store: Store
    servicer: ControlServicer
    calls: int = 0

    async def create(
        self, spec: ServiceSpec, request_id: str | None = None, *, auth: RegistryAuth | None = None
    ) -> Service:
        message = cast(types.ServiceSpec, to_proto(spec))
        request = pb.CreateServiceRequest(request_id=self._id(request_id), spec=message)
        if auth is not None:
            fill(request.auth, auth)
        return from_proto((await self.servicer.CreateService(request, None)).service, Service)

    async def update(
        self, service: Service, spec: ServiceSpec, *, version: int | None = None, auth: RegistryAuth | None = None
    ) -> Service:
        request = pb.UpdateServiceRequest(
            request_id=self._id(None),
            service_id=service.id,
            version=service.version if version is None else version,
            client_level=features.LEVEL,
            spec=cast(types.ServiceSpec, to_proto(spec)),
        )
        if auth is not None:
            fill(request.auth, auth)
        return from_proto((await self.servicer.UpdateService(request, None)).service, Service)

    async def roll_back(self, service: Service) -> Service:
        request = pb.UpdateServiceRequest(
            request_id=self._id(None), service_id=service.id, version=service.version, rollback=True
        )
        return from_proto((await self.servicer.UpdateService(request, None)).service, Service)

    async def remove(self, ref: str, request_id: str | None = None) -> str:
        request = pb.RemoveServiceRequest(request_id=self._id(request_id), ref=ref)
        return (await self.servicer.RemoveService(request, None)).service_id

    def new_id(self) -> str:
        """Return an unused request id."""
        return self._id(None)

    def _id(self, given: str | None) -> str:
        self.calls += 1
        return f"r{self.calls}" if given is None else given


def web_spec(
    name: str = "web", *, replicas: int = 2, ports: tuple[PortSpec, ...] = (), command: str = "serve"
) -> ServiceSpec:
    return ServiceSpec(
        name=name,
        task=TaskSpec(runtime=Runtime.PROCESS, container=ContainerSpec(command=(command,))),
        mode=ServiceMode(replicas=replicas),
        endpoint=EndpointSpec(ports=ports),
    )


JOIN_ADDRESS = "127.0.0.1:2377"


def reason_manager_is_needed(node: Node, view: StoreView) -> SwarmError | None:
    """Return an error if `node` is the last manager."""
    managers = [one for one in view.all(NODES) if one.spec.role is NodeRole.MANAGER]
    return precondition(f"{node.name} is the last manager", Reason.LAST_MANAGER) if managers == [node] else None


def no_logs() -> Any:
    raise AssertionError("nobody asks for logs here")


@asynccontextmanager
async def api() -> AsyncIterator[ControlApiHarness]:
    root = new_root("c", now_s=1000.0)
    cluster = Cluster(
        id="c",
        root_ca=RootCA(cert_pem=root.cert_pem.decode(), key_pem=root.key_pem.decode(), digest="0" * 50),
        join_tokens=JoinTokens(worker="w", manager="m"),
        feature_level=features.LEVEL,
    )
    async with running_store() as store:
        await put(store, CLUSTERS, cluster)
        yield ControlApiHarness(store, control_servicer(store, FakeClock(), random_source(), store))


def control_servicer(
    api_store: Any, clock: Any, random_bytes: Any, store: Store, node_id: str = "m1", **options: Any
) -> ControlServicer:
    """Return the servicer of a manager that has no workers, scheduler or stats. `api_store` is `store` or guards it."""

    def unavailable(*args: Any) -> Any:
        raise SwarmError(Code.UNAVAILABLE, "this manager has no scheduler and no workers")

    status = RaftStatusReporter(store, node_id, no_logs, {})
    parts = (JOIN_ADDRESS, status, reason_manager_is_needed, unavailable, unavailable)
    return ControlServicer(
        api_store,
        clock,
        random_bytes,
        *parts,
        lambda: find_issues(Observations(store.view(), clock.now())).issues,
        dict,
        options.pop("find_paths", unavailable),
        **options,
    )


async def set_feature_level(harness: ControlApiHarness, level: int) -> None:
    (cluster,) = harness.store.view().all(CLUSTERS)
    await put(harness.store, CLUSTERS, msgspec.structs.replace(cluster, feature_level=level))


async def expect_error(call: Awaitable[object]) -> SwarmError:
    with pytest.raises(SwarmError) as raised:
        await call
    return raised.value


def cluster_update(request_id: str, version: int, spec: ClusterSpec) -> pb.UpdateClusterRequest:
    """Return the request that today's client sends."""
    request = pb.UpdateClusterRequest(request_id=request_id, version=version)
    fill(request.spec, spec)
    request.spec.edge.proxy_protocol.SetInParent()
    return request
