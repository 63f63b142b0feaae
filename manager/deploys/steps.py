"""The steps of a deploy that the leader carries out, and the state from which they are chosen. Pure."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator, Mapping, Sequence
from copy import copy
from dataclasses import dataclass
from functools import cached_property
from itertools import islice
from typing import Any, Final

from msgspec.structs import replace

from swarmpy.compose.plan import DeployAction, DeployStep, plan_service
from swarmpy.manager.deploys.results import MAX_MESSAGE_LENGTH, ServiceResult, find_service, finished, judge_service
from swarmpy.manager.policy.deploy_runs import dependency_closure
from swarmpy.manager.policy.restored_policy import is_outdated, newest_payload
from swarmpy.manager.policy.route_handovers import outgoing_routes
from swarmpy.manager.store.tables import ROUTE_HANDOVERS, SERVICES, STAGED_SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.clock_offsets import wait_start
from swarmpy.model.deploys.deploy_report import lasting_changes
from swarmpy.model.deploys.deploy_run import DeployEvent, DeployEventKind, DeployPhase, DesiredService, StagedService
from swarmpy.model.deploys.stack_deploy import DeployedService, DeployResult, StackDeploy
from swarmpy.model.networking.endpoints import SmokeTest
from swarmpy.model.spec.service_spec import FileReference, ServiceSpec
from swarmpy.model.states import TaskState
from swarmpy.model.workload.hook import HookState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.verdict import Baseline

MAX_WAIT_S: Final = 86_400.0
"""How long a deploy waits before it fails. A wait for a user's decision has no limit."""
TARGET_STEPS: Final = 20
_UPDATES: Final = {DeployEventKind.KEPT, DeployEventKind.UPDATED, DeployEventKind.RETRIED}


@dataclass(frozen=True)
class NoWrite:
    """An event that changes only the deploy's row. `kept` is the version of a service that needs no update."""

    event: DeployEvent
    kept: Service | None = None


@dataclass(frozen=True)
class Write:
    """A change to the stack, which the leader makes with the deploying user's rights. `event.kind` says which change.

    Attributes:
        spec: the spec to store, except for a removal.
        route_holders: the services that give up their routes in the same transaction.
        baseline: what to judge the new version against; see `WriteOptions`.
        followers: the next steps, which need the same permission, and share this one's transaction as far as they fit.
    """

    event: DeployEvent
    spec: ServiceSpec | None = None
    route_holders: tuple[Service, ...] = ()
    baseline: Baseline | None = None
    followers: tuple[Write | NoWrite, ...] = ()


@dataclass(frozen=True)
class Probe:
    """HTTP requests that test a stack's entry points (its routes and published ports).

    The leader sends each request directly to a task, at the request's `reference_address`.

    `conclude` takes the best status of each entry point, by its name, and returns the deploy's row.
    """

    requests: Mapping[str, Sequence[SmokeTest]]
    timeout_s: float
    conclude: Callable[[DeployState, Mapping[str, int]], StackDeploy]


Step = Write | Probe | StackDeploy | Callable[[Transaction], StackDeploy]
"""A deploy's next step: a write, a probe, or the deploy's new row. With nothing to do, it is the unchanged row.

A callable step makes the leader's own writes to other rows, and returns the deploy's row."""


