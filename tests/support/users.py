"""The manager's API with access control, served in this process, and helpers for grants and stacks."""

from __future__ import annotations

import asyncio
import tempfile
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import grpc.aio
import msgspec

from scripts.cluster.credentials import connect_as
from swarmpy.api.v1 import (
    access_pb2_grpc,
    adoptions_pb2_grpc,
    backups_pb2_grpc,
    control_pb2_grpc,
    deploys_pb2_grpc,
    events_pb2_grpc,
    host_paths_pb2_grpc,
    sso_pb2_grpc,
)
from swarmpy.client import Client
from swarmpy.client.paths import sockets
from swarmpy.manager.access.admission import check_changes
from swarmpy.manager.access.audit import log as audit_log
from swarmpy.manager.access.audit.trail import AuditTrail
from swarmpy.manager.access.guarded_store import GuardedStore
from swarmpy.manager.access.interceptor import CallerInterceptor
from swarmpy.manager.access.quotas import check_quotas
from swarmpy.manager.access.roles import check_roles
from swarmpy.manager.api.adoptions import AdoptionsServicer
from swarmpy.manager.api.backups import BackupsServicer
from swarmpy.manager.api.deploy_writes import DeployWriter
from swarmpy.manager.api.deploys import DeploysServicer
from swarmpy.manager.api.event_history import EventHistory
from swarmpy.manager.api.forwarding import LeaderForwarder
from swarmpy.manager.api.host_paths import HostPathsServicer
from swarmpy.manager.api.sso import SsoServicer
from swarmpy.manager.api.sso_logins import SsoLogins
from swarmpy.manager.api.sso_sessions import SessionWriter
from swarmpy.manager.api.users import AccessServicer
from swarmpy.manager.deploys.loop import DeployController
from swarmpy.manager.deploys.ordering import track_deploys
from swarmpy.manager.store.tables import CLUSTERS, SERVICES
from swarmpy.model import features
from swarmpy.model.access.users import Grant, Role
from swarmpy.model.cluster.cluster import Cluster, RootCA
from swarmpy.model.deploys.adoption import NodeSurvey
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.states import UpdateState
from swarmpy.model.storage.host_paths import FoundPaths
from swarmpy.model.workload.service import UpdateStatus
from swarmpy.model.workload.smoke_test import NO_RESPONSE
from swarmpy.model.workload.verdict import VerdictState, VersionVerdict
from swarmpy.rpc.server import AuthAndErrorInterceptor, serving
from swarmpy.security.user_tokens import TOKEN_SCHEME
from swarmpy.security.x509 import new_root
from swarmpy.util.clock import SystemClock
from tests.support.api import control_servicer
from tests.support.clock import FakeClock
from tests.support.cluster import random_source
from tests.support.oidc import FakeIssuer
from tests.support.store import put, running_store

PROCESS_EXCEPTIONS = ("process", "managers")
"""What a deployer needs to run plain processes in a swarm without workers."""


def grant(role, *stacks, allow=()):
    role = Role(role)
    return Grant(role=role, stacks=stacks, allow=(*PROCESS_EXCEPTIONS, *allow) if role is Role.DEPLOYER else ())


def in_stack(stack, spec):
    """Return a spec with the name and label that `stack deploy` would give it."""
    return msgspec.structs.replace(spec, name=f"{stack}_{spec.name}", labels={**spec.labels, STACK_LABEL: stack})


