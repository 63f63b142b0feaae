"""The Deploys gRPC service: orders a stack's deploys, stages and commits them, and lists them."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any, Final

from swarmpy.api.v1 import deploys_pb2 as pb
from swarmpy.api.v1 import deploys_pb2_grpc
from swarmpy.api.v1 import types_pb2 as types
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.visibility import unfiltered
from swarmpy.manager.alerts.unsaved_files import check_rescue_limit
from swarmpy.manager.api.preconditions import checked_request_id
from swarmpy.manager.api.route_limits import check_deploy_routes
from swarmpy.manager.deploys.interruptions import AWAITS_CLIENT
from swarmpy.manager.deploys.ordering import REMOVED_MESSAGE, begin_deploy, end_deploy, find_deploy, is_stack_empty
from swarmpy.manager.deploys.results import with_result
from swarmpy.manager.deploys.staging import commit_deploy, stage_services
from swarmpy.manager.deploys.steps import DeployState, with_run
from swarmpy.manager.policy.restore_points import stack_deploys
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import CONFIGS, NETWORKS, SECRETS, SERVICES, STACK_DEPLOYS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.watch import next_or_deadline
from swarmpy.model.access.users import Role
from swarmpy.model.deploys.deploy_limits import MAX_NAMES_LENGTH, check_deploy_names, check_deploy_size
from swarmpy.model.deploys.deploy_run import (
    MAX_SERVICES_PER_CALL,
    DeployEventKind,
    DeployRun,
    DesiredService,
    StackObject,
)
from swarmpy.model.deploys.stack_deploy import DeployedService, DeployResult, DeployTicket, StackDeploy
from swarmpy.model.reports.stats_report import StatsReport
from swarmpy.model.workload.service import SourceRevision
from swarmpy.model.workload.task import sanitize_text
from swarmpy.rpc.convert import fill, from_proto
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id

# ruff: noqa: N802  # the methods have the names that the proto gives them

MAX_COMMIT_TEXT_LENGTH: Final = 100
MAX_WAIT_S: Final = 2.0
"""The longest time that `WaitDeploy` waits for a deploy's row to change. It must return without a change too, because a
result that is computed from the services' state does not change the row."""


