"""The Control and Health gRPC services: thin adapters between protobuf messages and the API operations."""

from __future__ import annotations

import os
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import aclosing
from functools import partial
from typing import Any, Final, Protocol, cast

from msgspec.structs import replace

from swarmpy import __version__
from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import control_pb2_grpc, node_pb2, node_pb2_grpc
from swarmpy.api.v1 import types_pb2 as types
from swarmpy.errors import invalid, precondition
from swarmpy.manager.access.advice import issue_for
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.visibility import unfiltered
from swarmpy.manager.alerts.clocks import with_client_clock_issue
from swarmpy.manager.alerts.unsaved_files import unsaved_databases
from swarmpy.manager.api.cluster import ClusterSettingsApi
from swarmpy.manager.api.cluster_keys import ClusterKeysApi
from swarmpy.manager.api.command_runs import run_spec, waiting_for_exec, with_variables
from swarmpy.manager.api.configs_secrets import CONFIG, SECRET, ConfigOrSecretApi, without_data
from swarmpy.manager.api.data_overrides import acknowledge_data, override_member_wait, release_claims
from swarmpy.manager.api.data_versions import ConfigOrSecretUpdater
from swarmpy.manager.api.deploys import checked_source
from swarmpy.manager.api.dry_run import dry_run
from swarmpy.manager.api.host_paths import FindPaths, PathLocator
from swarmpy.manager.api.mesh import MeshApi
from swarmpy.manager.api.networks import NetworksApi
from swarmpy.manager.api.nodes import DemotionCheck, NodesApi
from swarmpy.manager.api.paging import fill_page
from swarmpy.manager.api.plan.planner import check_stack
from swarmpy.manager.api.plan.writes import TrialStore
from swarmpy.manager.api.preconditions import checked_request_id
from swarmpy.manager.api.raft_status import RaftStatusReporter
from swarmpy.manager.api.reboots import RebootsApi
from swarmpy.manager.api.rollbacks import RollbacksApi
from swarmpy.manager.api.services import ServicesApi
from swarmpy.manager.api.snapshots import save_snapshot
from swarmpy.manager.api.tasks import TasksApi
from swarmpy.manager.api.watch import watch
from swarmpy.manager.certificates.dns_provider import DnsRunner, run_in_child
from swarmpy.manager.policy.rebalance import RebalancePlan
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import ALERT_RECEIVERS, SERVICES, TOKENS
from swarmpy.model import features
from swarmpy.model.access.users import Role
from swarmpy.model.alerts.issues import ClusterIssue
from swarmpy.model.base import Model
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.node import NodeAbsence, NodeSpec
from swarmpy.model.deploys.required_levels import required_levels
from swarmpy.model.networking.mesh import MeshSpec
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.reports.stats_report import StatsReport
from swarmpy.model.spec.config import Config, ConfigSpec
from swarmpy.model.spec.secret import Secret, SecretSpec
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import NodeRole
from swarmpy.model.validate import validate_service
from swarmpy.model.workload.service import RegistryAuth, Service, ServiceVersion, SourceRevision
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import NodeVerdict
from swarmpy.rpc.convert import fill, from_proto, pack, to_proto
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes

# ruff: noqa: N802  # the methods have the names that the proto gives them

MAX_ISSUES: Final = 2000
"""The most issues in a response, which keeps it within the size limit of one message."""


class SchedulerQueries(Protocol):
    """The queries that the API makes to the leader's scheduler. UNAVAILABLE is raised if no scheduler runs here."""

    def explain(self, version: ServiceVersion, *, on_each_node: bool) -> tuple[NodeVerdict, ...]: ...

    def plan_moves(self, service: Service) -> RebalancePlan: ...


DnsQuery = Callable[[Task, bytes], Awaitable[tuple[bytes, str]]]
"""Sends a DNS query to a task's name server; returns the response and the server's address."""


