"""The next step of a deploy that has failed or was canceled, and takes back its changes. Pure.

Changes are undone in reverse order, so a port or a volume is free again before its former user gets it back.
Here `site` was to replace `web` on the same volume, and crashes:

    applied                     undone
    worker is updated           site is removed, and the deploy waits until it has stopped
    web is removed              web is created again from the spec that was kept
    site is created             worker is rolled back

A route's former owner is restored first, since the route needs a ready task throughout.

The deploy then waits for the verdicts on the restored versions. A service whose old version fails too, as it may after
a migration, gets the new one again, once.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import Final

from msgspec.structs import replace

from swarmpy.compose.plan import STOP_MARGIN_S, takes_data, without_ports
from swarmpy.manager.deploys.regressions import failing_entry_points, probe_working
from swarmpy.manager.deploys.results import superseded_spec
from swarmpy.manager.deploys.steps import TARGET_STEPS, DeployState, NoWrite, Step, Write, batch, with_events
from swarmpy.manager.policy.history import spec_digest
from swarmpy.manager.policy.restore_points import stack_deploys
from swarmpy.manager.policy.route_handovers import served_routes
from swarmpy.manager.policy.undo import rerun_reason
from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.model.deploys.deploy_run import DeployEvent, DeployEventKind
from swarmpy.model.deploys.restrictions import describe_unpublished
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import FailureAction, enum_name
from swarmpy.model.workload.hook import HookState
from swarmpy.model.workload.route_claims import conflicting_services
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.template import lasting_template
from swarmpy.model.workload.update_defaults import has_new_image_for_data

_RETURNED: Final = (DeployEventKind.ROLLED_BACK, DeployEventKind.RECREATED)
_UNMOVED: Final = (DeployEventKind.KEPT, DeployEventKind.RETRIED, DeployEventKind.RELEASED)
"""The deploy events that leave a service's tasks as they are.

