"""The rules that hold after every operation.

1. An undo takes back only what failed.
2. No task is parted from its data without notice, and data that is left behind is an issue.
3. While one member of a quorum is missing, we stop no other, unless `service proceed` has covered that (`waiver.py`).
4. Success means done.
5. Status agrees with traffic.
6. Only a program that fails counts as a crash, never a deploy, a drain or a reboot.
7. A node that cannot reach a peer keeps a listener for each route, and a task of each service's stable version.
8. Services that share a volume run on one node (`sharing.py`).
9. An update to a bad version never stops the last task of a good one, unless that is a single stop-first replica.
10. An update pauses or is rolled back only for a bad verdict or a request, and a broken image is never found good.

`operations.py` checks the parts of rules 1 and 4 that concern a single command.
"""

from __future__ import annotations

from swarmpy.manager.policy.update_policy import is_trying_new_version
from swarmpy.manager.store.tables import NODES, SERVICE_HISTORY, SERVICE_VERSIONS, SERVICES, TASKS, VOLUME_TRANSFERS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.alerts.issues import Condition
from swarmpy.model.deploys.history import VersionOutcome
from swarmpy.model.states import NodeState, TaskState, UpdateOrder
from swarmpy.model.workload.rollout_progress import is_update_open, requested_action
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.model.workload.verdict import VerdictState
from tests.sim.production.cluster import MANAGER, SimulatedCluster
from tests.sim.production.deploys import check_results
from tests.sim.production.model import ADMIN, OFFICE, QUORUM, SITE, WEB, LiveSettings, Model
from tests.sim.production.worker import Process, Worker, is_bad


class TaskObserver:
    """Checks rules 2 and 3 at the moment when a node starts or stops a task."""

    cluster: SimulatedCluster

    def __init__(self, model: Model) -> None:
        self._model = model
        self._followed_transfers: set[str] = set()
        self._missing_at_order: dict[str, list[int]] = {}

    def attach(self, cluster: SimulatedCluster) -> None:
        self.cluster = cluster

    def started(self, process: Process) -> None:
        model = self._model
        self._follow_transfers()
        for volume in process.volumes if process.slot else ():  # a global task has its own volume on each node
            if model.data_nodes.setdefault(volume, process.node) != process.node:
                if volume not in model.excused:
                    model.violations.append(f"rule 2: {volume} was left on {model.data_nodes[volume]} without notice")
                model.data_nodes[volume] = process.node
                model.excused.discard(volume)
                model.left_behind.add(process.version.name)

    def _follow_transfers(self) -> None:
        """Update the model with the data that transfers have put on other nodes."""
        for transfer in sorted(self.cluster.store.view().all(VOLUME_TRANSFERS), key=lambda one: one.created_at):
            if transfer.is_committed and transfer.id not in self._followed_transfers:
                self._followed_transfers.add(transfer.id)
                self._model.data_nodes.update(dict.fromkeys(transfer.volumes, transfer.node_id))

    def stopping(self, process: Process) -> None:
        if process.version.name == WEB:
            self._check_last_good_task(process)
        if process.version.name != QUORUM:
            return
        if process.reason == f"node {process.node} is down":
            return  # it was missing itself when it was stopped, and its node learns of that only now
        if self._model.waiver.covers(self.cluster, process):
            return
        if missing := self._missing_at_order.get(process.id, self._missing_members(process)):
            self._model.violations.append(
                f"rule 3: member {process.slot} was stopped ({process.reason}) while {missing} was missing"
            )

    def _missing_members(self, process: Process) -> list[int]:
        """A member that has only just vanished does not count: the manager cannot know yet."""
        tasks = self.cluster.store.view().find(TASKS, "service_id", process.version.service_id)
        up = {node.id for node in self.cluster.store.view().all(NODES) if node.state is NodeState.READY}
        ready = {task.slot for task in tasks if task.ready and task.node_id in up}
        return sorted({1, 2, 3} - {process.slot} - ready)

    def _check_last_good_task(self, process: Process) -> None:
        service, view = self.cluster.service(WEB), self.cluster.store.view()
        is_bad_update = is_bad(service.spec.task.container.image) and is_trying_new_version(service)
        if not is_bad_update or is_bad(process.image) or not process.reason.startswith("replaced by"):
            return
        if process.image != service.previous_spec.task.container.image:
            return  # its own update never completed, so the managers cannot know that it is good
        if service.desired_replicas == 1 and service.update_policy.order is UpdateOrder.STOP_FIRST:
            return
        serving = [task for task in view.find(TASKS, "service_id", service.id) if task.is_endpoint]
        versions = [view.get(SERVICE_VERSIONS, task.service_version_id) for task in serving]
        if all(is_bad(version.task.container.image) for version in versions):
            self._model.violations.append(f"rule 9: the last good task, {process.id}, was stopped: {process.reason}")

    def rebooting(self, worker: Worker) -> None:
        if running := [one.version.name for one in worker.processes.values() if one.status.state is TaskState.RUNNING]:
            self._model.violations.append(f"rule 3: {worker.name} was rebooted while it ran {running}")

    def revived(self, process: Process) -> None:
        """A task that is restarted in place continues with the data that it had."""

    def restarting(self, worker: Worker) -> None:
        """No rule of this class concerns a restart."""

    def pausing(self, process: Process) -> None:
        """No rule of this class concerns a pause."""

    def ticked(self) -> None:
        """Note the missing members when a stop is ordered for a node without a session, which learns of it later.

        A member on a node that is down is missing itself, so its stop cannot cost a quorum.
        """
        view = self.cluster.store.view()
        for worker in (worker for worker in self.cluster.workers.values() if not worker.has_session):
            for process in (process for process in worker.processes.values() if process.version.name == QUORUM):
                if (task := view.get(TASKS, process.id)) is not None and not task.is_wanted:
                    is_down = (node := view.get(NODES, process.node)) is not None and node.state is NodeState.DOWN
                    self._missing_at_order.setdefault(process.id, [] if is_down else self._missing_members(process))