class ControlServicer(control_pb2_grpc.ControlServicer):
    """Serves the control API from one store."""

    def __init__(
        self,
        store: ApiStore,
        clock: Clock,
        random_bytes: RandomBytes,
        join_addr: str,
        consensus: RaftStatusReporter,
        demotion_blocker: DemotionCheck,
        scheduler: Callable[[], SchedulerQueries],
        query_dns: DnsQuery,
        list_issues: Callable[[], list[ClusterIssue]],
        reports: Callable[[], Mapping[str, StatsReport]],
        find_paths: FindPaths,
        run_dns: DnsRunner = run_in_child,
    ) -> None:
        self._scheduler, self._query_dns, self._list_issues = scheduler, query_dns, list_issues
        self._store, self._clock, self._reports = store, clock, reports
        self._join_addr = join_addr
        self._services = ServicesApi(store, clock, random_bytes, reports)
        self._paths = PathLocator(find_paths, store)
        self._rollbacks = RollbacksApi(store, clock, random_bytes)
        self._nodes = NodesApi(store, clock, demotion_blocker)
        self._reboots = RebootsApi(store, clock)
        self._mesh = MeshApi(store, clock)
        self._tasks = TasksApi(store)
        self._cluster = ClusterSettingsApi(store, clock, random_bytes, run_dns)
        self._keys = ClusterKeysApi(store, clock, random_bytes)
        self._consensus = consensus
        self._configs = ConfigOrSecretApi(CONFIG, store, clock, random_bytes)
        self._secrets = ConfigOrSecretApi(SECRET, store, clock, random_bytes)
        self._config_versions = ConfigOrSecretUpdater(CONFIG, self._services, store, clock, random_bytes, run_dns)
        self._secret_versions = ConfigOrSecretUpdater(SECRET, self._services, store, clock, random_bytes, run_dns)
        self._networks = NetworksApi(store, clock, random_bytes)

    async def GetCluster(self, request: pb.GetClusterRequest, context: Any) -> pb.GetClusterResponse:
        cluster, roots = _cluster_to_proto(self._cluster.get()), self._keys.roots()
        return pb.GetClusterResponse(cluster=cluster, leader_addr=self._join_addr, roots=roots)

    async def UpdateCluster(self, request: pb.UpdateClusterRequest, context: Any) -> pb.UpdateClusterResponse:
        if request.end_drill:
            cluster = await self._cluster.end_drill(checked_request_id(request))
            return pb.UpdateClusterResponse(cluster=_cluster_to_proto(cluster))
        if request.end_isolation:
            cluster = await self._cluster.end_isolation(request.end_isolation, checked_request_id(request))
            return pb.UpdateClusterResponse(cluster=_cluster_to_proto(cluster))
        if request.decline_mesh:
            await self._mesh.decline(checked_request_id(request))
            return pb.UpdateClusterResponse(cluster=_cluster_to_proto(self._cluster.get()))
        if request.accept_older_state:
            cluster = await self._cluster.accept_older_state(checked_request_id(request), force=request.force)
            return pb.UpdateClusterResponse(cluster=_cluster_to_proto(cluster))
        _refuse_old_client(not request.spec.edge.HasField("proxy_protocol"))
        spec = from_proto(request.spec, ClusterSpec)
        cluster = await self._cluster.update(request.version, spec, checked_request_id(request))
        return pb.UpdateClusterResponse(cluster=_cluster_to_proto(cluster))

    async def GetMeshImpact(self, request: pb.GetMeshImpactRequest, context: Any) -> types.MeshImpact:
        impact = self._mesh.impact(from_proto(request.mesh, MeshSpec), force=request.force)
        return cast(types.MeshImpact, to_proto(impact))

    async def ConvertToMesh(self, request: pb.ConvertToMeshRequest, context: Any) -> pb.ConvertToMeshResponse:
        await self._mesh.convert(from_proto(request.mesh, MeshSpec), checked_request_id(request), force=request.force)
        return pb.ConvertToMeshResponse()

    async def GetJoinTokens(self, request: pb.GetJoinTokensRequest, context: Any) -> pb.GetJoinTokensResponse:
        tokens = cast(types.JoinTokens, to_proto(self._cluster.tokens()))
        return pb.GetJoinTokensResponse(tokens=tokens, addr=self._join_addr)

    async def RotateJoinToken(self, request: pb.RotateJoinTokenRequest, context: Any) -> pb.GetJoinTokensResponse:
        tokens = await self._cluster.rotate_token(NodeRole(request.role), checked_request_id(request))
        return pb.GetJoinTokensResponse(tokens=cast(types.JoinTokens, to_proto(tokens)), addr=self._join_addr)

    async def AddJoinToken(self, request: pb.AddJoinTokenRequest, context: Any) -> pb.AddJoinTokenResponse:
        role, request_id = NodeRole(request.role), checked_request_id(request)
        await self._cluster.add_join_token(
            request.sha256, role, ttl_s=request.ttl_s, uses=request.uses, request_id=request_id
        )
        return pb.AddJoinTokenResponse(addr=self._join_addr)

    async def RotateRoot(self, request: pb.RotateRootRequest, context: Any) -> pb.RotateRootResponse:
        digest = await self._keys.rotate_root(
            request.cert_pem,
            request.key_pem,
            request.node_cert_expiry_s,
            checked_request_id(request),
            number=request.rotations,
            disconnect_users=request.disconnect_users,
        )
        return pb.RotateRootResponse(digest=digest)

    async def GetUnlockKey(self, request: pb.GetUnlockKeyRequest, context: Any) -> pb.GetUnlockKeyResponse:
        return self._keys.unlock_key()

    async def RotateUnlockKey(self, request: pb.RotateUnlockKeyRequest, context: Any) -> pb.GetUnlockKeyResponse:
        return await self._keys.rotate_unlock_key(checked_request_id(request))

    async def ListNodes(self, request: pb.ListNodesRequest, context: Any) -> pb.ListNodesResponse:
        found = self._nodes.list(request.filter, request.page)
        response = pb.ListNodesResponse()
        if request.page.packed:
            return await fill_page(response, response.rows, found, _pack)
        return await fill_page(response, response.nodes, found)

    async def GetNode(self, request: pb.GetNodeRequest, context: Any) -> pb.GetNodeResponse:
        return pb.GetNodeResponse(node=_node_to_proto(self._nodes.get(request.ref)))

    async def UpdateNode(self, request: pb.UpdateNodeRequest, context: Any) -> pb.UpdateNodeResponse:
        if request.keep_machine:
            node = await self._nodes.keep_machine(request.node_id, request.keep_machine, checked_request_id(request))
        else:
            spec = from_proto(request.spec, NodeSpec)
            node = await self._nodes.update(request.node_id, request.version, spec, checked_request_id(request))
        return pb.UpdateNodeResponse(node=_node_to_proto(node))

    async def RemoveNode(self, request: pb.RemoveNodeRequest, context: Any) -> pb.RemoveNodeResponse:
        node_id = await self._nodes.remove(request.ref, checked_request_id(request), force=request.force)
        return pb.RemoveNodeResponse(node_id=node_id)

    async def SetNodeAbsence(self, request: pb.SetNodeAbsenceRequest, context: Any) -> pb.SetNodeAbsenceResponse:
        absence = from_proto(request.absence, NodeAbsence)
        effects = await self._nodes.set_absence(request.ref, absence, checked_request_id(request))
        return pb.SetNodeAbsenceResponse(effects=effects)

    async def GetNodeImpact(self, request: pb.GetNodeImpactRequest, context: Any) -> pb.GetNodeImpactResponse:
        spec = from_proto(request.spec, NodeSpec) if request.HasField("spec") else None
        return pb.GetNodeImpactResponse(warnings=self._nodes.impact(request.ref, spec))

    async def GetRebootImpact(self, request: pb.GetRebootImpactRequest, context: Any) -> pb.GetNodeImpactResponse:
        return pb.GetNodeImpactResponse(warnings=self._reboots.check(request.refs, force=request.force))

    async def GetDrainImpact(self, request: pb.GetDrainImpactRequest, context: Any) -> types.DrainImpact:
        impact = self._nodes.drain_impact(request.ref, moves_volumes=request.move_volumes)
        return cast(types.DrainImpact, to_proto(impact))

    async def RebootNodes(self, request: pb.RebootNodesRequest, context: Any) -> pb.RebootNodesResponse:
        await self._reboots.start(request.refs, checked_request_id(request), request.unlock_key, force=request.force)
        return pb.RebootNodesResponse()

    async def CancelReboots(self, request: pb.CancelRebootsRequest, context: Any) -> pb.CancelRebootsResponse:
        return pb.CancelRebootsResponse(node_ids=await self._reboots.cancel(checked_request_id(request)))

    async def CreateService(self, request: pb.CreateServiceRequest, context: Any) -> pb.CreateServiceResponse:
        spec, _ = await self._examined_spec(request)
        service, warnings = await self._services.create(
            spec,
            checked_request_id(request),
            _auth(request),
            request.deploy_id,
            take_routes=request.take_routes,
            source=_source(request),
        )
        return pb.CreateServiceResponse(service=_service_to_proto(service), warnings=warnings)

    async def RunCommand(self, request: pb.RunCommandRequest, context: Any) -> pb.CreateServiceResponse:
        service = self._services.get(request.ref)
        spec = run_spec(unfiltered(self._store.view()), service, request.slot, request.command)
        spec = with_variables(spec, request.env)
        if request.waits_for_exec:
            spec = waiting_for_exec(spec)
        job, _ = await self._services.create(
            spec, checked_request_id(request), self._services.version(service).pull_auth
        )
        return pb.CreateServiceResponse(service=_service_to_proto(job))

    async def GetService(self, request: pb.GetServiceRequest, context: Any) -> pb.GetServiceResponse:
        service = self._services.get(request.ref)
        return pb.GetServiceResponse(service=_service_to_proto(service), status=self._services.status(service))

    async def CheckSpec(self, request: pb.CheckSpecRequest, context: Any) -> pb.CheckSpecResponse:
        if request.plan:
            return await check_stack(self._store, self._paths, request.plan, self._clock.now())
        if request.HasField("action"):
            return pb.CheckSpecResponse(warnings=await self._try_action(request.action))
        return dry_run(unfiltered(self._store.view()), request)

    async def _try_action(self, action: pb.CheckSpecRequest.Action) -> list[str]:
        """Make a restart or a rollback on an overlay of the store, and return its warnings."""
        store, service = TrialStore(self._store.overlay()), self._services.get(action.service_id)
        services = ServicesApi(store, self._clock, os.urandom, self._reports)
        rollbacks = RollbacksApi(store, self._clock, os.urandom)
        match action.kind:
            case "restart":
                return (await services.restart(service.id, ""))[1]
            case "rollback" if action.to_spec_version:
                return (await rollbacks.restore_version(service.id, service.version, action.to_spec_version, ""))[1]
            case "rollback":
                return (await services.update(service.id, service.version, None, ""))[1]
            case "rollback-stack":
                steps = await rollbacks.undo_deploy(service.stack, "", force=False)
                return [note for step in steps for note in step.notes]
        raise invalid("the action must be restart, rollback or rollback-stack")

    async def ExplainService(self, request: pb.ExplainServiceRequest, context: Any) -> pb.ExplainServiceResponse:
        service = self._services.get(request.ref)
        version, on_each_node = self._services.version(service), service.spec.mode.kind.is_global
        found = self._scheduler().explain(version, on_each_node=on_each_node)
        return pb.ExplainServiceResponse(nodes=[cast(types.NodeVerdict, to_proto(verdict)) for verdict in found])

    async def ControlUpdate(self, request: pb.ControlUpdateRequest, context: Any) -> pb.ControlUpdateResponse:
        service = await self._services.control_update(request.ref, request.action, checked_request_id(request))
        return pb.ControlUpdateResponse(service=_service_to_proto(service))

    async def RebalanceService(self, request: pb.RebalanceServiceRequest, context: Any) -> pb.RebalanceServiceResponse:
        plan = self._scheduler().plan_moves
        service = await self._services.rebalance(request.ref, plan, checked_request_id(request))
        return pb.RebalanceServiceResponse(
            service=_service_to_proto(service), note="" if service.moves else plan(service).note
        )

    async def ReleaseService(self, request: pb.ReleaseServiceRequest, context: Any) -> pb.ReleaseServiceResponse:
        change = partial(release_claims, request.ref, request.slot)
        return pb.ReleaseServiceResponse(slots=await self._store.update(change, request_id=checked_request_id(request)))

    async def ProceedService(self, request: pb.ProceedServiceRequest, context: Any) -> pb.ProceedServiceResponse:
        change = partial(override_member_wait, request.ref, self._clock.now())
        service = await self._store.update(change, request_id=checked_request_id(request))
        return pb.ProceedServiceResponse(service=_service_to_proto(service))

    async def AcknowledgeData(self, request: pb.AcknowledgeDataRequest, context: Any) -> pb.AcknowledgeDataResponse:
        change = partial(acknowledge_data, request.ref, self._reports())
        return pb.AcknowledgeDataResponse(data=await self._store.update(change, request_id=checked_request_id(request)))

    async def ListServices(self, request: pb.ListServicesRequest, context: Any) -> pb.ListServicesResponse:
        found = self._services.list(request.filter, request.page)
        response = pb.ListServicesResponse()
        if request.page.packed:
            return await fill_page(response, response.rows, found, self._pack_service)
        return await fill_page(response, response.services, found, self._fill_service)

    def _fill_service(self, entry: pb.ListedService, service: Service) -> None:
        entry.status.CopyFrom(self._services.status(service))
        fill(entry.service, service)

    def _pack_service(self, row: pb.PackedRow, service: Service) -> None:
        row.status.CopyFrom(self._services.status(service))
        _pack(row, service)

    async def UpdateService(self, request: pb.UpdateServiceRequest, context: Any) -> pb.UpdateServiceResponse:
        _refuse_old_client(not request.rollback and request.client_level < features.LAST_LEVEL)
        if not request.rollback and request.client_level < features.LEVEL:
            # Every service of a stack has `omitted.file_defaults`, whose loss only makes it look like one from 0.9.0.
            levels = required_levels(replace(self._services.get(request.service_id).spec, omitted=None))
            _refuse_old_client(any(level > request.client_level for _, level in levels))
        spec, empty_directories = (None, ()) if request.rollback else await self._examined_spec(request)
        service, warnings, waits_for = await self._services.update(
            request.service_id,
            request.version,
            spec,
            checked_request_id(request),
            _auth(request),
            request.deploy_id,
            take_routes=request.take_routes,
            source=_source(request),
            allow_regressions=request.allow_regressions,
            empty_directories=empty_directories,
            skip_backup=request.skip_backup,
        )
        if waits_for and request.client_level < features.LEVEL:  # COMPAT(0.11.0): it would report the old version
            raise precondition(f"the update {waits_for}, and continues without this client: upgrade it to follow that")
        return pb.UpdateServiceResponse(service=_service_to_proto(service), warnings=warnings, waits_for=waits_for)

    async def _examined_spec(
        self, request: pb.CreateServiceRequest | pb.UpdateServiceRequest
    ) -> tuple[ServiceSpec, Collection[str]]:
        spec = from_proto(request.spec, ServiceSpec)
        return (
            (spec, ())
            if request.deploy_id or not spec.task.container.mounts or validate_service(spec)
            else await self._paths.examine(spec)
        )

    async def GetServiceHistory(
        self, request: pb.GetServiceHistoryRequest, context: Any
    ) -> pb.GetServiceHistoryResponse:
        entries = self._rollbacks.history(request.ref)
        return pb.GetServiceHistoryResponse(entries=[cast(types.HistoryEntry, to_proto(entry)) for entry in entries])

    async def RollbackService(self, request: pb.RollbackServiceRequest, context: Any) -> pb.UpdateServiceResponse:
        service, warnings = await self._rollbacks.restore_version(
            request.service_id, request.version, request.to_spec_version, checked_request_id(request)
        )
        return pb.UpdateServiceResponse(service=_service_to_proto(service), warnings=warnings)

    async def RestartService(self, request: pb.RestartServiceRequest, context: Any) -> pb.UpdateServiceResponse:
        service, warnings = await self._services.restart(request.ref, checked_request_id(request))
        return pb.UpdateServiceResponse(service=_service_to_proto(service), warnings=warnings)

    async def RollbackStack(self, request: pb.RollbackStackRequest, context: Any) -> pb.RollbackStackResponse:
        steps = await self._rollbacks.undo_deploy(request.stack, checked_request_id(request), force=request.force)
        return pb.RollbackStackResponse(steps=[cast(types.StackRollbackStep, to_proto(step)) for step in steps])

    async def RemoveService(self, request: pb.RemoveServiceRequest, context: Any) -> pb.RemoveServiceResponse:
        service_id = await self._services.remove(
            request.ref,
            checked_request_id(request),
            request.deploy_id,
            gives_up_missing_data=request.gives_up_missing_data,
        )
        return pb.RemoveServiceResponse(service_id=service_id)

    async def CreateConfig(self, request: pb.CreateConfigRequest, context: Any) -> pb.CreateConfigResponse:
        config = await self._configs.create(from_proto(request.spec, ConfigSpec), checked_request_id(request))
        return pb.CreateConfigResponse(config=_config_to_proto(config))

    async def GetConfig(self, request: pb.GetConfigRequest, context: Any) -> pb.GetConfigResponse:
        return pb.GetConfigResponse(config=_config_to_proto(self._configs.get(request.ref)))

    async def ListConfigs(self, request: pb.ListConfigsRequest, context: Any) -> pb.ListConfigsResponse:
        found = self._configs.list(request.filter, request.page)
        response = pb.ListConfigsResponse()
        return await fill_page(response, response.configs, found, _fill_without_data)

    async def UpdateConfig(self, request: pb.UpdateConfigRequest, context: Any) -> pb.UpdateConfigResponse:
        spec = from_proto(request.spec, ConfigSpec)
        updated = await self._config_versions.update(
            request.ref, request.version, spec, request.options, checked_request_id(request)
        )
        return pb.UpdateConfigResponse(
            config=_config_to_proto(updated.row),
            service_ids=updated.service_ids,
            warnings=updated.warnings,
            equal_payloads=updated.equal_payloads,
        )

    async def RemoveConfig(self, request: pb.RemoveConfigRequest, context: Any) -> pb.RemoveConfigResponse:
        config_id = await self._configs.remove(request.ref, checked_request_id(request))
        return pb.RemoveConfigResponse(config_id=config_id)

    async def CreateSecret(self, request: pb.CreateSecretRequest, context: Any) -> pb.CreateSecretResponse:
        secret = await self._secrets.create(from_proto(request.spec, SecretSpec), checked_request_id(request))
        return pb.CreateSecretResponse(secret=_secret_to_proto(secret))

    async def GetSecret(self, request: pb.GetSecretRequest, context: Any) -> pb.GetSecretResponse:
        return pb.GetSecretResponse(secret=_secret_to_proto(without_data(self._secrets.get(request.ref))))

    async def ListSecrets(self, request: pb.ListSecretsRequest, context: Any) -> pb.ListSecretsResponse:
        found = self._secrets.list(request.filter, request.page)
        response = pb.ListSecretsResponse()
        return await fill_page(response, response.secrets, found, _fill_without_data)

    async def UpdateSecret(self, request: pb.UpdateSecretRequest, context: Any) -> pb.UpdateSecretResponse:
        spec = from_proto(request.spec, SecretSpec)
        updated = await self._secret_versions.update(
            request.ref, request.version, spec, request.options, checked_request_id(request)
        )
        return pb.UpdateSecretResponse(
            secret=_secret_to_proto(updated.row),
            service_ids=updated.service_ids,
            warnings=updated.warnings,
            equal_payloads=updated.equal_payloads,
        )

    async def RemoveSecret(self, request: pb.RemoveSecretRequest, context: Any) -> pb.RemoveSecretResponse:
        secret_id = await self._secrets.remove(request.ref, checked_request_id(request))
        return pb.RemoveSecretResponse(secret_id=secret_id)

    async def CreateNetwork(self, request: pb.CreateNetworkRequest, context: Any) -> pb.CreateNetworkResponse:
        network = await self._networks.create(from_proto(request.spec, NetworkSpec), checked_request_id(request))
        return pb.CreateNetworkResponse(network=_network_to_proto(network))

    async def GetNetwork(self, request: pb.GetNetworkRequest, context: Any) -> pb.GetNetworkResponse:
        network, containers = self._networks.get(request.ref)
        rows = [cast(types.ContainerAttachment, to_proto(row)) for row in containers]
        return pb.GetNetworkResponse(network=_network_to_proto(network), containers=rows)

    async def ListNetworks(self, request: pb.ListNetworksRequest, context: Any) -> pb.ListNetworksResponse:
        found = self._networks.list(request.filter, request.page)
        response = pb.ListNetworksResponse()
        return await fill_page(response, response.networks, found)

    async def SetNetworkIpv6(self, request: pb.SetNetworkIpv6Request, context: Any) -> pb.SetNetworkIpv6Response:
        ipv6 = request.ipv6 if request.HasField("ipv6") else None
        network = await self._networks.set_ipv6(request.ref, ipv6, checked_request_id(request))
        return pb.SetNetworkIpv6Response(network=_network_to_proto(network))

    async def RemoveNetwork(self, request: pb.RemoveNetworkRequest, context: Any) -> pb.RemoveNetworkResponse:
        network_id = await self._networks.remove(request.ref, checked_request_id(request))
        return pb.RemoveNetworkResponse(network_id=network_id)

    async def ListTasks(self, request: pb.ListTasksRequest, context: Any) -> pb.ListTasksResponse:
        found = self._tasks.list(request.filter, request.page)
        response = pb.ListTasksResponse()
        if request.page.packed:
            return await fill_page(response, response.rows, found, _pack)
        return await fill_page(response, response.tasks, found)

    async def GetTask(self, request: pb.GetTaskRequest, context: Any) -> pb.GetTaskResponse:
        task, version = self._tasks.get(request.ref)
        response = pb.GetTaskResponse(task=cast(types.Task, to_proto(task)))
        if version is not None:
            fill(response.service_version, version)
        return response

    async def AskNameServer(self, request: pb.AskNameServerRequest, context: Any) -> pb.AskNameServerResponse:
        if not 12 <= len(request.query) <= 512:
            raise invalid(f"a DNS query must be 12 to 512 bytes, not {len(request.query)}")
        task, _ = self._tasks.get(request.task_id)
        answer, server = await self._query_dns(task, request.query)
        return pb.AskNameServerResponse(answer=answer, server=server)

    async def ListIssues(self, request: pb.ListIssuesRequest, context: Any) -> pb.ListIssuesResponse:
        view = self._store.view()
        issues = with_client_clock_issue(view, self._list_issues(), request.client_time, self._clock.now())
        if not current_caller().may(Role.VIEWER, ""):  # a node's issue may name the ports and routes of any stack
            issues = [issue for issue in issues if issue.kind == "token" or view.get(SERVICES, issue.object_id)]
        issues = [issue for issue in issues if issue.kind != "token" or view.get(TOKENS, issue.object_id)]
        issues = [issue for issue in issues if issue.kind != "receiver" or view.get(ALERT_RECEIVERS, issue.object_id)]
        issues = [
            issue_for(current_caller(), issue, view.get(SERVICES, issue.object_id)) for issue in issues[:MAX_ISSUES]
        ]
        return pb.ListIssuesResponse(issues=[cast(types.ClusterIssue, to_proto(issue)) for issue in issues])

    async def ListUnsavedDatabases(
        self, request: pb.ListUnsavedDatabasesRequest, context: Any
    ) -> pb.ListUnsavedDatabasesResponse:
        response = pb.ListUnsavedDatabasesResponse()
        for database in unsaved_databases(self._store.view(), self._reports(), request.stack):
            fill(response.databases.add(), database)
        return response

    async def GetConsensus(self, request: pb.GetConsensusRequest, context: Any) -> pb.GetConsensusResponse:
        return await self._consensus.get()

    async def SaveSnapshot(
        self, request: pb.SaveSnapshotRequest, context: Any
    ) -> AsyncIterator[pb.SaveSnapshotResponse]:
        async with aclosing(save_snapshot(self._store, self._consensus.term, self._clock.now())) as chunks:
            async for chunk in chunks:
                yield pb.SaveSnapshotResponse(chunk=chunk)

    async def Watch(self, request: pb.WatchRequest, context: Any) -> AsyncIterator[pb.WatchResponse]:
        async for response in watch(self._store, request):
            yield response


