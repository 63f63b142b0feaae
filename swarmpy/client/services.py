"""Client calls for services."""

from __future__ import annotations

import zlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, aclosing
from typing import TYPE_CHECKING, Final, Literal

import msgspec

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import types_pb2
from swarmpy.api.v1 import types_pb2 as types
from swarmpy.client.call import PAGE_SIZE, Caller
from swarmpy.client.selection import ServiceFilter
from swarmpy.client.service_results import ListedService, Rebalanced, ServiceStatus, ServiceWriteResult, SpecCheck
from swarmpy.errors import Code, Problem, SwarmError, precondition
from swarmpy.model import features
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.model.spec.service_spec import ServiceSpec, with_replicas
from swarmpy.model.states import enum_name
from swarmpy.model.workload.manual_scaling import check_manual_scaling
from swarmpy.model.workload.service import RegistryAuth, Service, SourceRevision
from swarmpy.rpc.convert import fill, from_proto, pack, unpack
from swarmpy.rpc.user_port import MAX_USER_REQUEST_BYTES
from swarmpy.util.retry import retry

if TYPE_CHECKING:
    from swarmpy.api.v1.control_pb2_grpc import ControlAsyncStub  # exists only in the type stubs
    from swarmpy.client.command_runs import CommandRuns
    from swarmpy.client.log_lines import LogBatch
    from swarmpy.client.node_client import NodeClient
    from swarmpy.client.running_tasks import RunningTask
    from swarmpy.client.task_access import TaskAccess, TaskConnection, TaskSession
    from swarmpy.compose.diff.versions import VersionDiff
    from swarmpy.model.deploys.history import HistoryEntry, StackRollbackStep
    from swarmpy.model.deploys.stack_plan import DryRunResult, PlanRequest
    from swarmpy.model.networking.network import NetworkSpec
    from swarmpy.model.spec.config import ConfigSpec
    from swarmpy.model.spec.secret import SecretSpec
    from swarmpy.model.storage.unsaved_files import UnsavedDatabase
    from swarmpy.model.workload.verdict import NodeVerdict

EVERY_SERVICE: Final = ServiceFilter()

_PLAN_TIMEOUT_S: Final = 60.0
"""The time that a plan gets beyond a normal call, since the managers query every node for the bind mounts."""
CONNECT_WAIT_S: Final = 30.0

_BACKUP_POLL_S: Final = 0.5
_MODIFY_ATTEMPTS: Final = 4