async def check_rules(cluster: SimulatedCluster, model: Model) -> None:
    assert await cluster.wait_until(lambda: cluster.entry_node, 5), "rule 5: no node serves clients"
    assert not model.violations, model.violations[0]
    _check_live_settings(cluster, model)
    _check_port_rules(cluster)
    await _check_data_issues(cluster, model)
    _check_waiting_clients(cluster, model)
    await check_results(cluster, model.doomed)
    await _check_status(cluster, model)
    _check_crashes(cluster)
    _check_verdicts(cluster)
    await _check_rerouting(cluster)


def _check_live_settings(cluster: SimulatedCluster, model: Model) -> None:
    actual, routes = LiveSettings.of(cluster.service(WEB).spec), cluster.entry_node.routes
    assert actual == model.live, f"rule 1: the service has {actual}, but its users set {model.live}"
    assert routes.keys() == model.live.hosts, "rule 5: the nodes serve other hosts than the spec has"
    assert routes[SITE][1].allow == (OFFICE if model.live.is_restricted else ()), "rule 5: the nodes admit others"
    assert bool(routes[SITE][1].forward_auth) == model.live.has_login, "rule 5: an undo changed the login"
    large_headers = get_cluster(cluster.store.view()).spec.edge.large_headers
    assert cluster.entry_node.route_settings.large_headers == large_headers, "rule 5: the limit on headers differs"


def _check_port_rules(cluster: SimulatedCluster) -> None:
    service = cluster.service(WEB)
    masks_clients = cluster.entry_node.endpoints.services[service.id].masks_clients
    assert masks_clients == service.masks_clients, "rule 5: the nodes give public clients another address"
    assert masks_clients, "rule 1: an undo has made the public clients of a new service look like nodes"


async def _check_data_issues(cluster: SimulatedCluster, model: Model) -> None:
    reported = {issue.name for issue in await cluster.issues() if issue.condition == Condition.DATA_LEFT_BEHIND}
    is_right = reported >= model.left_behind if model.gave_up_data else not reported
    assert is_right, f"rule 2: {model.left_behind} left data behind, but issues name {reported}"