class DeploysServicer(deploys_pb2_grpc.DeploysServicer):
    def __init__(
        self,
        store: ApiStore,
        clock: Clock,
        random_bytes: RandomBytes,
        reports: Callable[[], Mapping[str, StatsReport]] = dict,
    ) -> None:
        self._store, self._clock, self._random_bytes, self._reports = store, clock, random_bytes, reports

    async def GetDeployTicket(self, request: pb.GetDeployTicketRequest, context: Any) -> pb.GetDeployTicketResponse:
        ticket = pb.DeployTicket(revision=self._store.revision, issued_at=self._clock.now())
        return pb.GetDeployTicketResponse(ticket=ticket)

    async def BeginDeploy(self, request: pb.BeginDeployRequest, context: Any) -> pb.BeginDeployResponse:
        # Checked first, because later errors may reveal the stack's deploys.
        if not (caller := current_caller()).may(Role.DEPLOYER, request.stack):
            raise caller.denied(f"deploy stack {request.stack}", Role.DEPLOYER, request.stack)
        check_deploy_names(request.stack, request.services, request.data)
        check_deploy_size(request.stack, len(request.services))
        run = DeployRun(token_id=caller.token_id, address=caller.source, waits_for=AWAITS_CLIENT)
        now_s = self._clock.now()
        deploy = StackDeploy(
            id=new_id(self._random_bytes),
            stack=request.stack,
            ticket=from_proto(request.ticket, DeployTicket),
            user=caller.user,
            source=checked_source(request.source) if request.HasField("source") else None,
            subject=sanitize_text(request.subject[:MAX_COMMIT_TEXT_LENGTH]),
            author=sanitize_text(request.author[:MAX_COMMIT_TEXT_LENGTH]),
            services=tuple(map(DeployedService, dict.fromkeys(request.services))),
            data=tuple(request.data),
            is_partial=request.is_partial,
            created_at=now_s,
            updated_at=now_s,
            run=run,
        )

        def change(tx: Transaction) -> StackDeploy:
            # Deploys are ordered by the store revision in their ticket, so a future revision would block all other
            # deploys.
            if not 0 < deploy.ticket.revision < tx.revision:
                raise invalid(
                    "this deploy was started on another swarm, or before this swarm was restored: deploy again"
                )
            services = tx.find(SERVICES, "stack", request.stack)
            check_rescue_limit(tx, self._reports(), (row for row in services if row.name in request.services))
            return begin_deploy(tx, deploy)

        response = pb.BeginDeployResponse()
        fill(response.deploy, shown_deploy(await self._store.update(change, request_id=checked_request_id(request))))
        return response

    async def StageDeploy(self, request: pb.StageDeployRequest, context: Any) -> pb.StageDeployResponse:
        if len(request.services) > MAX_SERVICES_PER_CALL:
            raise invalid(f"one call stages {MAX_SERVICES_PER_CALL} services at most: send the others in further calls")
        for desired in (service for service in request.services if service.HasField("source")):
            checked_source(desired.source)
        services, caller = [from_proto(service, DesiredService) for service in request.services], current_caller()

        def change(tx: Transaction) -> None:
            stage_services(tx, find_deploy(tx, caller, request.id), caller, services, self._clock.now())

        await self._store.update(change, request_id=checked_request_id(request))
        return pb.StageDeployResponse()

    async def CommitDeploy(self, request: pb.CommitDeployRequest, context: Any) -> pb.CommitDeployResponse:
        unused, caller = [from_proto(message, StackObject) for message in request.unused], current_caller()
        nouns = (NETWORKS.noun, SECRETS.noun, CONFIGS.noun)
        if any(item.noun not in nouns for item in unused) or sum(len(item.name) for item in unused) > MAX_NAMES_LENGTH:
            raise invalid(
                "a deploy can prune only networks, secrets and configs, and their names must not exceed "
                f"{MAX_NAMES_LENGTH:,} characters in total"
            )

        def change(tx: Transaction) -> StackDeploy:
            deploy = find_deploy(tx, caller, request.id)
            settings = {"skips_backup": request.skip_backup, "allows_regressions": request.allow_regressions}
            deploy = commit_deploy(tx, deploy, caller, unused, self._clock.now(), prune=request.prune, **settings)
            state = DeployState(unfiltered(tx), deploy, self._clock.now())
            check_deploy_routes(state.view, deploy.stack, [state.desired(entry.name).spec for entry in deploy.services])
            return deploy

        response = pb.CommitDeployResponse()
        fill(response.deploy, shown_deploy(await self._store.update(change, request_id=checked_request_id(request))))
        return response

    async def WaitDeploy(self, request: pb.WaitDeployRequest, context: Any) -> pb.WaitDeployResponse:
        deadline_s = self._clock.monotonic() + MAX_WAIT_S
        with self._store.watch(STACK_DEPLOYS) as watch:
            while (deploy := self._store.view().get(STACK_DEPLOYS, request.id)) and deploy.version == request.version:
                if await next_or_deadline(watch, self._clock, deadline_s) is None:
                    break
        if deploy is None:
            raise SwarmError(Code.OUT_OF_SEQUENCE, REMOVED_MESSAGE)
        if deploy.result is DeployResult.IN_PROGRESS and not deploy.is_active:
            deploy = with_result(unfiltered(self._store.view()), deploy, self._clock.now())
        response = pb.WaitDeployResponse()
        fill(response.deploy, shown_deploy(deploy))
        return response

    async def EndDeploy(self, request: pb.EndDeployRequest, context: Any) -> pb.EndDeployResponse:
        def change(tx: Transaction) -> None:
            deploy = find_deploy(tx, current_caller(), request.id)
            end_deploy(tx, deploy, self._clock.now(), has_failed=request.has_failed)
            if is_stack_empty(tx, deploy.stack) and not deploy.is_active:
                tx.delete(STACK_DEPLOYS, deploy.id)

        await self._store.update(change, request_id=checked_request_id(request))
        return pb.EndDeployResponse()

    async def ListDeploys(self, request: pb.ListDeploysRequest, context: Any) -> pb.ListDeploysResponse:
        view, response = self._store.view(), pb.ListDeploysResponse()
        for deploy in stack_deploys(view, request.stack):
            fill(response.deploys.add(), shown_deploy(with_result(unfiltered(view), deploy, self._clock.now())))
        return response


def shown_deploy(deploy: StackDeploy) -> StackDeploy:
    """Return a deploy as the current caller may see it.

    The token id and the address of the client that started the deploy are always removed. Callers below the operator
    role also get no warnings or rejection messages, since those may quote a spec.
    """
    if deploy.run is None:
        return deploy
    hidden = (
        () if current_caller().may(Role.OPERATOR, deploy.stack) else (DeployEventKind.WARNING, DeployEventKind.REFUSED)
    )
    return with_run(
        deploy, token_id="", address="", events=tuple(event for event in deploy.run.events if event.kind not in hidden)
    )


def checked_source(source: types.SourceRevision) -> SourceRevision:
    """Return the Git revision in a request. Raises INVALID_ARGUMENT unless it has a full commit hash."""
    if not re.fullmatch("[0-9a-f]{40}|[0-9a-f]{64}", source.commit):
        raise invalid("the source's commit is not a Git commit: give all of its 40 or 64 hexadecimal digits")
    return from_proto(source, SourceRevision)
