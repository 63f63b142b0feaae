"""Client calls that order and list the deploys of a stack."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from swarmpy.api.v1 import deploys_pb2 as pb
from swarmpy.client.call import CURRENT_DEPLOY, Caller
from swarmpy.model.deploys import DeployTicket, StackDeploy
from swarmpy.model.service import SourceRevision
from swarmpy.rpc.convert import fill, from_proto

if TYPE_CHECKING:
    from swarmpy.api.v1.deploys_pb2_grpc import DeploysAsyncStub  # exists only in the type stubs


class Deploys:
    """Stack deploys (`client.deploys`). A deploy takes a `ticket`, builds, calls `begin`, writes, and calls `end`."""

    def __init__(self, stub: DeploysAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def list(self, stack: str) -> Sequence[StackDeploy]:
        """Return the latest deploys of a stack with their results, newest first."""
        response = await self._call(self._stub.ListDeploys, pb.ListDeploysRequest(stack=stack))
        return [from_proto(one, StackDeploy) for one in response.deploys]

    async def ticket(self) -> DeployTicket:
        """Return the start of a deploy, which orders it among others."""
        response = await self._call(self._stub.GetDeployTicket, pb.GetDeployTicketRequest())
        return from_proto(response.ticket, DeployTicket)

    async def begin(
        self,
        stack: str,
        ticket: DeployTicket,
        services: Sequence[str],
        *,
        data: Sequence[str] = (),
        is_partial: bool = False,
        source: SourceRevision | None = None,
        subject: str = "",
        author: str = "",
    ) -> StackDeploy:
        """Record a deploy before its first change. For the arguments, see `StackDeploy`.

        Raises:
            SwarmError: OUT_OF_SEQUENCE if a deploy that started later has begun.
        """
        request = pb.BeginDeployRequest(
            request_id=self._call.request_id(),
            stack=stack,
            services=services,
            data=data,
            is_partial=is_partial,
            subject=subject,
            author=author,
        )
        fill(request.ticket, ticket)
        if source is not None:
            fill(request.source, source)
        return from_proto((await self._call(self._stub.BeginDeploy, request)).deploy, StackDeploy)

    @contextmanager
    def writing(self, deploy: StackDeploy) -> Iterator[None]:
        """Make the block's writes part of a deploy. They fail with OUT_OF_SEQUENCE once a later one has begun."""
        previous = CURRENT_DEPLOY.set(deploy.id)
        try:
            yield
        finally:
            CURRENT_DEPLOY.reset(previous)

    async def end(self, deploy: StackDeploy, *, has_failed: bool = False) -> None:
        """Record that a deploy has made all its changes or, if it `has_failed`, will make no more."""
        request = pb.EndDeployRequest(request_id=self._call.request_id(), id=deploy.id, has_failed=has_failed)
        await self._call(self._stub.EndDeploy, request)
