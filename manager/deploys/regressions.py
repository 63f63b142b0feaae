"""The test that a deploy breaks no route or published port of its stack. Pure.

A good verdict on each service does not show that they work together. Here the backend `app` moves to another port, and
the stack's own proxy, which the deploy leaves alone, does not:

    time
      0   the proxy responds to a request for its route with 200, which is recorded
      0   app is updated
     10   app is good; the services to be pruned are taken out of traffic
     10   the proxy responds with 502
     40   it still does, and no service is starting: the deploy is undone

Requests go straight to tasks, as those of a smoke test do, so they wake no idle service, and need neither a certificate
nor a password. An entry point that did not respond before, or that the deploy removes or turns off, is not tested.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from itertools import islice
from typing import Final

from msgspec.structs import replace

from swarmpy.compose.plan import DeployAction, DeployStep
from swarmpy.manager.deploys.results import unfinished_predecessors
from swarmpy.manager.deploys.steps import DeployState, Probe, Step, undoing, with_run
from swarmpy.manager.orchestrator.symptoms import restarting_until
from swarmpy.manager.policy.baseline import REGRESSION_HINT, gets_baseline, is_unmonitored
from swarmpy.manager.policy.probation import entry_point_requests, first_request
from swarmpy.manager.policy.restore_points import stack_deploys
from swarmpy.manager.policy.route_tasks import serving_tasks
from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.data_users import stack_services
from swarmpy.model.deploys.deploy_run import (
    DeployEvent,
    DeployEventKind,
    DeployPhase,
    DeployRun,
    RegressionTest,
    WorkingEntryPoint,
)
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy
from swarmpy.model.networking.endpoints import WILDCARD_ADDRESS, SmokeTest, TargetPort
from swarmpy.model.spec.rollout import DEFAULT_DEADLINE_S
from swarmpy.model.states import Runtime
from swarmpy.model.storage.changes.renames import has_same_command
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.smoke_test import has_responded
from swarmpy.model.workload.verdict import Baseline

FAILING_S: Final = 30.0
"""How long a route or published port must keep failing, while no service is starting, for the deploy to fail."""
ALLOWED: Final = Baseline(allows_regressions=True)

_RECORD_TIMEOUT_S: Final = 2.0
"""The timeout for probing entry points before a deploy. It is short because the first change waits for it. An entry
point that times out is not tested afterwards."""
_TEST_TIMEOUT_S: Final = 15.0
_PROPAGATION_S: Final = 1.0
"""How long the nodes get to stop sending connections to the replaced tasks, and to the services to be pruned."""
_MAX_ENTRY_POINTS: Final = 100
_MAX_TASKS: Final = 3
_CHANGES: Final = (DeployEventKind.CREATED, DeployEventKind.UPDATED, DeployEventKind.RETRIED)


def record(state: DeployState) -> Step | None:
    """Return the step that records which routes and published ports work, before the deploy's first change."""
    run, view = state.run, state.view
    if state.latest or run.regression_test is not RegressionTest.NOT_STARTED or run.allows_regressions:
        return None
    changed = [name for name in state.pending if state.plan(name).action is not DeployAction.KEEP]
    if changed and all(is_unmonitored(state.desired(name).spec) for name in changed):
        return None
    if not changed and not run.pruned:
        return _with_record((), state, _statuses_before_failure(state))
    entries = islice(_entry_points(state), _MAX_ENTRY_POINTS)
    found = {name: requests for name, service, request in entries if (requests := _addressed(view, service, request))}
    listening = [name for name, requests in found.items() if not requests[0].is_http]
    if web := {name: requests for name, requests in found.items() if requests[0].is_http}:
        return Probe(web, _RECORD_TIMEOUT_S, partial(_with_record, listening))
    return _with_record(listening, state, {})


def _statuses_before_failure(state: DeployState) -> dict[str, int]:
    """Return the HTTP statuses from before the previous deploy, if that deploy failed and this one repeats it.

    Otherwise the repeated deploy would be compared with the broken state, and would succeed.
    """
    earlier = (other for other in stack_deploys(state.view, state.deploy.stack) if other.number < state.deploy.number)
    if (previous := next(earlier, None)) is None or previous.run is None or previous.result is not DeployResult.FAILED:
        return {}
    is_repeated = previous.run.digest == state.run.digest
    return {entry.name: entry.http_status for entry in previous.run.working if is_repeated}


def _with_record(listening: Collection[str], state: DeployState, statuses: Mapping[str, int]) -> StackDeploy:
    """Return the deploy with a record of the entry points that work now.

    The record includes those that worked before any unfinished earlier deploys, since this deploy takes over the
    changes of those deploys.
    """
    runs = (other.run for other in unfinished_predecessors(state.view, state.deploy) if other.run is not None)
    working = {entry.name: entry.http_status for run in runs for entry in run.working}
    working |= dict.fromkeys(listening, 0) | {
        name: status for name, status in statuses.items() if has_responded(status)
    }
    entries = tuple(WorkingEntryPoint(*entry) for entry in islice(working.items(), _MAX_ENTRY_POINTS))
    return with_run(state.deploy, regression_test=RegressionTest.RECORDED, working=entries)


