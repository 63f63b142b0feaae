"""Client calls that run, follow and list the deploys of a stack."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from swarmpy.api.v1 import deploys_pb2 as pb
from swarmpy.client.call import CURRENT_DEPLOY, Caller
from swarmpy.errors import Code, SwarmError
from swarmpy.model.deploys.deploy_report import continuation_note, describe_changes, describe_failure
from swarmpy.model.deploys.deploy_run import (
    MAX_SERVICES_PER_CALL,
    STAGING_TIMEOUT_S,
    DeployPhase,
    DesiredService,
    StackObject,
)
from swarmpy.model.deploys.stack_deploy import DeployResult, DeployTicket, StackDeploy
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.workload.service import SourceRevision
from swarmpy.rpc.convert import fill, from_proto, pack
from swarmpy.util.aio.exception_groups import unwrap_exception_group

if TYPE_CHECKING:
    from swarmpy.api.v1.deploys_pb2_grpc import DeploysAsyncStub  # exists only in the type stubs

_BATCH_BYTES: Final = 1_000_000
_HEARTBEAT_INTERVAL_S: Final = 5.0
_ABANDON_TIMEOUT_S: Final = 5.0
"""The timeout of the calls that end an interrupted deploy, for which the user waits after Ctrl-C."""
_OUTAGE_S: Final = 120.0
"""How long to keep following a deploy while no manager responds, for example while a single manager restarts."""


class Deploys:
    """The calls for stack deploys (`client.deploys`). `run` asks the managers to execute a deploy."""

    def __init__(self, stub: DeploysAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call
        self.steps = DeploySteps(stub, call)

    async def run(
        self,
        stack: str,
        services: Sequence[DesiredService],
        *,
        prune: bool = False,
        unused: Sequence[StackObject] = (),
        detach: bool = False,
        show: Callable[[StackDeploy], None] = lambda deploy: None,
        skip_backup: bool = False,
        allow_regressions: bool = False,
    ) -> StackDeploy:
        """Deploy a stack, and `follow` the deploy. Once it is committed, it continues without this client.

        Args:
            services: with their full names, such as `shop_web`. They get the stack's label.
            prune: remove the stack's other services once `services` are confirmed to work.
            unused: the networks, secrets and configs to remove after that.
            skip_backup: make no backups before updating an image that the stack does not build.
            allow_regressions: accept that a task, a listener or a route stops working.

        Raises:
            SwarmError: the deploy was refused, and changed no service; or as `follow`.
        """
        names = [service.spec.name for service in services]
        begun = await self.steps.begin(stack, await self.steps.ticket(), names)
        async with self.steps.staging(begun):
            committed = await self.steps.commit(
                begun,
                services,
                prune=prune,
                unused=unused,
                skip_backup=skip_backup,
                allow_regressions=allow_regressions,
            )
        return await self.follow(committed, detach=detach, show=show)

    async def follow(
        self, deploy: StackDeploy, *, detach: bool = False, show: Callable[[StackDeploy], None] = lambda deploy: None
    ) -> StackDeploy:
        """Wait until a deploy has succeeded, or needs a user's action to continue (`deploy.run.awaited` is set).

        Args:
            detach: return early, once the deploy has made all changes that need not wait for a new task to be ready.
            show: called with each state of the deploy.

        Raises:
            SwarmError: FAILED_PRECONDITION if it failed or was rolled back; OUT_OF_SEQUENCE if it was superseded.
        """
        while True:
            show(deploy)
            if deploy.result is not DeployResult.IN_PROGRESS:
                return _checked(deploy)
            if (deploy.run is not None and deploy.run.awaited) or (detach and _can_be_left(deploy)):
                return deploy
            request = pb.WaitDeployRequest(id=deploy.id, version=deploy.version)
            response = await self._call(self._stub.WaitDeploy, request, max(self._call.timeout_s, _OUTAGE_S))
            deploy = from_proto(response.deploy, StackDeploy)

    async def list(self, stack: str) -> Sequence[StackDeploy]:
        """Return the latest deploys of a stack with their results, newest first."""
        response = await self._call(self._stub.ListDeploys, pb.ListDeploysRequest(stack=stack))
        return [from_proto(deploy, StackDeploy) for deploy in response.deploys]


class DeploySteps:
    """The parts of `Deploys.run`, for `swarmpy.deploy`, which builds images and creates networks between them.

    The order is `ticket`, the builds, `begin`, and then inside `staging`: other writes inside `writing`, and `commit`.
    This class is not public.
    """

    def __init__(self, stub: DeploysAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def ticket(self) -> DeployTicket:
        """Return a ticket that marks when a deploy started. Of two overlapping deploys, the later ticket wins."""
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
            SwarmError: OUT_OF_SEQUENCE if a deploy with a later ticket has already been recorded.
        """
        request = pb.BeginDeployRequest(
            request_id=self._call.request_id(),
            stack=stack,
            services=services,
            data=data,
            is_partial=is_partial,
            subject=subject,
            author=author,
            is_staged=True,
            sends_heartbeats=True,
        )
        fill(request.ticket, ticket)
        if source is not None:
            fill(request.source, source)
        return from_proto((await self._call(self._stub.BeginDeploy, request)).deploy, StackDeploy)

    async def commit(
        self,
        begun: StackDeploy,
        services: Sequence[DesiredService],
        *,
        prune: bool = False,
        unused: Sequence[StackObject] = (),
        skip_backup: bool = False,
        allow_regressions: bool = False,
    ) -> StackDeploy:
        """Hand the services of a staged deploy to the managers, which then carry it out. See `Deploys.run`."""
        for batch in _batches([_with_stack_label(service, begun.stack) for service in services]):
            request = pb.StageDeployRequest(request_id=self._call.request_id(), id=begun.id)
            for service in batch:
                fill(request.services.add(), service)
            await self._call(self._stub.StageDeploy, request)
        commit = pb.CommitDeployRequest(
            request_id=self._call.request_id(),
            id=begun.id,
            prune=prune,
            skip_backup=skip_backup,
            allow_regressions=allow_regressions,
        )
        for stack_object in unused:
            fill(commit.unused.add(), stack_object)
        return from_proto((await self._call(self._stub.CommitDeploy, commit)).deploy, StackDeploy)

    @contextmanager
    def writing(self, deploy: StackDeploy) -> Iterator[None]:
        """Make the block's writes part of a deploy. They fail with OUT_OF_SEQUENCE once a later deploy has begun."""
        previous = CURRENT_DEPLOY.set(deploy.id)
        try:
            yield
        finally:
            CURRENT_DEPLOY.reset(previous)

    @asynccontextmanager
    async def staging(
        self, deploy: StackDeploy, report: Callable[[str], None] = lambda text: None
    ) -> AsyncIterator[None]:
        """Send a deploy's heartbeats during the block, which commits it. If the block is left early, end the deploy.

        Args:
            report: called in that case, with a sentence on the deploy's state and on what it has changed.
        """
        try:
            with unwrap_exception_group():
                async with asyncio.TaskGroup() as group:
                    heartbeats = group.create_task(self._send_heartbeats(deploy))
                    yield
                    heartbeats.cancel()
        except (Exception, asyncio.CancelledError, KeyboardInterrupt) as error:
            if outcome := await self._abandon(deploy, has_failed=isinstance(error, Exception)):
                report(outcome)
            raise

    async def _send_heartbeats(self, deploy: StackDeploy) -> None:
        while True:
            await self._call.clock.sleep(_HEARTBEAT_INTERVAL_S)
            request = pb.StageDeployRequest(request_id=self._call.request_id(), id=deploy.id)
            with suppress(SwarmError):  # if the cause lasts, the deploy's next write fails with it too
                await self._call(self._stub.StageDeploy, request)

    async def _abandon(self, deploy: StackDeploy, *, has_failed: bool) -> str:
        """End a deploy unless it is committed, and describe the outcome. It is empty if there is nothing to add."""
        stack = deploy.stack
        try:
            await self.end(deploy, has_failed=has_failed, timeout_s=_ABANDON_TIMEOUT_S)
            response = await self._call(self._stub.WaitDeploy, pb.WaitDeployRequest(id=deploy.id), _ABANDON_TIMEOUT_S)
        except SwarmError as error:
            if error.code is Code.OUT_OF_SEQUENCE:  # the stack is empty, so the deploy's record was deleted
                return ""
            return (
                f"Unless the managers have all its services, they end the deploy within {STAGING_TIMEOUT_S:g} s: "
                f"`swarmpy stack wait {stack}` gives its result, and what it has changed."
            )
        latest = from_proto(response.deploy, StackDeploy)
        if latest.result in (DeployResult.INTERRUPTED, DeployResult.FAILED):
            return f"Deploy {latest.number} of stack {stack} has ended: {latest.message}."
        return continuation_note(stack) if latest.is_active or latest.is_submitted else ""

    async def end(self, deploy: StackDeploy, *, has_failed: bool = False, timeout_s: float | None = None) -> None:
        """Record that the client of a deploy will make no more changes."""
        request = pb.EndDeployRequest(request_id=self._call.request_id(), id=deploy.id, has_failed=has_failed)
        await self._call(self._stub.EndDeploy, request, timeout_s)