A service with such an event was already running beside the services that the deploy removed. It therefore cannot
prevent an undo from recreating them.
"""
_SETTLED: Final = (*_RETURNED, DeployEventKind.DISCARDED, DeployEventKind.STAYED, DeployEventKind.REAPPLIED)


def next_step(state: DeployState) -> Step:
    if (step := batch(state, _undo_steps(state))) is not None:
        return step
    deploys = stack_deploys(state.view, state.deploy.stack)
    if later := next((other for other in deploys if other.is_active and other.follows(state.deploy)), None):
        return state.ended(DeployResult.SUPERSEDED, later.summary)
    return _await_restored_versions(state)


def _undo_steps(state: DeployState) -> Iterator[Step | NoWrite]:
    for event in reversed(state.latest.values()):
        if event.kind not in _SETTLED and (step := _undo(state, event)) is not None:
            if (first := _hand_back_routes(state, step)) is not None:
                yield first
                return
            yield step


def _hand_back_routes(state: DeployState, step: Step | NoWrite) -> Step | None:
    """Return what must happen before a service that has taken routes is removed or rolled back, if anything.

    The former owners are restored first, and the service keeps serving until they are ready. That is impossible for a
    former owner that also needs the service's ports or data.
    """
    if not isinstance(step, Write) or (service := state.service(step.event.name)) is None:
        return None
    for event in state.latest.values() if service.spec.routes else ():
        before = state.staged[event.name].before if event.kind not in _SETTLED and event.name in state.staged else None
        if before is None or not conflicting_services(before, [service]):
            continue
        ports = [port for port in before.endpoint.ports if port.published]
        if without_ports(service.spec, ports) is None and not takes_data(before, service.spec):
            first = _undo(state, event)
            if isinstance(first, Write) and first.event.kind is DeployEventKind.ROLLED_BACK:
                return first
    if (successor := state.starting_successor(service.id)) is None or successor.name in state.run.failed:
        return None
    return state.waiting(f"waits for {successor.name}, which takes a route back from {service.name}")


def _rollback(state: DeployState, event: DeployEvent, spec: ServiceSpec | None) -> Write:
    others = state.view.find(SERVICES, "stack", state.deploy.stack)
    return Write(event, spec, conflicting_services(spec, others) if spec else ())


def _await_restored_versions(state: DeployState) -> Step:
    returned = [event for event in state.latest.values() if event.kind in (*_RETURNED, DeployEventKind.REAPPLIED)]
    failing = []
    for event in returned:
        if (service := state.service(event.name)) is None:
            continue
        if event.kind is DeployEventKind.REAPPLIED and state.judge(event.name).result is DeployResult.ROLLED_BACK:
            return with_events(state.deploy, state.now_s, replace(event, kind=DeployEventKind.ROLLED_BACK, note=""))
        result = state.judge_current(service).result
        if result is DeployResult.IN_PROGRESS:
            # Each new text stores the deploy's row again, so a large deploy does not name its services in turn.
            name = event.name if len(returned) <= TARGET_STEPS else "each service"
            return state.waiting(f"waits for the restored version of {name}")
        if result is DeployResult.FAILED and _may_go_forward(state, service):
            note = "got its new version again, because the old one failed too"
            reapplied = DeployEvent(DeployEventKind.REAPPLIED, event.name, service.id, note)
            return Write(reapplied, replace(state.desired_spec(event.name), mode=service.spec.mode))
        failing += [event.name] if result is DeployResult.FAILED else []
    if not failing and any(event.kind is DeployEventKind.RECREATED for event in returned):
        # Test the entry points: a recreated service has a new virtual IP, and a proxy may have cached the old address.
        return probe_working(state, lambda later, statuses: _ended(later, returned, failing_entry_points(statuses)))
    return _ended(state, returned, failing)


def _ended(state: DeployState, returned: Sequence[DeployEvent], failing: Sequence[str]) -> StackDeploy:
    message = state.deploy.message + (f"; still failing: {', '.join(failing)}" if failing else "")
    is_back = bool(returned) and not failing and all(event.kind in _RETURNED for event in returned)
    warnings = (
        DeployEvent(DeployEventKind.WARNING, event.name, note=note)
        for event in returned
        if (service := state.service(event.name)) and (before := state.staged[event.name].before)
        for note in describe_unpublished(before, service.spec)
    )
    return state.ended(DeployResult.ROLLED_BACK if is_back else DeployResult.FAILED, message, *warnings)


def reason_to_stay(state: DeployState, service: Service) -> str:
    """Return why a service must not be rolled back when its deploy is undone, or an empty string if it may be."""
    spec, before = service.spec, _replaced_spec(state, service)
    if before is not None and (reason := rerun_reason(state.view, service, before)):
        return reason
    if not service.has_safe_failure_action:
        action = spec.update.failure_action
        return "" if action is FailureAction.ROLLBACK else f"its failure action is {enum_name(action)}"
    if before is None or not has_new_image_for_data(before, spec) or not _has_started(state, service):
        return ""
    if service.mounts.written:
        return "its new image has started on its data, and may have migrated it"
    owners = (dependency for dependency in state.dependencies(service.name) if dependency.mounts.written)
    if service.name not in state.run.failed and (owner := next(owners, None)) is not None:
        return f"its new image has started on the data of {owner.name}, and may have migrated it"
    return ""


def _undo(state: DeployState, event: DeployEvent) -> Step | NoWrite | None:
    """Return the step that reverts the deploy's changes to one service; None if there is none to take now."""
    if event.kind is DeployEventKind.REMOVED:
        return _recreate(state, event)
    if (service := state.service(event.name)) is None:
        return None
    if event.kind is DeployEventKind.CREATED:
        return _discard(state, event, service)
    staged, before = state.staged[event.name], _replaced_spec(state, service)
    rolled_back = DeployEvent(DeployEventKind.ROLLED_BACK, event.name, service.id)
    if event.kind is not DeployEventKind.RELEASED and state.judge(event.name).result is DeployResult.ROLLED_BACK:
        # The service has rolled itself back. That may not be enough: its rollback neither restores the ports that it
        # gave up to another service, nor reverts a deploy that this one has superseded.
        is_halfway = before is not None and lasting_template(before) != lasting_template(service.spec)
        if event.name in state.released or (is_halfway and not reason_to_stay(state, service)):
            return _rollback(state, rolled_back, before)
        return NoWrite(rolled_back)
    if before is None:
        return None
    if staged.digest and staged.digest != spec_digest(service.spec):
        if _has_spec(service, before):  # a user has rolled it back
            return NoWrite(rolled_back)
        return NoWrite(_stayed(event, "it has been changed since"))
    if event.kind is not DeployEventKind.RELEASED and (reason := reason_to_stay(state, service)):
        return NoWrite(_stayed(event, reason))
    is_scaled = staged.digest and service.spec.mode.replicas != staged.replicas
    restored = replace(before, mode=service.spec.mode) if is_scaled else before
    return state.waiting_for_migration(service, with_own_hook=True) or _rollback(state, rolled_back, restored)


def _discard(state: DeployState, event: DeployEvent, service: Service) -> Step | None:
    if service.spec.mode.is_one_off:
        return _stays(state, event, "it is a job")
    if reason := reason_to_stay(state, service):
        return _stays(state, event, reason)
    has_replaced = _predecessors(state, event.name) or any(other.successor == event.name for other in state.run.events)
    if event.name in state.run.failed and not has_replaced:
        return _stays(state, event, "it replaced nothing, and its logs show why it failed")
    if event.name not in state.run.failed and (users := _auth_users(state, service)):
        earlier = takewhile(lambda other: other.name != event.name, state.latest.values())
        if users <= {other.name for other in earlier if other.kind is DeployEventKind.CREATED}:
            return None  # they may be removed too, so their turn comes first
        return _stays(state, event, "routes keep it as their auth service")
    discarded = Write(DeployEvent(DeployEventKind.DISCARDED, event.name, service.id))
    return state.waiting_for_migration(service, with_own_hook=True) or discarded