def is_waived(state: DeployState, service: Service) -> bool:
    """Return whether to apply `--allow-regressions` to an unchanged service whose version is still being judged."""
    is_judged = not (service.was_proven or service.allows_regressions or service.spec.mode.kind.is_job)
    return state.run.allows_regressions and is_judged


def baseline_for(state: DeployState, step: DeployStep) -> Baseline | None:
    """Return the baseline to judge a service's new version against; None to derive it from the service's own tasks."""
    spec = step.spec
    if spec is None or spec.mode.kind.is_job:
        return None
    if state.run.allows_regressions:
        return ALLOWED
    if step.service is not None or state.run.regression_test is RegressionTest.NOT_STARTED:
        return None
    if not gets_baseline(spec):
        return None
    requests, smoke_test = entry_point_requests(spec), first_request(spec)
    taken = [(requests[entry.name], entry.http_status) for entry in state.run.working if entry.name in requests]
    replaced = [state.staged[event.name] for event in state.run.events if event.successor == spec.name]
    if not taken and not replaced:
        return None
    # Inherit a replaced service's baseline only if the command is the same. With another command, the new service may
    # be a migration that uses the old service's data and is meant to exit.
    renamed = (row.baseline for row in replaced if row.baseline and row.before and has_same_command(row.before, spec))
    baseline = next(renamed, Baseline())
    ports = sorted({*baseline.ports, *(request.port for request, _ in taken)})
    status = next((status for request, status in taken if request == smoke_test), 0)
    return replace(baseline, ports=tuple(ports), http_status=status)


def awaits_test(run: DeployRun) -> bool:
    return run.regression_test is not RegressionTest.PASSED and any(entry.http_status for entry in run.working)


def probe_working(state: DeployState, conclude: Callable[[DeployState, Mapping[str, int]], StackDeploy]) -> Probe:
    """Return a probe of the routes and published ports that responded before the deploy and should still respond."""
    responded = {entry.name for entry in state.run.working if entry.http_status}
    requests = {
        name: _addressed(state.view, service, request)
        for name, service, request in _entry_points(state)
        if name in responded and request.is_http and _is_tested(state, service)
    }
    return Probe(requests, _TEST_TIMEOUT_S, conclude)


def failing_entry_points(statuses: Mapping[str, int]) -> list[str]:
    """Return the entry points that a probe has found broken. A node that the leader cannot reach proves nothing."""
    return [name for name, status in statuses.items() if status and not has_responded(status)]


def next_step(state: DeployState) -> Step | None:
    """Return the next step of the test that the stack's routes and published ports still work.

    The test runs once every service has been judged. Return None if the test has passed or does not apply.
    """
    run = state.run
    if run.regression_test in (RegressionTest.NOT_STARTED, RegressionTest.PASSED):
        return None
    if not (probe := probe_working(state, _with_responses)).requests:
        return _passed(state)
    if run.regression_test is RegressionTest.RECORDED:
        return with_run(state.waiting(""), regression_test=RegressionTest.RUNNING, testing_since=state.now_s)
    is_early = 0 <= state.now_s - run.testing_since < _PROPAGATION_S and _is_leaving_traffic(state)
    return state.deploy if is_early else probe


def _is_leaving_traffic(state: DeployState) -> bool:
    """Return whether a replaced task, or a service that will be pruned, may still be getting connections."""
    tasks = (task for event in state.latest.values() for task in state.view.find(TASKS, "service_id", event.service_id))
    return bool(state.run.pruned) or any(task.occupies_node and not task.is_wanted for task in tasks)


def out_of_traffic(deploy: StackDeploy) -> Collection[str]:
    """Return the names of the services that get no traffic while a deploy runs, until it removes them or fails."""
    run = deploy.run
    if run is None or not deploy.is_active or run.phase is not DeployPhase.APPLYING:
        return ()
    return run.pruned if run.regression_test >= RegressionTest.RUNNING else ()


def _with_responses(state: DeployState, statuses: Mapping[str, int]) -> StackDeploy:
    failing, unreachable = failing_entry_points(statuses), [name for name, status in statuses.items() if not status]
    if (name := next(iter(failing or unreachable), None)) is None:
        return _passed(state)
    waiting = state.waiting(f"waits for {name} to respond again")
    if any(_is_starting(state, service) for service in stack_services(state.view, state.deploy.stack)):
        return with_run(waiting, failing_since=0.0)
    since = min(state.run.failing_since or state.now_s, state.now_s)
    if not state.has_waited(FAILING_S, since):
        return with_run(waiting, failing_since=since)
    if not failing:
        note = f"{name} was not tested, because the leader cannot connect to its node: run `swarmpy node ping`"
        return _passed(state, DeployEvent(DeployEventKind.WARNING, state.deploy.stack, note=note))
    before = next(entry.http_status for entry in state.run.working if entry.name == name)
    change = f"responds with {statuses[name]} instead of {before}" if statuses[name] > 0 else "no longer responds"
    if pruned := state.run.pruned:
        change += f" without {pruned[0] if len(pruned) == 1 else 'the pruned services'}"
    # If only one service was updated, blame it. If there are several, blame none, so that a new image that may have
    # migrated data is not presumed to be the cause.
    changed = [event for event in state.latest.values() if event.kind in _CHANGES]
    failed = (changed[0].name,) if len(changed) == 1 and changed[0].kind is not DeployEventKind.CREATED else ()
    return undoing(state.deploy, f"{name} {change}; {REGRESSION_HINT}", state.now_s, failed)