def _with_stack_label(service: DesiredService, stack: str) -> DesiredService:
    return replace(service, spec=replace(service.spec, labels={**service.spec.labels, STACK_LABEL: stack}))


def _batches(services: Sequence[DesiredService]) -> Iterator[Sequence[DesiredService]]:
    """Split services into parts that fit into one transaction."""
    start, size_bytes = 0, 0
    for end, service in enumerate(services):
        added_bytes = len(pack(service))
        if end > start and (end - start == MAX_SERVICES_PER_CALL or size_bytes + added_bytes > _BATCH_BYTES):
            yield services[start:end]
            start, size_bytes = end, 0
        size_bytes += added_bytes
    if services:
        yield services[start:]


def _can_be_left(deploy: StackDeploy) -> bool:
    if (run := deploy.run) is None or deploy.is_submitted:
        return True
    return run.phase is DeployPhase.APPLYING and bool(run.waits_for) and not run.blocks_detach


def _checked(deploy: StackDeploy) -> StackDeploy:
    """Return `deploy` if it has succeeded. Otherwise raise its error."""
    if deploy.result is DeployResult.SUCCEEDED:
        return deploy
    code = Code.OUT_OF_SEQUENCE if deploy.result is DeployResult.SUPERSEDED else Code.FAILED_PRECONDITION
    lines = [describe_failure(deploy), *(describe_changes(deploy.stack, deploy.run) if deploy.run else ())]
    raise SwarmError(code, "\n".join(lines), retryable=False)
