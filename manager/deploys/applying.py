"""The next step of a deploy that is applying its services. Pure.

Each step is chosen from the store alone, so any leader can continue. Here `web` depends on `db`, and `old` is pruned:

    db is kept                 its spec is unchanged
    web is updated             the deploy waits for its hook, if `worker` depends on it
    worker is updated          the deploy waits for the verdicts on all three
    the routes are tested      with `old` out of traffic: see `regressions.py`
    old is removed             only now, unless one of the others needed its port or its data

A bad verdict on a changed service stops the deploy. If that service is rolled back, so are the other services: see
`undoing.py`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from swarmpy.compose.plan import (
    RESTART_TIMEOUT_S,
    STOP_MARGIN_S,
    DeployAction,
    DeployStep,
    must_not_overlap,
    without_ports,
)
from swarmpy.manager.alerts.outages import waits_of
from swarmpy.manager.alerts.silent_nodes import find_unconfirmed
from swarmpy.manager.deploys import backing_up, regressions
from swarmpy.manager.deploys.results import ServiceResult
from swarmpy.manager.deploys.steps import TARGET_STEPS, DeployState, NoWrite, Step, Write, batch, undoing, with_run
from swarmpy.manager.deploys.undoing import reason_to_stay
from swarmpy.manager.orchestrator.symptoms import restarting_until
from swarmpy.manager.policy.restore_points import stack_deploys
from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.model.deploys.deploy_run import DeployEvent, DeployEventKind, DeployPhase
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy
from swarmpy.model.reports.task_counts import count_tasks
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import FailureAction, Runtime, TaskState, UpdateOrder, UpdateState
from swarmpy.model.storage.changes.renames import may_be_second_copy
from swarmpy.model.workload.rollout_progress import awaited_action, awaits_hook, awaits_verdict, is_rolling_out
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.model.workload.route_claims import conflicting_services
from swarmpy.model.workload.run_once import runs_once
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.template import lasting_template

_KINDS: Final = {
    DeployAction.CREATE: DeployEventKind.CREATED,
    DeployAction.UPDATE: DeployEventKind.UPDATED,
    DeployAction.RETRY: DeployEventKind.RETRIED,
    DeployAction.KEEP: DeployEventKind.KEPT,
}


def next_step(state: DeployState) -> Step:
    for earlier in stack_deploys(state.view, state.deploy.stack):
        if (
            earlier.is_active
            and earlier.run
            and earlier.run.phase is DeployPhase.UNDOING
            and state.deploy.follows(earlier)
        ):
            return state.waiting(
                f"waits until deploy {earlier.number} has restored the services that it removed", blocks_detach=True
            )
    if state.run.is_update:
        return backing_up.next_step(state) or _update(state)
    if (first := backing_up.next_step(state) or regressions.record(state)) is not None:
        return first
    pending = set(state.pending)
    results = {entry.name: state.judge(entry.name) for entry in state.deploy.services if entry.name not in pending}
    if (stopped := _stop_on_failure(state, results)) is not None:
        return stopped
    if (step := batch(state, _pending_steps(state))) is not None:
        return step
    if unfinished := [name for name, found in results.items() if _is_open(state, name, found)]:
        awaited = tuple(name for name in unfinished if _awaits_user(state.service(name)))
        return state.waiting(f"waits for {_some(unfinished)}", awaited if len(awaited) == len(unfinished) else ())
    if (test := regressions.next_step(state)) is not None:
        return test
    if failed := [name for name, found in results.items() if found.result is DeployResult.FAILED]:
        return _failed(state, failed, results[failed[0]].message)
    return _remove_unused(state) or state.ended(DeployResult.SUCCEEDED, "")


def _update(state: DeployState) -> Step:
    """Store a single update's spec as it was sent. From then on, only the service's own policy judges and undoes it."""
    if not state.pending:
        return replace(with_run(state.deploy, phase=DeployPhase.DONE), is_submitted=True)
    (name,), baseline = state.pending, regressions.ALLOWED if state.run.allows_regressions else None
    return Write(DeployEvent(DeployEventKind.UPDATED, name), state.desired(name).spec, baseline=baseline)


def remaining_removals(state: DeployState) -> list[Service]:
    """Return the pruned services that the deploy has not removed yet."""
    return list(filter(None, map(state.service, state.run.pruned)))


def _stop_on_failure(state: DeployState, results: Mapping[str, ServiceResult]) -> StackDeploy | None:
    def having(result: DeployResult) -> list[str]:
        return [name for name, found in results.items() if found.result is result]

    if undone := having(DeployResult.ROLLED_BACK):
        return undoing(state.deploy, results[undone[0]].message, state.now_s, tuple(undone))
    for name in having(DeployResult.SUPERSEDED):
        return state.ended(DeployResult.SUPERSEDED, results[name].message)
    changed = (name for name in having(DeployResult.FAILED) if state.latest[name].kind is not DeployEventKind.KEPT)
    failed = [name for name in changed if not _is_open(state, name, results[name])]
    if not failed:
        return None
    if any(_takes_others_back(state, name) or _has_failed_after_update(state, name) for name in failed):
        return undoing(state.deploy, results[failed[0]].message, state.now_s, tuple(failed))
    return _failed(state, failed, results[failed[0]].message)


def _is_open(state: DeployState, name: str, found: ServiceResult) -> bool:
    """Return whether a service has no result yet, or has failed and is about to be rolled back."""
    service = state.service(name)
    if found.result is not DeployResult.FAILED or service is None:
        return found.result is DeployResult.IN_PROGRESS
    return is_rolling_out(service) and service.update_policy.failure_action is FailureAction.ROLLBACK


def _takes_others_back(state: DeployState, name: str) -> bool:
    """Return whether the failure of a job, a new service or one that took another's route undoes the whole deploy.

    Such a service cannot roll itself back, or not without leaving the route unserved.
    """
    service = state.service(name)
    if service is None or not any(row.before is not None for row in state.staged.values() if row.name != name):
        return False
    if service.spec.mode.kind.is_job:
        return True
    is_new = state.latest[name].kind is DeployEventKind.CREATED
    return (is_new or _has_taken_route(state, service)) and not reason_to_stay(state, service)


def _has_failed_after_update(state: DeployState, name: str) -> bool:
    """Return whether a version that replaced a working one has failed only after its update had completed.

    It is then too late for the service to roll itself back, but the deploy can still do that.
    """
    service, before = state.service(name), state.staged[name].before
    if service is None or before is None or service.update_status.state is not UpdateState.COMPLETED:
        return False
    was_running = service.baseline is not None and service.baseline.was_running
    has_new_tasks = lasting_template(before) != lasting_template(service.spec)
    return was_running and has_new_tasks and not reason_to_stay(state, service)


def _has_taken_route(state: DeployState, service: Service) -> bool:
    others = (row.before for row in state.staged.values() if row.name != service.name and row.before is not None)
    held = {route.address for before in others for route in before.routes}
    return any(route.address in held for route in service.spec.routes)


def _failed(state: DeployState, names: Sequence[str], message: str) -> StackDeploy:
    is_complete = not state.pending and not remaining_removals(state)
    deploy = replace(with_run(state.deploy, failed=tuple(names)), is_submitted=is_complete)
    return DeployState(state.view, deploy, state.now_s).ended(DeployResult.FAILED, message)


def _pending_steps(state: DeployState) -> Iterator[Step | NoWrite]:
    """Yield the steps for the pending services, as long as they can be chosen without the earlier ones' writes."""
    written: set[str] = set()
    # The view lacks the earlier writes, so it cannot show whether a dependent of theirs must wait.
    while state.pending and written.isdisjoint(state.dependency_names(name := state.pending[0])):
        yield (step := _apply(state, state.plan(name)))
        if not isinstance(step, Write | NoWrite) or step.event.name != name:
            return
        if isinstance(step, Write):
            written.add(name)
        state = state.after(step.event)