class AccessHarness:
    """`admin` is the local admin's client. `on_read_barrier` is awaited when the manager catches up.

    `node_paths` has the paths that exist on each node, or the error with which it responds, by its id. `surveys`
    has each node's response or error in the same way, and `queries` what they were asked.
    """

    def __init__(self, state_dir, store, stack):
        self.state_dir, self.store, self.clock = state_dir, store, FakeClock()
        self.admin = Client(sockets(state_dir))
        self.issuer = FakeIssuer(self.clock)
        self.forwarder = LeaderForwarder(SimpleNamespace(is_leader=True), {}.__getitem__, SystemClock())
        self.on_read_barrier = partial(asyncio.sleep, 0)
        self.node_paths, self.surveys, self.queries = {}, {}, []
        self.local_paths, self.empty_paths, self.large_paths = set(), {}, set()
        self._stack, self._tokens = stack, 0
        stack.push_async_callback(self.admin.aclose)

    async def read_barrier(self):
        await self.on_read_barrier()

    async def find_paths(self, node_id, paths, measured):
        if isinstance(present := self.node_paths.get(node_id, ()), Exception):
            raise present
        found = frozenset(paths) & frozenset(present)
        empty, large = found.intersection(self.empty_paths.get(node_id, ())), found.intersection(measured)
        return FoundPaths(found, found & self.local_paths, empty, large & self.large_paths)

    async def survey(self, node_id, query):
        self.queries.append(query)
        if isinstance(found := self.surveys.get(node_id, NodeSurvey()), Exception):
            raise found
        return found

    def connect(self, text, scheme=TOKEN_SCHEME):
        client = connect_as(self.state_dir, scheme + text)
        self._stack.push_async_callback(client.aclose)
        return client

    async def user(self, *grants, name="", ttl_s=0.0):
        """Return the client of a new token with these grants."""
        self._tokens += 1
        created = await self.admin.tokens.create(name or f"t{self._tokens}", grants=grants, ttl_s=ttl_s)
        return self.connect(created.text)


async def _no_response(request, timeout_s):
    return NO_RESPONSE


@asynccontextmanager
async def access_api(*, with_backups=False):
    root = new_root("c", now_s=1000.0)
    root_ca = RootCA(cert_pem=root.cert_pem.decode(), key_pem=root.key_pem.decode(), digest="0" * 50)
    async with running_store() as store, AsyncExitStack() as stack:
        await put(store, CLUSTERS, Cluster(id="c", root_ca=root_ca, feature_level=features.LEVEL))
        state_dir = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (state_dir / "run").mkdir()
        harness = AccessHarness(state_dir, store, stack)
        clock, random_bytes = harness.clock, random_source()
        guarded = GuardedStore(store, (check_roles, check_changes, check_quotas), (partial(track_deploys, clock),))
        callers = CallerInterceptor(store, clock, harness.read_barrier, None, lambda _: None)
        server = grpc.aio.server(interceptors=(AuthAndErrorInterceptor(), callers))
        control = control_servicer(guarded, clock, random_bytes, store, find_paths=harness.find_paths)
        control_pb2_grpc.add_ControlServicer_to_server(control, server)
        access_pb2_grpc.add_AccessServicer_to_server(AccessServicer(guarded, clock, random_bytes), server)
        deploys_pb2_grpc.add_DeploysServicer_to_server(DeploysServicer(guarded, clock, random_bytes), server)
        host_paths_pb2_grpc.add_HostPathsServicer_to_server(HostPathsServicer(harness.find_paths, guarded), server)
        adoptions = AdoptionsServicer(guarded, store.view, harness.survey, lambda *_: None)
        adoptions_pb2_grpc.add_AdoptionsServicer_to_server(adoptions, server)
        audit = AuditTrail(store, clock, lambda record: store.update(lambda tx: audit_log.append(tx, record)))
        sessions = SessionWriter(store, audit, harness.forwarder)
        logins = SsoLogins(store, clock, random_bytes, audit, harness.issuer, sessions)
        sso_pb2_grpc.add_SsoServicer_to_server(SsoServicer(guarded, random_bytes, logins), server)
        events = EventHistory(store, clock, partial(asyncio.sleep, 0))
        events_pb2_grpc.add_EventHistoryServicer_to_server(events, server)
        if with_backups:  # it cannot reach any target
            backups_pb2_grpc.add_BackupsServicer_to_server(BackupsServicer(guarded, clock, random_bytes, None), server)
        server.add_insecure_port(f"unix:{sockets(state_dir).control}")
        await stack.enter_async_context(serving(server, 0))
        stack.callback(asyncio.create_task(events.run()).cancel)
        controller = DeployController(store, clock, DeployWriter(guarded, clock, random_bytes), _no_response)
        stack.callback(asyncio.create_task(controller.run()).cancel)
        yield harness


async def prove_good(api, name):
    """Store what the orchestrator would after a good update, and let the deploy that waits for it continue."""
    (service,) = api.store.view().find(SERVICES, "name", name)
    verdict = VersionVerdict(service.spec_version, VerdictState.GOOD, updated_at=service.updated_at)
    status = UpdateStatus(UpdateState.COMPLETED, service.updated_at, completed_at=api.clock.now())
    await put(api.store, SERVICES, msgspec.structs.replace(service, verdict=verdict, update_status=status))
    await api.clock.advance(1.0)