class HealthServicer(node_pb2_grpc.HealthServicer):
    """Reports whether this manager is serving and is the leader, with its term and revision."""

    def __init__(self, check: Callable[[], node_pb2.HealthResponse]) -> None:
        self._check = check

    async def Check(self, request: node_pb2.HealthRequest, context: Any) -> node_pb2.HealthResponse:
        return self._check()


def _auth(request: pb.CreateServiceRequest | pb.UpdateServiceRequest) -> RegistryAuth | None:
    return from_proto(request.auth, RegistryAuth) if request.HasField("auth") else None


def _source(request: pb.CreateServiceRequest | pb.UpdateServiceRequest) -> SourceRevision | None:
    return checked_source(request.source) if request.HasField("source") else None


def _fill_without_data(entry: types.Config | types.Secret, row: Config | Secret) -> None:
    fill(entry, without_data(row))


def _pack(row: pb.PackedRow, struct: Model) -> None:
    row.object = pack(struct)


def _refuse_old_client(is_old: bool) -> None:
    """Refuse a whole spec from a client that has dropped the settings which it does not know, such as log retention."""
    if is_old:
        raise precondition(f"this client is too old to change settings safely: upgrade it to swarmpy {__version__}")


def _cluster_to_proto(row: Model) -> types.Cluster:
    return cast(types.Cluster, to_proto(row))


def _node_to_proto(row: Model) -> types.Node:
    return cast(types.Node, to_proto(row))


def _config_to_proto(row: Model) -> types.Config:
    return cast(types.Config, to_proto(row))


def _secret_to_proto(row: Model) -> types.Secret:
    return cast(types.Secret, to_proto(row))


def _network_to_proto(row: Model) -> types.Network:
    return cast(types.Network, to_proto(row))


def _service_to_proto(row: Model) -> types.Service:
    return cast(types.Service, to_proto(row))