def _apply(state: DeployState, step: DeployStep) -> Step | NoWrite:
    assert step.spec is not None
    event = DeployEvent(_KINDS[step.action], step.name, step.service.id if step.service else "", step.reason)
    if step.action is DeployAction.KEEP:
        assert step.service is not None
        baseline = regressions.ALLOWED if regressions.is_waived(state, step.service) else None
        if baseline is None and state.desired(step.name).auth is None:
            return NoWrite(event, step.service)
        # The spec is unchanged. This write only stores new registry credentials or, with `--allow-regressions`, a
        # baseline that requires nothing of the running version.
        return Write(event, step.service.spec, baseline=baseline)
    if step.service is not None and (successor := state.starting_successor(step.service.id)):
        awaited = (successor.name,) if _awaits_user(successor) else ()
        return state.waiting(f"waits for {successor.name}, which takes a route from {step.name}", awaited)
    if (first := _wait_for_dependencies(state, step) or _make_way(state, step.name, step.spec)) is not None:
        return first
    route_holders = conflicting_services(step.spec, _later_services(state)) if step.spec.routes else ()
    return Write(event, step.spec, route_holders, regressions.baseline_for(state, step))


def _wait_for_dependencies(state: DeployState, step: DeployStep) -> StackDeploy | None:
    name, service = step.name, step.service
    if service is not None and (migration := state.waiting_for_migration(service, with_own_hook=False)):
        # Do not wait for the service's own before-update hook, since an update does not interrupt the hook.
        return migration
    conditions = state.desired(name).after_healthy
    for dependency in state.dependencies(name):
        event = state.latest.get(dependency.name)
        is_changed = event is not None and event.kind is not DeployEventKind.KEPT
        awaited = (dependency.name,) if _awaits_user(dependency) else ()
        waiting = f"waits for {dependency.name}, which {name} depends on"
        if awaits_hook(dependency) or (dependency.name in conditions and not is_ready(state, dependency)):
            found = state.judge_current(dependency)
            is_busy = is_rolling_out(dependency) or awaits_hook(dependency) or dependency.spec.mode.kind.is_job
            if service is not None and not (is_changed or is_busy or awaited):
                continue  # the dependency was already down, and this deploy may be the fix
            if found.result is DeployResult.FAILED and not _is_open(state, dependency.name, found):
                return _failed(state, [dependency.name], found.message)
            if awaits_hook(dependency):
                waiting = f"waits for the before-update command of {dependency.name}, which {name} depends on"
            return state.waiting(waiting, awaited, blocks_detach=awaits_hook(dependency))
        # Wait for a dependency that this deploy has restarted. Otherwise a good version might fail to reach its
        # database, exit, and be rolled back.
        is_protected = service is not None and not state.has_waited(RESTART_TIMEOUT_S)
        if is_protected and not awaited and _is_restarted(dependency, event) and not is_ready(state, dependency):
            return state.waiting(waiting)
        if not awaited and _needs_dependencies_up(state, name) and _is_coming_up(state, dependency):
            return state.waiting(waiting)
    return None