class DeployState:
    """One running deploy in one view of the store. Like the view, it is valid until the next await.

    `jumped_at` is when the leader's wall clock last jumped, or 0. Every wait starts again then.
    """

    def __init__(self, view: StoreView, deploy: StackDeploy, now_s: float, jumped_at: float = 0.0) -> None:
        assert deploy.run is not None
        self.jumped_at = jumped_at
        self.view, self.deploy, self.run, self.now_s = view, deploy, deploy.run, now_s
        self.latest = self.run.latest_events()
        self._entries = {entry.name: entry for entry in deploy.services}

    @cached_property
    def staged(self) -> dict[str, StagedService]:
        return {row.name: row for row in self.view.find(STAGED_SERVICES, "deploy_id", self.deploy.id)}

    @cached_property
    def pending(self) -> list[str]:
        """The names of the services that the deploy has not applied yet, in order.

        A service that waits for its route's new owner comes last, with its dependents: that owner may need any other.
        """
        latest = self.latest
        names = [name for name in self._entries if name not in latest or latest[name].kind is DeployEventKind.RELEASED]
        handovers = self.view.find(ROUTE_HANDOVERS, "stack", self.deploy.stack)
        if waiting := {row.name for row in handovers if row.name in names and self.starting_successor(row.id)}:
            names.sort(
                key=lambda name: not waiting.isdisjoint((name, *(other.name for other in self.dependencies(name))))
            )
        return names

    @cached_property
    def released(self) -> set[str]:
        """The names of the services that have given up a port or a route."""
        return {event.name for event in self.run.events if event.kind is DeployEventKind.RELEASED}

    def after(self, event: DeployEvent) -> DeployState:
        """Return the state after the event that applies the first pending service. The view lacks its write."""
        state = copy(self)  # keeps the cached lookups, which read the whole stack
        state.deploy = with_events(self.deploy, self.now_s, event)
        assert state.deploy.run is not None
        state.run, state.latest, state.pending = state.deploy.run, self.latest | {event.name: event}, self.pending[1:]
        return state

    def starting_successor(self, service_id: str) -> Service | None:
        """Return a service that has got one of this service's routes from the deploy, and has not been judged yet."""
        owners = (outgoing.successor[0] for outgoing in outgoing_routes(self.view, service_id) if outgoing.successor)
        changed = (
            owner
            for owner in owners
            if owner.name in self.latest and self.latest[owner.name].kind is not DeployEventKind.RELEASED
        )
        return next((owner for owner in changed if self.judge_current(owner).result is DeployResult.IN_PROGRESS), None)

    def desired(self, name: str) -> DesiredService:
        desired = self.staged[name].desired
        assert desired is not None, "a deploy is committed only once all its services are staged"
        return desired

    def desired_spec(self, name: str) -> ServiceSpec:
        """Return a service's staged spec, updated for any secrets and configs that were rotated after it was staged."""
        spec = self.desired(name).spec

        def newest(references: tuple[FileReference, ...]) -> tuple[FileReference, ...]:
            return tuple(
                replace(reference, payload=newest_payload(self.view, reference))
                if not reference.archive_part and is_outdated(self.view, reference)
                else reference
                for reference in references
            )

        container = spec.task.container
        container = replace(container, secrets=newest(container.secrets), configs=newest(container.configs))
        return replace(spec, task=replace(spec.task, container=container))

    def service(self, name: str) -> Service | None:
        return find_service(self.view, self.deploy.stack, name)

    def plan(self, name: str) -> DeployStep:
        """Return what would bring a service from its present state to the desired one."""
        service = self.service(name)
        tasks = self.view.find(TASKS, "service_id", service.id) if service is not None else ()
        return plan_service(self.desired_spec(name), service, tasks)

    def dependencies(self, name: str) -> list[Service]:
        """Return the existing services among the `dependency_names`."""
        return list(filter(None, map(self.service, self.dependency_names(name))))

    def dependency_names(self, name: str) -> list[str]:
        """Return the names of the services that a service depends on, even indirectly."""
        rows = self.staged
        return dependency_closure(name, lambda own: row.desired.after if (row := rows.get(own)) and row.desired else ())

    def judge(self, name: str) -> ServiceResult:
        """Return the result of the version that the deploy has stored or kept."""
        deploy = replace(self.deploy, updated_at=wait_start(self.deploy.updated_at, self.jumped_at, self.now_s))
        return judge_service(self.view, deploy, self._entries[name], self.service(name), self.now_s)

    def judge_current(self, service: Service) -> ServiceResult:
        entry = DeployedService(service.name, service.spec_version)
        return judge_service(self.view, self.deploy, entry, service, self.now_s)

    def is_running(self, service_id: str, spec_version: int | None = None) -> bool:
        """Return whether any task of a service, or of one of its versions, has not been reported as stopped."""
        tasks = self.view.find(TASKS, "service_id", service_id)
        return any(task.occupies_node and spec_version in (None, task.spec_version) for task in tasks)

    def waiting_for_migration(self, service: Service, *, with_own_hook: bool) -> StackDeploy | None:
        """Return the deploy in a waiting state if changing a service would interrupt a job or a before-update command.

        The jobs and commands of dependent services count only while this service is up. If it is down, they may be
        waiting for this very change.
        """
        is_up = any(task.may_be_serving for task in self.view.find(TASKS, "service_id", service.id))
        migrating = [other for other in self._migrating if is_up and service in self.dependencies(other.name)]
        if service in self._migrating and (with_own_hook or service.spec.mode.kind.is_job):
            migrating.append(service)
        for other in migrating:
            if other.spec.mode.kind.is_job:
                return self.waiting(
                    f"waits for the running job {other.name}; `swarmpy service rm {other.name}` would stop it"
                )
            return self.waiting(f"waits for the before-update command of {other.name}")
        return None

    @cached_property
    def _migrating(self) -> list[Service]:
        def is_migrating(service: Service) -> bool:
            if not service.spec.mode.kind.is_job:
                return service.hook_run is not None and service.hook_run.state is HookState.RUNNING
            tasks = self.view.find(TASKS, "service_id", service.id) if service.spec.mode.schedule is None else ()
            return any(task.is_wanted and task.state is TaskState.RUNNING for task in tasks)

        return list(filter(is_migrating, self.view.find(SERVICES, "stack", self.deploy.stack)))

    def has_waited(self, duration_s: float, since: float | None = None) -> bool:
        """Return whether `duration_s` has passed since a stored time, by default that of the deploy's last step."""
        started_at = self.deploy.updated_at if since is None else since
        return self.now_s >= wait_start(started_at, self.jumped_at, self.now_s) + duration_s

    def waiting(self, waits_for: str, awaited: tuple[str, ...] = (), *, blocks_detach: bool = False) -> StackDeploy:
        """Return the deploy in a waiting state, or as failed if it has waited for more than `MAX_WAIT_S`."""
        if not awaited and not self.run.awaited and self.has_waited(MAX_WAIT_S):
            return self.ended(DeployResult.FAILED, f"it was given up after a day: it still {waits_for}")
        since = self.now_s if self.run.awaited and not awaited else self.deploy.updated_at
        deploy = with_run(self.deploy, waits_for=waits_for, awaited=awaited, blocks_detach=blocks_detach)
        return replace(deploy, updated_at=since)

    def ended(self, result: DeployResult, message: str, *events: DeployEvent) -> StackDeploy:
        """Return the deploy with its final result.

        After a failure, the message also lists the services left changed.
        """
        changes = (name for name in self.pending if self.plan(name).action is not DeployAction.KEEP)
        skipped = [DeployEvent(DeployEventKind.SKIPPED, name) for name in changes if name not in self.latest]
        deploy = with_events(self.deploy, self.now_s, *events, *skipped)
        assert deploy.run is not None
        if result in (DeployResult.FAILED, DeployResult.ROLLED_BACK):
            lasting = [name for name in lasting_changes(deploy.run) if name not in self.run.failed]
            message += f"; still changed: {', '.join(lasting)}" if lasting else ""
        return finished(deploy, result, message, self.now_s)


