"""The Deploys gRPC service: orders a stack's deploys, and lists them."""

from __future__ import annotations

import re
from typing import Any, Final

from swarmpy.api.v1 import deploys_pb2 as pb
from swarmpy.api.v1 import deploys_pb2_grpc
from swarmpy.api.v1 import types_pb2 as types
from swarmpy.clock import Clock
from swarmpy.errors import invalid
from swarmpy.ids import RandomBytes, new_id
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.visibility import unfiltered
from swarmpy.manager.api.preconditions import checked_request_id
from swarmpy.manager.deploys.ordering import begin_deploy, end_deploy, find_deploy, is_stack_empty
from swarmpy.manager.deploys.results import stack_deploys, with_result
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import STACK_DEPLOYS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.access import Role
from swarmpy.model.deploys import DeployedService, DeployTicket, StackDeploy
from swarmpy.model.service import SourceRevision
from swarmpy.model.task import sanitize_text
from swarmpy.rpc.convert import fill, from_proto

# ruff: noqa: N802  # the methods have the names that the proto gives them

MAX_NAMES_LENGTH: Final = 100_000
"""The limit on the names of a deploy's stack, services, secrets and configs, in total."""
MAX_COMMIT_TEXT_LENGTH: Final = 100


class DeploysServicer(deploys_pb2_grpc.DeploysServicer):
    def __init__(self, store: ApiStore, clock: Clock, random_bytes: RandomBytes) -> None:
        self._store, self._clock, self._random_bytes = store, clock, random_bytes

    async def GetDeployTicket(self, request: pb.GetDeployTicketRequest, context: Any) -> pb.GetDeployTicketResponse:
        ticket = pb.DeployTicket(revision=self._store.revision, issued_at=self._clock.now())
        return pb.GetDeployTicketResponse(ticket=ticket)

    async def BeginDeploy(self, request: pb.BeginDeployRequest, context: Any) -> pb.BeginDeployResponse:
        if not (caller := current_caller()).may(Role.DEPLOYER, request.stack):  # before an error can name a deploy
            raise caller.denied(f"deploy stack {request.stack}", Role.DEPLOYER, request.stack)
        names = (request.stack, *request.services, *request.data)
        if not all(names) or sum(map(len, names)) > MAX_NAMES_LENGTH:
            raise invalid(f"a deploy's names must not be empty, or exceed {MAX_NAMES_LENGTH:,} characters in total")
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
        )

        def change(tx: Transaction) -> StackDeploy:
            if not 0 < deploy.ticket.revision < tx.revision:  # one from the future would block all other deploys
                raise invalid("the deploy's ticket is not from this swarm, or from before its restore: deploy again")
            return begin_deploy(tx, deploy)

        response = pb.BeginDeployResponse()
        fill(response.deploy, await self._store.update(change, request_id=checked_request_id(request)))
        return response

    async def EndDeploy(self, request: pb.EndDeployRequest, context: Any) -> pb.EndDeployResponse:
        def change(tx: Transaction) -> None:
            deploy = find_deploy(tx, current_caller(), request.id)
            end_deploy(tx, deploy, self._clock.now(), has_failed=request.has_failed)
            if is_stack_empty(tx, deploy.stack):
                tx.delete(STACK_DEPLOYS, deploy.id)

        await self._store.update(change, request_id=checked_request_id(request))
        return pb.EndDeployResponse()

    async def ListDeploys(self, request: pb.ListDeploysRequest, context: Any) -> pb.ListDeploysResponse:
        view, response = self._store.view(), pb.ListDeploysResponse()
        for deploy in stack_deploys(view, request.stack):
            fill(response.deploys.add(), with_result(unfiltered(view), deploy, self._clock.now()))
        return response


def checked_source(source: types.SourceRevision) -> SourceRevision:
    """Return the commit of a request. Raises INVALID_ARGUMENT if it is none."""
    if not re.fullmatch("[0-9a-f]{40}|[0-9a-f]{64}", source.commit):
        raise invalid("the source's commit is not a Git commit: give all of its 40 or 64 hexadecimal digits")
    return from_proto(source, SourceRevision)