def _needs_dependencies_up(state: DeployState, name: str) -> bool:
    """Return whether a service is a job that others await, or that has no retries to outlast a dependency's start."""
    spec = state.desired(name).spec
    if not spec.mode.is_one_off:
        return False
    is_awaited = any(row.desired and name in row.desired.after_healthy for row in state.staged.values())
    return is_awaited or runs_once(spec)


def _is_coming_up(state: DeployState, service: Service) -> bool:
    """Return whether a dependency may be unable to serve yet, and is worth waiting for.

    A container without a check is ready as soon as it runs, so it must also listen, unless its previous version did
    not. It may be a worker that never will, so it only gets `RESTART_TIMEOUT_S` for that. The pull of its image and
    the first start of a database do not count toward that time.
    """
    if service.spec.mode.kind.is_job:
        return False
    if not is_ready(state, service) and not state.has_waited(RESTART_TIMEOUT_S):
        return True
    tasks = [task for task in state.view.find(TASKS, "service_id", service.id) if task.is_wanted]
    others = (task for task in tasks if not (task.is_initializing or task.awaits_listener))
    started = (task for task in others if task.state >= TaskState.STARTING)
    if any(state.has_waited(RESTART_TIMEOUT_S, max(task.status_at, task.created_at)) for task in started):
        return False
    will_listen = service.spec.task.runtime is Runtime.CONTAINER and service.baseline is None
    return (
        restarting_until(service, tasks, state.now_s, will_listen=will_listen, jumped_at=state.jumped_at) >= state.now_s
    )


def _is_restarted(service: Service, event: DeployEvent | None) -> bool:
    """Return whether the deploy may have left a service without a running task for now."""
    kind, is_stop_first = event and event.kind, service.update_policy.order is UpdateOrder.STOP_FIRST
    is_interrupted = kind is DeployEventKind.CREATED or (kind is DeployEventKind.UPDATED and is_stop_first)
    return is_interrupted and not service.spec.mode.kind.is_job