def _auth_users(state: DeployState, service: Service) -> set[str]:
    """Return the names of the other services whose routes would admit no one without this one."""
    return {
        route.service_name
        for route in served_routes(state.view)
        if route.service_id != service.id and (auth := route.spec.forward_auth) and auth.service == service.name
    }


def _recreate(state: DeployState, event: DeployEvent) -> Step:
    """Create a removed service again, once neither it nor a successor can still be running."""
    before = state.staged[event.name].before
    assert before is not None
    if before.mode.is_one_off:
        return _stays(state, event, "it is a job, which would run again", "removed")
    running, grace_s = [event.name] if state.is_running(event.service_id) else [], _grace_s(before)
    for successor in state.latest.values():
        if event.name not in _predecessors(state, successor.name) or successor.kind in _UNMOVED:
            continue
        service = state.service(successor.name)
        if service is not None and successor.kind is not DeployEventKind.ROLLED_BACK:
            return _stays(state, event, f"{successor.name} has taken its place", "removed")
        if state.is_running(successor.service_id, None if service is None else service.spec_version - 1):
            running.append(successor.name)
            grace_s = max(grace_s, _grace_s(state.desired(successor.name).spec))
    if not running:
        # Drop the before-update command, which would rerun an old migration. The next deploy restores the setting.
        spec = replace(before, release=replace(before.release, before_update=None))
        return Write(DeployEvent(DeployEventKind.RECREATED, event.name), spec)
    if state.has_waited(grace_s + STOP_MARGIN_S):
        return _stays(state, event, "a task that uses its data or its port has not stopped", "removed")
    return state.waiting(f"waits for {running[-1]} to stop")


def _predecessors(state: DeployState, name: str) -> dict[str, ServiceSpec]:
    """Return, by name, the specs of the removed services that a service has replaced or whose data it now uses."""
    desired, found = state.staged[name].desired, {}
    for event in (event for event in state.run.events if event.kind is DeployEventKind.REMOVED):
        before = state.staged[event.name].before
        if desired is not None and before is not None and (event.successor == name or takes_data(desired.spec, before)):
            found[event.name] = before
    return found


def _grace_s(spec: ServiceSpec) -> float:
    return spec.task.container.stop_grace_period_s


def _stays(state: DeployState, event: DeployEvent, reason: str, how: str = "as deployed") -> StackDeploy:
    """Return a step that is never batched, for a reason that an earlier write of the batch could remove."""
    return with_events(state.deploy, state.now_s, _stayed(event, reason, how))


def _stayed(event: DeployEvent, reason: str, how: str = "as deployed") -> DeployEvent:
    return DeployEvent(DeployEventKind.STAYED, event.name, event.service_id, f"stays {how}: {reason}")


def _replaced_spec(state: DeployState, service: Service) -> ServiceSpec | None:
    """Return the spec that a service had before the deploy.

    For a newly created service, return the spec of the service that it replaced.
    """
    if service.spec_version == 1 and (predecessors := _predecessors(state, service.name)):
        # If the service replaced several others, prefer the one whose data it took over. That spec shows whether the
        # image has changed, and so whether the data may have been migrated.
        return max(predecessors.values(), key=lambda before: takes_data(service.spec, before))
    return state.staged[service.name].before or superseded_spec(state.view, state.deploy, service)


def _may_go_forward(state: DeployState, service: Service) -> bool:
    """Return whether a rolled-back service may get the deploy's new spec again.

    That is allowed only once, and never after a user has rolled back or changed the service.
    """
    kinds = {event.kind for event in state.run.events if event.name == service.name}
    if state.deploy.is_undone or DeployEventKind.UPDATED not in kinds or DeployEventKind.REAPPLIED in kinds:
        return False
    before = state.staged[service.name].before
    is_displacing = any(map(state.service, _predecessors(state, service.name)))
    return before is not None and _has_spec(service, before) and not is_displacing


def _has_spec(service: Service, spec: ServiceSpec) -> bool:
    """Return whether a service is back at a spec. The rollout settings are ignored, since a rollback keeps them."""
    return spec_digest(service.spec) == spec_digest(replace(spec, release=service.spec.release))


def _has_started(state: DeployState, service: Service) -> bool:
    """Return whether the current version's program may have run."""
    tasks = state.view.find(TASKS, "service_id", service.id)
    has_task = any(task.spec_version == service.spec_version and task.may_have_run for task in tasks)
    return has_task or service.hook_state is not HookState.PENDING