class Services:
    """Service operations (`client.services`). A `ref` is tried as a full id, a name, then a unique id prefix."""

    def __init__(
        self,
        stub: ControlAsyncStub,
        call: Caller,
        on_node: Callable[[str], NodeClient],
        search_logs: Callable[..., AsyncGenerator[LogBatch]],
    ) -> None:
        self._stub = stub
        self._call = call
        self._on_node = on_node
        self._search_logs = search_logs

    async def create(
        self,
        spec: ServiceSpec,
        *,
        auth: RegistryAuth | None = None,
        timeout_s: float | None = None,
        deploy_id: str = "",
        take_routes: bool = False,
        source: SourceRevision | None = None,
    ) -> ServiceWriteResult:
        """Create a service.

        Args:
            auth: registry credentials for pulling the image.
            deploy_id: a name for all changes of one stack deploy, which `rollback_stack` undoes together.
            take_routes: take conflicting routes from other services of the stack in the same step, so that no request
                finds the host without a route.
            source: the Git commit to show in the history.

        Raises:
            SwarmError: ALREADY_EXISTS, or INVALID_ARGUMENT listing all problems of the spec.
        """
        request = pb.CreateServiceRequest(
            request_id=self._call.request_id(), deploy_id=deploy_id, take_routes=take_routes
        )
        fill(request.spec, spec)
        if auth is not None:
            fill(request.auth, auth)
        if source is not None:
            fill(request.source, source)
        response = await self._call(self._stub.CreateService, request, timeout_s)
        return ServiceWriteResult(service=from_proto(response.service, Service), warnings=tuple(response.warnings))

    async def update(
        self,
        service: Service,
        spec: ServiceSpec,
        *,
        auth: RegistryAuth | None = None,
        timeout_s: float | None = None,
        deploy_id: str = "",
        take_routes: bool = False,
        source: SourceRevision | None = None,
        allow_regressions: bool = False,
        skip_backup: bool = False,
        show: Callable[[str], None] = lambda waits_for: None,
    ) -> ServiceWriteResult:
        """Replace a service's spec, after a backup if a new image may migrate data. `service` is as last read.

        Args:
            auth: registry credentials for pulling the image; None keeps the previous ones.
            deploy_id: as in `create`.
            take_routes, source: as in `create`.
            allow_regressions: accept a version that stops doing what the previous one did.
            skip_backup: make no such backup.
            show: called with each new phrase, such as `waits for the backup of volume db`.

        Raises:
            SwarmError: OUT_OF_SEQUENCE if the service has changed since it was read.
        """
        request = pb.UpdateServiceRequest(
            request_id=self._call.request_id(),
            service_id=service.id,
            version=service.version,
            deploy_id=deploy_id,
            take_routes=take_routes,
            client_level=features.LEVEL,
            knows_at_most_one=True,  # COMPAT(0.11.0): managers of 0.9.0 take a client without it for an old one
            allow_regressions=allow_regressions,
            skip_backup=skip_backup,
        )
        fill(request.spec, spec)
        if auth is not None:
            fill(request.auth, auth)
        if source is not None:
            fill(request.source, source)
        shown = ""
        while (response := await self._call(self._stub.UpdateService, request, timeout_s)).waits_for:
            if response.waits_for != shown:
                show(shown := response.waits_for)
            await self._call.clock.sleep(_BACKUP_POLL_S)
        return _to_write_result(response)

    async def rollback(
        self, service: Service, *, timeout_s: float | None = None, to: int | None = None
    ) -> ServiceWriteResult:
        """Roll the service back to its previous spec or, keeping its replica count, to version `to` of its history.

        Raises:
            SwarmError: NOT_FOUND if that version is not kept; FAILED_PRECONDITION if it cannot be restored.
        """
        if to is not None:
            restore = pb.RollbackServiceRequest(
                request_id=self._call.request_id(), service_id=service.id, version=service.version, to_spec_version=to
            )
            return _to_write_result(await self._call(self._stub.RollbackService, restore, timeout_s))
        request = pb.UpdateServiceRequest(
            request_id=self._call.request_id(), service_id=service.id, version=service.version, rollback=True
        )
        return _to_write_result(await self._call(self._stub.UpdateService, request, timeout_s))

    async def history(self, ref: str, *, timeout_s: float | None = None) -> tuple[HistoryEntry, ...]:
        """Return the kept versions of a service with their specs, starting with the current one."""
        from swarmpy.model.deploys.history import HistoryEntry

        response = await self._call(self._stub.GetServiceHistory, pb.GetServiceHistoryRequest(ref=ref), timeout_s)
        return tuple(from_proto(entry, HistoryEntry) for entry in response.entries)

    async def diff(
        self, ref: str, old: int | None = None, new: int | None = None, *, timeout_s: float | None = None
    ) -> VersionDiff:
        """Return what changed between two kept versions: by default, the current one and the one before it."""
        from swarmpy.client.networks import Networks
        from swarmpy.compose.diff.versions import diff_versions

        history = await self.history(ref, timeout_s=timeout_s)
        networks = await Networks(self._stub, self._call).list(timeout_s=timeout_s)
        return diff_versions(history, old, new, {network.id: network.name for network in networks})

    async def restart(self, ref: str, *, timeout_s: float | None = None) -> ServiceWriteResult:
        """Replace all tasks of a service, following its update policy. A job runs again."""
        request = pb.RestartServiceRequest(request_id=self._call.request_id(), ref=ref)
        return _to_write_result(await self._call(self._stub.RestartService, request, timeout_s))

    async def rollback_stack(
        self, stack: str, *, force: bool = False, timeout_s: float | None = None
    ) -> tuple[StackRollbackStep, ...]:
        """Undo the latest deploy that changed a stack's services; return what was done with each of them.

        Args:
            force: also restore services that were changed after the deploy, and skip those that cannot be recreated.

        Raises:
            SwarmError: FAILED_PRECONDITION if there is no such deploy, or a service cannot be restored.
        """
        from swarmpy.model.deploys.history import StackRollbackStep

        request = pb.RollbackStackRequest(request_id=self._call.request_id(), stack=stack, force=force)
        response = await self._call(self._stub.RollbackStack, request, timeout_s)
        return tuple(from_proto(step, StackRollbackStep) for step in response.steps)

    async def modify(
        self, ref: str, change: Callable[[ServiceSpec], ServiceSpec], *, timeout_s: float | None = None
    ) -> ServiceWriteResult:
        """Read, modify and write a service's spec, retrying on a concurrent update.

        Use it only for changes that are valid whatever else the spec contains, such as the replica count.
        """

        async def attempt() -> ServiceWriteResult:
            listed = await self.get(ref, timeout_s=timeout_s)
            return await self.update(listed.service, change(listed.service.spec), timeout_s=timeout_s)

        return await retry(
            attempt, self._call.clock, when=lambda error: error.code is Code.OUT_OF_SEQUENCE, attempts=_MODIFY_ATTEMPTS
        )

    async def scale(self, ref: str, replicas: int, *, timeout_s: float | None = None) -> ServiceWriteResult:
        """Set the number of replicas (>= 0) of a replicated service, or of completions of a replicated job.

        Raises:
            SwarmError: FAILED_PRECONDITION if the load sets the count. Such a service can only be stopped with 0, and
                started again.
        """

        def scaled(spec: ServiceSpec) -> ServiceSpec:
            if spec.mode.kind.is_global:
                mode = enum_name(spec.mode.kind)
                raise precondition(
                    f"service {spec.name} is {mode}: only replicated services and replicated jobs can be scaled"
                )
            wanted = msgspec.structs.replace(spec, mode=with_replicas(spec.mode, replicas))
            check_manual_scaling(spec, wanted)
            return wanted

        return await self.modify(ref, scaled, timeout_s=timeout_s)

    async def autoscale(
        self, ref: str, policy: AutoscalingPolicy | None, *, timeout_s: float | None = None
    ) -> ServiceWriteResult:
        """Replace a service's autoscaling policy. With None, the service returns to the `replicas` of its spec.

        `Service.desired_replicas` is the count in force, and `Service.autoscaled` has the reason for it.
        """
        return await self.modify(
            ref, lambda spec: msgspec.structs.replace(spec, autoscaling=policy), timeout_s=timeout_s
        )

    async def get(self, ref: str, *, timeout_s: float | None = None) -> ListedService:
        """Return a service and its task counts.

        Raises:
            SwarmError: NOT_FOUND, or INVALID_ARGUMENT for an ambiguous id prefix.
        """
        response = await self._call(self._stub.GetService, pb.GetServiceRequest(ref=ref), timeout_s)
        return ListedService(service=from_proto(response.service, Service), status=_to_service_status(response.status))

    async def pause(self, ref: str, *, timeout_s: float | None = None) -> Service:
        """Pause an update or rollback until `resume` or a new version. Tasks that are being replaced finish first.

        Raises:
            SwarmError: FAILED_PRECONDITION if none is in progress.
        """
        return await self._control_update(ref, types.ROLLOUT_ACTION_PAUSE, timeout_s)

    async def resume(self, ref: str, *, timeout_s: float | None = None) -> Service:
        """Continue an update that was paused, by `pause` or by a failure.

        Raises:
            SwarmError: FAILED_PRECONDITION if it is not paused.
        """
        return await self._control_update(ref, types.ROLLOUT_ACTION_RESUME, timeout_s)

    async def promote(self, ref: str, *, timeout_s: float | None = None) -> Service:
        """Approve the canaries' version, so that it replaces the old one.

        Raises:
            SwarmError: FAILED_PRECONDITION if there are no canaries, or they have failed or are still starting.
        """
        return await self._control_update(ref, types.ROLLOUT_ACTION_PROMOTE, timeout_s)

    async def abort(self, ref: str, *, timeout_s: float | None = None) -> Service:
        """End the update in progress and restore the stable spec. Before promotion, only the canaries are stopped.

        Raises:
            SwarmError: FAILED_PRECONDITION if no update is in progress, or there is no earlier version.
        """
        return await self._control_update(ref, types.ROLLOUT_ACTION_ABORT, timeout_s)

    async def _control_update(
        self, ref: str, action: types.RolloutAction.ValueType, timeout_s: float | None
    ) -> Service:
        request = pb.ControlUpdateRequest(request_id=self._call.request_id(), ref=ref, action=action)
        return from_proto((await self._call(self._stub.ControlUpdate, request, timeout_s)).service, Service)

    async def rebalance(self, ref: str, *, timeout_s: float | None = None) -> Rebalanced:
        """Move tasks to other nodes where that improves their spread, following the service's update policy.

        Raises:
            SwarmError: FAILED_PRECONDITION while the service is being updated.
        """
        request = pb.RebalanceServiceRequest(request_id=self._call.request_id(), ref=ref)
        response = await self._call(self._stub.RebalanceService, request, timeout_s)
        return Rebalanced(service=from_proto(response.service, Service), note=response.note)

    async def release(self, ref: str, *, slot: int = 0, timeout_s: float | None = None) -> tuple[int, ...]:
        """Let tasks that wait for the node with their volume start on another node; return their slots.

        Args:
            slot: the slot to release; 0 for all that wait.

        Raises:
            SwarmError: FAILED_PRECONDITION if no such task waits.
        """
        request = pb.ReleaseServiceRequest(request_id=self._call.request_id(), ref=ref, slot=slot)
        return tuple((await self._call(self._stub.ReleaseService, request, timeout_s)).slots)

    async def proceed(self, ref: str, *, timeout_s: float | None = None) -> Service:
        """Let an update or a drain stop more members (replicas with their own volumes) although one is missing.

        Raises:
            SwarmError: FAILED_PRECONDITION if nothing waits for a member.
        """
        request = pb.ProceedServiceRequest(request_id=self._call.request_id(), ref=ref)
        return from_proto((await self._call(self._stub.ProceedService, request, timeout_s)).service, Service)

    async def run(
        self,
        ref: str,
        command: Sequence[str],
        *,
        slot: int = 0,
        on_output: Callable[[LogBatch], None] = lambda batch: None,
        env: Sequence[str] = (),
    ) -> int:
        """Run a command in a one-off job with a service's image, secrets, networks and volumes; return its exit code.

        The command gets no input, and its output is read from the task's log; see `run_attached` for the alternative.
        The job is removed when the command has ended, or this call is cancelled.

        Args:
            command: replaces the service's arguments; its entrypoint is kept.
            slot: the replica whose volumes it mounts; 0 for the first.
            env: `KEY=value` entries that replace or add to the service's environment variables.

        Raises:
            SwarmError: FAILED_PRECONDITION if the command did not start, or its outcome is unknown.
        """
        return await self._command_runs().run(ref, command, slot, on_output, env)

    def run_attached(
        self,
        ref: str,
        command: Sequence[str],
        *,
        slot: int = 0,
        tty: bool = False,
        size: tuple[int, int] | None = None,
        on_wait: Callable[[str], None] = lambda reason: None,
        env: Sequence[str] = (),
    ) -> AbstractAsyncContextManager[TaskSession]:
        """Like `run`, but with a session for the command's input and output, as from `exec`. Use `async with`.

        The image must have `sh` and `sleep`. Leaving the block removes the job.

        Args:
            on_wait: called with each new reason why the job's task has no node.
        """
        return self._command_runs().run_attached(ref, command, slot, tty=tty, size=size, on_wait=on_wait, env=env)

    async def run_detached(
        self, ref: str, command: Sequence[str], *, slot: int = 0, env: Sequence[str] = ()
    ) -> Service:
        """Like `run`, but return the job as soon as it is created. It stays, with its log, until it is removed."""
        return await self._command_runs().create_job(pb.RunCommandRequest(ref=ref, command=command, slot=slot, env=env))

    def _command_runs(self) -> CommandRuns:
        from swarmpy.client.command_runs import CommandRuns

        return CommandRuns(self._stub, self._call, self._on_node, self._search_logs)

    async def acknowledge(self, ref: str, *, timeout_s: float | None = None) -> tuple[str, ...]:
        """Dismiss the issue about data that a service's tasks left behind, and describe the data. Nothing is deleted.

        Raises:
            SwarmError: FAILED_PRECONDITION if there is no such data.
        """
        request = pb.AcknowledgeDataRequest(request_id=self._call.request_id(), ref=ref)
        return tuple((await self._call(self._stub.AcknowledgeData, request, timeout_s)).data)

    async def check(
        self,
        spec: ServiceSpec | NetworkSpec | SecretSpec | ConfigSpec,
        *,
        replaced: Sequence[str] = (),
        empty_directories: Sequence[str] = (),
    ) -> SpecCheck:
        """Check whether the managers would accept a spec from this user, and return any problems. Nothing is changed.

        Args:
            replaced: the names of services of the same stack whose ports and routes count as free.
            empty_directories: paths in which no node has files. Mounting one in place of data is a conflict.

        Raises:
            SwarmError: INVALID_ARGUMENT; PERMISSION_DENIED without the role on the spec's stack that the write needs.
        """
        request = pb.CheckSpecRequest(replaced=replaced, empty_directories=empty_directories)
        fill(getattr(request, type(spec).__name__.removesuffix("Spec").lower()), spec)
        response = await self._call(self._stub.CheckSpec, request)
        stored = from_proto(response.service, ServiceSpec) if response.HasField("service") else None
        refusals = tuple(Problem(refusal.path, refusal.message) for refusal in response.refusals)
        conflicts = tuple(Problem(conflict.path, conflict.message) for conflict in response.conflicts)
        warnings, notes = tuple(response.warnings), tuple(response.notes)
        return SpecCheck(refusals, stored, response.user, warnings, conflicts, response.data_image, notes)

    async def preview(
        self, ref: str, action: Literal["restart", "rollback", "rollback-stack"], *, to: int | None = None
    ) -> tuple[str, ...]:
        """Return the warnings that an action on a service or its stack would return, or raise its error.

        Nothing is changed. `to` is as in `rollback`. There are no warnings until the upgrade from 0.9.0 is finalized.
        """
        response = await self._call(self._stub.GetCluster, pb.GetClusterRequest())
        if response.cluster.feature_level < features.DATA_RULES:  # COMPAT(0.11.0): 0.9.0 cannot try an action
            return ()
        tried = pb.CheckSpecRequest.Action(service_id=ref, kind=action, to_spec_version=to or 0)
        return tuple((await self._call(self._stub.CheckSpec, pb.CheckSpecRequest(action=tried))).warnings)

    async def check_routes(self, stack: str, specs: Sequence[ServiceSpec]) -> None:
        """Raise FAILED_PRECONDITION if deploying a stack's specs, in this order, would exceed a limit on routes."""
        request = pb.CheckSpecRequest(routes=pb.CheckSpecRequest.StackRoutes(stack=stack))
        for spec in specs:
            # Only these options count toward a limit, and the others can be large.
            routes = (
                RouteSpec(
                    route.host, route.port, path=route.path, compress=route.compress, forward_auth=route.forward_auth
                )
                for route in spec.routes
            )
            fill(request.routes.services.add(), ServiceSpec(name=spec.name, routes=tuple(routes)))
        await self._call(self._stub.CheckSpec, request)

    async def plan(self, request: PlanRequest) -> DryRunResult:
        """Return the managers' dry run of a stack's deploy. Nothing is changed.

        Raises:
            SwarmError: the stack exceeds a limit; PERMISSION_DENIED without the deployer role on the stack.
        """
        from swarmpy.model.deploys.stack_plan import DryRunResult

        stack = pb.CheckSpecRequest.StackRoutes(stack=request.stack)
        message = pb.CheckSpecRequest(routes=stack, plan=zlib.compress(pack(request), level=1))
        try:
            response = await self._call(self._stub.CheckSpec, message, self._call.timeout_s + _PLAN_TIMEOUT_S)
        except SwarmError as error:
            if error.code is not Code.RESOURCE_EXHAUSTED or message.ByteSize() <= MAX_USER_REQUEST_BYTES:
                raise
            raise SwarmError(
                error.code,
                f"stack {request.stack} exceeds the user port's {MAX_USER_REQUEST_BYTES >> 20} MiB, even compressed: "
                "move large environment values and commands into configs, split the stack, or deploy it over SSH",
            ) from error
        if not response.plan:  # COMPAT(0.11.0)
            raise precondition(
                f"the swarm's managers run {features.LAST_RELEASE}, which cannot plan a stack for this client: deploy "
                f"with swarmpy {features.LAST_RELEASE}, or first run `swarmpy swarm upgrade`"
            )
        return unpack(response.plan, DryRunResult)

    async def unsaved_databases(self, stack: str) -> Sequence[UnsavedDatabase]:
        """Return the unacknowledged databases that a stack's tasks have written outside any volume (at most 1,000)."""
        from swarmpy.model.storage.unsaved_files import UnsavedDatabase

        response = await self._call(self._stub.ListUnsavedDatabases, pb.ListUnsavedDatabasesRequest(stack=stack))
        return [from_proto(database, UnsavedDatabase) for database in response.databases]

    async def explain(self, ref: str) -> tuple[NodeVerdict, ...]:
        """Return the scheduler's evaluation of each node for the service's next task."""
        from swarmpy.model.workload.verdict import NodeVerdict

        response = await self._call(self._stub.ExplainService, pb.ExplainServiceRequest(ref=ref))
        return tuple(from_proto(node, NodeVerdict) for node in response.nodes)

    async def running_tasks(self, ref: str) -> Sequence[RunningTask]:
        """Return the running tasks that `ref` names, the ready ones first and then by slot. There is at least one.

        Args:
            ref: `SERVICE`, `SERVICE.SLOT`, or a task's id or full name. A global service's slots are node ids.

        Raises:
            SwarmError: NOT_FOUND; FAILED_PRECONDITION if no such task is running.
        """
        from swarmpy.client.nodes import Nodes
        from swarmpy.client.running_tasks import find_running_tasks
        from swarmpy.client.tasks import Tasks

        return await find_running_tasks(self, Tasks(self._stub, self._call), ref, Nodes(self._stub, self._call))

    async def exec(
        self,
        ref: str | RunningTask,
        command: Sequence[str],
        *,
        env: Sequence[str] = (),
        workdir: str = "",
        user: str = "",
        tty: bool = False,
        stdin: bool = False,
        size: tuple[int, int] | None = None,
    ) -> TaskSession:
        """Run a command in the first of `running_tasks(ref)`, on any node. Use the session with `async with`.

        Args:
            env: `KEY=value` pairs to add to the task's environment.
            size: the terminal's columns and rows.
        """
        target = (await self.running_tasks(ref))[0] if isinstance(ref, str) else ref
        return await self._access(target).exec(
            target, command, env=env, workdir=workdir, user=user, tty=tty, stdin=stdin, size=size
        )

    async def connect(self, ref: str, port: int, *, wait_s: float = CONNECT_WAIT_S) -> TaskConnection:
        """Open a TCP connection to a port of the first of `running_tasks(ref)` that accepts it.

        Args:
            wait_s: how long to wait for such a task, for example during an update.
        """
        from swarmpy.client.task_dialer import dial_any

        return await dial_any(
            lambda: self.running_tasks(ref),
            lambda target: self._access(target).dial(target, port),
            self._call.clock,
            wait_s,
        )

    def _access(self, target: RunningTask) -> TaskAccess:
        return self._on_node(target.task.node_id).task_access

    async def list(
        self, selection: ServiceFilter = EVERY_SERVICE, *, timeout_s: float | None = None
    ) -> list[ListedService]:
        """Return the selected services in order of id."""
        return [listed async for listed in self.iterate(selection, timeout_s=timeout_s)]

    async def iterate(
        self, selection: ServiceFilter = EVERY_SERVICE, *, timeout_s: float | None = None
    ) -> AsyncIterator[ListedService]:
        """Yield the selected services in order of id, fetching a page at a time. The timeout applies to each page."""
        request = pb.ListServicesRequest(
            filter=pb.ServiceFilter(
                ids=selection.ids,
                names=selection.names,
                labels=selection.labels,
                modes=[types_pb2.ModeKind.ValueType(mode) for mode in selection.modes],
            ),
            page=pb.Page(limit=PAGE_SIZE, packed=True),
        )
        async with aclosing(self._call.pages(self._stub.ListServices, request, timeout_s)) as pages:
            async for response in pages:
                for row in response.rows:
                    yield ListedService(service=unpack(row.object, Service), status=_to_service_status(row.status))
                for listed in response.services:  # a remote user gets no `rows`
                    yield ListedService(
                        service=from_proto(listed.service, Service), status=_to_service_status(listed.status)
                    )

    async def remove(
        self, ref: str, *, timeout_s: float | None = None, deploy_id: str = "", gives_up_missing_data: bool = False
    ) -> str:
        """Remove a service and return its id; its tasks stop afterwards.

        Args:
            gives_up_missing_data: let a later service start without those of its volumes that are missing now.
        """
        request = pb.RemoveServiceRequest(
            request_id=self._call.request_id(),
            ref=ref,
            deploy_id=deploy_id,
            gives_up_missing_data=gives_up_missing_data,
        )
        return (await self._call(self._stub.RemoveService, request, timeout_s)).service_id


def _to_write_result(response: pb.UpdateServiceResponse) -> ServiceWriteResult:
    return ServiceWriteResult(service=from_proto(response.service, Service), warnings=tuple(response.warnings))


def _to_service_status(message: pb.ServiceStatus) -> ServiceStatus:
    return ServiceStatus(
        desired=message.desired,
        running=message.running,
        ready=message.ready,
        completed=message.completed,
        restarts=message.restarts,
        login_registries=tuple(message.login_registries),
    )