def is_ready(state: DeployState, service: Service) -> bool:
    """Return whether all replicas run the current version.

    Dependents can then start before the update is judged good.
    """
    if state.judge_current(service).result is DeployResult.SUCCEEDED:
        return True
    if service.spec.mode.kind.is_job or awaited_action(service) is not RolloutAction.NONE:
        return False
    view = state.view
    tasks = [task for task in view.find(TASKS, "service_id", service.id) if task.is_wanted]
    counts = count_tasks(service, tasks, lambda node_id: view.get(NODES, node_id), lambda: view.all(NODES))
    is_current = all(task.spec_version == service.spec_version and not task.is_initializing for task in tasks)
    is_checked = not any(task.lacks_check_program for task in tasks)
    return is_current and is_checked and counts.ready >= counts.desired and not service.update_status.state.is_paused


def _awaits_user(service: Service | None) -> bool:
    if service is None or (action := awaited_action(service)) is RolloutAction.NONE:
        return False
    return action is RolloutAction.RESUME or not awaits_verdict(service)


def _make_way(state: DeployState, name: str, spec: ServiceSpec) -> Step | None:
    """Return the next step that makes other services free the ports and volumes that `spec` needs."""
    ports = [port for port in spec.endpoint.ports if port.published]
    is_new = state.service(name) is None
    for holder in _later_services(state) if ports else remaining_removals(state):
        released = without_ports(holder.spec, ports)
        if holder.name in state.run.pruned:
            if released is not None or must_not_overlap(holder, spec, is_new=is_new and state.is_running(holder.id)):
                return _refuse_second_copy(state, holder, spec) or removal(state, holder, successor=name)
        elif released is not None:
            note = f"its port moves to {name}"
            return Write(DeployEvent(DeployEventKind.RELEASED, holder.name, holder.id, note, name), released)
    for event in state.latest.values():
        if event.kind is DeployEventKind.REMOVED and state.is_running(event.service_id):
            before = state.staged[event.name].before
            assert before is not None
            if not state.has_waited(before.task.container.stop_grace_period_s + STOP_MARGIN_S):
                return state.waiting(f"waits for {event.name} to stop", blocks_detach=True)
            message = f"{event.name} has not stopped, so {name} cannot take its place: see `swarmpy node ls`"
            return undoing(state.deploy, message, state.now_s)
    return None


def _refuse_second_copy(state: DeployState, holder: Service, spec: ServiceSpec) -> StackDeploy | None:
    """Undo a deploy that renames a service that must never run twice, if the service's task is on an unreachable node.

    Removing the old service would drop the record of that task, so a second copy could start.
    """
    wait = find_unconfirmed(waits_of(state.view, holder, state.now_s))
    if wait is None or not may_be_second_copy(holder.spec, spec):
        return None
    message = f"{spec.name} cannot take the place of {holder.name}: {wait.task_name} {wait.description}"
    return undoing(state.deploy, message, state.now_s)


def removal(state: DeployState, service: Service, successor: str = "") -> Step:
    removed = DeployEvent(DeployEventKind.REMOVED, service.name, service.id, successor=successor)
    return state.waiting_for_migration(service, with_own_hook=True) or Write(removed)


def _later_services(state: DeployState) -> Iterator[Service]:
    """Yield the services that the deploy changes or removes after the next pending service."""
    yield from filter(None, map(state.service, state.pending[1:]))
    yield from remaining_removals(state)


def _remove_unused(state: DeployState) -> Step | None:
    if (step := batch(state, (removal(state, service) for service in remaining_removals(state)))) is not None:
        return step
    done = {(event.note, event.name) for event in state.run.events if event.kind is DeployEventKind.PRUNED}
    for unused in state.run.unused:
        if (unused.noun, unused.name) not in done:
            return Write(DeployEvent(DeployEventKind.PRUNED, unused.name, note=unused.noun))
    return None


def _some(names: Sequence[str]) -> str:
    if len(names) > TARGET_STEPS:  # round the number, because each new text stores the deploy's row again
        unit = 10 ** (len(str(len(names))) - 1)
        return f"at least {len(names) // unit * unit} services"
    return ", ".join(names) if len(names) <= 3 else f"{', '.join(names[:3])} and {len(names) - 3} more"