def _check_crashes(cluster: SimulatedCluster) -> None:
    for task in cluster.store.view().all(TASKS):
        if any(at > task.created_at for at in task.crash_times):  # earlier ones are inherited
            has_crashed = task.exit_code == 1 or any(task.id in node.crashed_tasks for node in cluster.workers.values())
            assert has_crashed, f"rule 6: task {task.id} counts as crashed: {task.error or task.desired_reason}"


def _check_verdicts(cluster: SimulatedCluster) -> None:
    view = cluster.store.view()
    for service in view.all(SERVICES):
        if (verdict := service.current_verdict) is None:
            continue
        name, image = service.name, service.spec.task.container.image
        assert not (verdict.is_proven and is_bad(image)), f"rule 10: {name} is good with {image}"
        assert (verdict.state is VerdictState.BAD) == bool(verdict.message), f"rule 10: {name} has {verdict}"
        is_paused = is_update_open(service) and service.update_status.state.is_paused
        if is_paused and requested_action(service) is not RolloutAction.PAUSE:
            assert verdict.state is VerdictState.BAD, f"rule 10: the update of {name} is paused with {verdict}"
    for entry in view.all(SERVICE_HISTORY):
        if entry.outcome is VersionOutcome.ROLLED_BACK and entry.verdict is not None:
            assert not entry.verdict.is_proven, f"rule 10: the good version {entry.id} was rolled back"


async def _check_rerouting(cluster: SimulatedCluster) -> None:
    """Let the entry node lose each node in turn. The managers would not notice, so this needs no operation."""
    table, routes = cluster.entry_node.endpoints, (await cluster.route_listing()).routes

    def served() -> tuple[list[set[bool]], list[bool]]:
        listeners = [set(map(bool, cluster.responders(route.service_id, route.spec.port))) for route in routes]
        return listeners, [any(not one.canary for one in table.ready(service_id)) for service_id in table.services]

    before = served()
    for name in cluster.workers:
        table.set_unreachable_nodes(frozenset({name}))
        assert served() == before, f"rule 7: without {name}, {served()} is served instead of {before}"
    table.set_unreachable_nodes(frozenset())


def _check_waiting_clients(cluster: SimulatedCluster, model: Model) -> None:
    view = cluster.store.view()
    for name, wait in list(model.waits.items()):
        service = cluster.service(name)
        wait.reset(service, view.all(TASKS), view.all(NODES))
        progress = wait.progress()
        if progress.failure or progress.verified:
            del model.waits[name]
        if progress.verified and not progress.failure:
            images = [process.image for process in cluster.serving(name)]
            wanted = [service.spec.task.container.image] * service.desired_replicas
            assert images == wanted, f"rule 4: the client reports that {name} is done, but it runs {images}"


async def _check_status(cluster: SimulatedCluster, model: Model) -> None:
    for name in (WEB, model.database, QUORUM):
        backends = [one for one in cluster.backends(cluster.service(name).id) if not one.closed_ports]
        ready = (await cluster.call(ADMIN, "GetService", ref=name)).status.ready
        assert ready == len(backends), f"rule 5: {name} shows {ready} ready tasks, but {len(backends)} get traffic"
        assert {one.task_id for one in backends} <= {one.id for one in cluster.serving(name)}, "rule 5: a dead backend"
    for route in (await cluster.route_listing()).routes:
        responders = list(cluster.responders(route.service_id, route.spec.port))
        assert all(responders), f"rule 5: requests for {route.spec.host} go to a port without a listener"
        if all(one.status.closed_ports for one in responders):
            responders = []  # they are only a last resort
        assert route.ready_tasks == len(responders), (
            f"rule 5: {route.spec.host} shows {route.ready_tasks} ready tasks, but {len(responders)} get its requests"
        )


async def check_firewalls(cluster: SimulatedCluster) -> None:
    """Once the faults have ended, each connected node knows whether to manage ufw, and for which role."""
    await cluster.wait(1)
    is_managed = get_cluster(cluster.store.view()).spec.firewall
    for name, worker in cluster.workers.items():
        if worker.has_session:
            known = worker.firewall and (worker.firewall.is_managed, worker.firewall.is_manager)
            assert known == (is_managed, name == MANAGER), f"rule 5: the firewall of {name} is {known}"