def batch(state: DeployState, steps: Iterator[Step | NoWrite]) -> Step | None:
    """Return the first of `steps`, joined with those that can follow it at once; None if there are none.

    Each step judges every service and stores the deploy's whole row, so one step per service would cost quadratic time.
    """
    first = next(steps, None)
    if isinstance(first, NoWrite):
        unwritten = [first]
        while isinstance(step := next(steps, None), NoWrite):
            unwritten.append(step)
        return without_writes(state.deploy, state.now_s, *unwritten)
    if not isinstance(first, Write) or first.route_holders:
        return first
    kinds = _UPDATES if first.event.kind in _UPDATES else {first.event.kind}
    followers: list[Write | NoWrite] = []
    for step in islice(steps, (len(state.deploy.services) + len(state.run.pruned)) // TARGET_STEPS):
        if not isinstance(step, NoWrite | Write):
            break
        if isinstance(step, Write) and (step.route_holders or step.event.kind not in kinds):
            break
        followers.append(step)
    return dataclasses.replace(first, followers=tuple(followers))


def without_writes(deploy: StackDeploy, now_s: float, *steps: NoWrite) -> StackDeploy:
    """Return the deploy with the events of these steps, and the versions that they keep."""
    kept = {step.kept.name: step.kept for step in steps if step.kept is not None}
    entries = (
        DeployedService(entry.name, service.spec_version, service.spec_revision, entry.is_changed)
        if (service := kept.get(entry.name)) is not None
        else entry
        for entry in deploy.services
    )
    return replace(with_events(deploy, now_s, *(step.event for step in steps)), services=tuple(entries))


def with_run(deploy: StackDeploy, **fields: Any) -> StackDeploy:
    assert deploy.run is not None
    return replace(deploy, run=replace(deploy.run, **fields))


def with_events(deploy: StackDeploy, now_s: float, *events: DeployEvent) -> StackDeploy:
    assert deploy.run is not None
    return replace(with_run(deploy, events=(*deploy.run.events, *events), waits_for="", awaited=()), updated_at=now_s)


def undoing(deploy: StackDeploy, message: str, now_s: float, failed: tuple[str, ...] = ()) -> StackDeploy:
    """Return the deploy in its undo phase, in which it stops applying changes and reverts those that it has made."""
    deploy = with_run(with_events(deploy, now_s), phase=DeployPhase.UNDOING, failed=failed)
    return replace(deploy, message=message[:MAX_MESSAGE_LENGTH])