def _passed(state: DeployState, *remarks: DeployEvent) -> StackDeploy:
    """Return the deploy with its regression test passed, and a warning for each service that no longer listens on any
    port.
    """
    note = "it listens on no TCP port, unlike the previous version; unless that is intended, see its logs"
    # Skip the warning if the test had to wait for a response. A service that seemed to have stopped listening was then
    # probably only slow to start.
    is_late = bool(state.run.waits_for) and state.run.regression_test is RegressionTest.RUNNING
    updated = (state.service(event.name) for event in state.latest.values() if event.kind is DeployEventKind.UPDATED)
    silent = [service for service in filter(None, updated) if not is_late and _has_stopped_listening(state, service)]
    warnings = (DeployEvent(DeployEventKind.WARNING, service.name, note=note) for service in silent)
    # Do not use `with_events`: these events change no service, so they must not restart the deploy's wait timer.
    events = (*state.run.events, *remarks, *warnings)
    return with_run(state.deploy, events=events, regression_test=RegressionTest.PASSED, failing_since=0.0)


def _has_stopped_listening(state: DeployState, service: Service) -> bool:
    """Return whether a service without ports listened before its update, and no longer does.

    A service with ports is left out, because it gets a separate warning for each closed port.
    """
    if service.baseline is None or not service.baseline.has_listened:
        return False
    ready = [task for task in state.view.find(TASKS, "service_id", service.id) if task.is_endpoint]
    return bool(ready) and not any(task.has_listened or task.host_ports for task in ready)


def _is_tested(state: DeployState, service: Service) -> bool:
    event = state.latest.get(service.name)
    is_changed = event is not None and event.kind in _CHANGES
    is_pruned = service.name in state.run.pruned and state.run.phase is DeployPhase.APPLYING
    return not is_pruned and not (is_changed and is_unmonitored(service.spec))


def _is_starting(state: DeployState, service: Service) -> bool:
    """Return whether a service's slow start or lost node may explain a failed probe.

    After a deadline, counted from the start of the test, the result is always False.
    """
    if service.name in state.run.pruned or state.has_waited(DEFAULT_DEADLINE_S, state.run.testing_since):
        return False
    view = state.view
    tasks = view.find(TASKS, "service_id", service.id)
    lost = [task for task in tasks if task.is_wanted and _is_down(view, task.node_id)]
    if lost and not any(task.is_endpoint for task in tasks if task not in lost):
        return True
    will_listen = _may_be_new_server(state, service)
    return (
        restarting_until(service, tasks, state.now_s, will_listen=will_listen, jumped_at=state.jumped_at) >= state.now_s
    )


def _may_be_new_server(state: DeployState, service: Service) -> bool:
    """Return whether a newly created service may be a server, although it has no ports.

    It counts as a server if another service depends on it, or if it may be a pruned service under a new name.
    """
    event = state.latest.get(service.name)
    if event is None or event.kind is not DeployEventKind.CREATED:
        return False
    is_needed = any(row.desired and service.name in row.desired.after for row in state.staged.values())
    return service.spec.task.runtime is Runtime.CONTAINER and (is_needed or bool(state.run.pruned))


def _is_down(view: StoreView, node_id: str) -> bool:
    return (node := view.get(NODES, node_id)) is not None and node.is_down


def _entry_points(state: DeployState) -> Iterator[tuple[str, Service, SmokeTest]]:
    """Yield (name, service, test request) for each route and published TCP port of the stack.

    Jobs, and services that are scaled to zero, are skipped.
    """
    for service in stack_services(state.view, state.deploy.stack):
        kind = service.spec.mode.kind
        if not kind.is_job and (kind.is_global or service.desired_replicas):
            yield from ((name, service, request) for name, request in entry_point_requests(service.spec).items())


def _addressed(view: StoreView, service: Service, request: SmokeTest) -> list[SmokeTest]:
    """Return copies of a request with the addresses of a few ready tasks that listen on its port."""
    target, requests = TargetPort(request.port), []
    for task, aliases in serving_tasks(view, service):
        own, node = aliases.get(target, target), view.get(NODES, task.node_id)
        # Skip ports that are bound to a specific address, since that may be the node's loopback address.
        ports = (port for port in task.host_ports if port.target_port == own and port.address in ("", WILDCARD_ADDRESS))
        if task.ready and own not in task.closed_ports and node is not None and (port := next(ports, None)):
            requests.append(replace(request, reference_address=node.data_addr, reference_port=port.port))
        if len(requests) == _MAX_TASKS:
            break
    return requests
