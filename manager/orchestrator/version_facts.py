"""The versions of a service, and how its tasks compare with the one that is being rolled out."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import cached_property

from swarmpy.manager.policy import overlap
from swarmpy.manager.policy.task_template import find_rollback_version, template_key
from swarmpy.manager.policy.update_policy import PAUSED, active_policy, prefers_start_first
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.placement.desired_slots import explain_placement_mismatch
from swarmpy.model.spec.service_spec import Placement, TaskSpec
from swarmpy.model.states import Runtime, UpdateOrder, UpdateState
from swarmpy.model.workload.rollout_progress import is_canary, is_update_open, requested_action
from swarmpy.model.workload.rollout_status import RolloutAction, RolloutStage
from swarmpy.model.workload.service import Service, ServiceVersion, version_id
from swarmpy.model.workload.task import Task


class VersionFacts:
    """Tells how far the rollout is, which version each task should run, and how an outdated task is replaced."""

    def __init__(self, view: Callable[[], StoreView], service: Service, stage: RolloutStage) -> None:
        self._view, self._service, self._is_gated = view, service, stage.is_gated
        self._differs: dict[int, bool] = {}
        self._is_previous: dict[int, bool] = {}
        self._fits: dict[str, bool] = {}

    def get(self, number: int) -> ServiceVersion | None:
        return self._view().get(SERVICE_VERSIONS, version_id(self._service.id, number))

    @property
    def is_paused(self) -> bool:
        """Whether the update to the present spec is paused."""
        status = self._service.update_status
        is_current = status.started_at == self._service.updated_at
        return (status.state in PAUSED and is_current) or requested_action(self._service) is RolloutAction.PAUSE

    @property
    def has_rollout_stages(self) -> bool:
        """Whether the service's rollout policy asks for more than a rolling update."""
        spec = self._service.spec
        return not spec.mode.kind.is_job and (
            spec.release.has_canary or spec.release.has_limits or spec.release.before_update is not None
        )

    @cached_property
    def awaits_first_stage(self) -> bool:
        """Whether the first stage of the current version's rollout has yet to be chosen. No slot changes until then.

        A policy that is added after an update has begun applies from the next version on.
        """
        service = self._service
        if service.release.spec_version == service.spec_version:
            return False
        if service.release.stage is not RolloutStage.NONE:
            return True
        if not self.has_rollout_stages or service.update_status.state is not UpdateState.NONE or service.moves:
            return False
        return service.spec_version > 1 or service.spec.release.before_update is not None

    @property
    def monitors_new_slots(self) -> bool:
        """Whether the update also monitors tasks in new slots.

        It must if the service was scaled to zero, since it then has no task to replace.
        """
        return self._service.scales_to_zero and is_update_open(self._service)

    @cached_property
    def previous(self) -> int:
        """The number of the version that a rollback would restore; 0 if there is none."""
        service = self._service
        if service.previous_spec is None:
            return 0
        versions = [version for number in range(1, service.spec_version + 1) if (version := self.get(number))]
        found = find_rollback_version(service, versions)
        return 0 if found is None or found.number == service.spec_version else found.number

    def desired(self, iteration: int) -> int:
        """Return the version number for new tasks. A job run keeps the version it started with.

        Until a rollout is approved, that is the stable version: 0 for a new service, which gets no task yet.
        """
        if self._is_gated:
            return self._service.release.stable_version
        run = self._service.run(iteration) if iteration else None
        return self._service.spec_version if run is None else run.spec_version

    def for_replacement(self, task: Task) -> int:
        """Return the service version for a replacement of `task`.

        That is the task's own version for a canary, and while the update is paused.
        """
        if self._is_gated:
            return task.spec_version if is_canary(self._service, task) else self._service.release.stable_version
        return task.spec_version if self.is_paused else self.desired(task.iteration)

    def placement(self, iteration: int) -> Placement:
        """Return the placement settings for new tasks.

        They are normally the service's current settings. A job's run keeps the settings that it started with, and the
        stable version's settings apply until a rollout is approved.
        """
        return self.template_for_new_tasks(iteration).placement

    def template_for_new_tasks(self, iteration: int) -> TaskSpec:
        version = self.get(self.desired(iteration)) if iteration or self._is_gated else None
        return self._service.spec.task if version is None else version.task

    def fits_placement(self, node_id: str) -> bool:
        fits = self._fits.get(node_id)
        if fits is None:
            node = self._view().get(NODES, node_id)
            fits = node is not None and explain_placement_mismatch(self._service.spec.task.placement, node) is None
            self._fits[node_id] = fits
        return fits

    def has_other_template(self, number: int) -> bool:
        """Return whether a version differs from the current one in more than the nodes that it may run on."""
        differs = self._differs.get(number)
        if differs is None:
            differs = self._differs[number] = _templates_differ(self.get(number), self.get(self._service.spec_version))
        return differs

    def has_previous_template(self, number: int) -> bool:
        if number not in self._is_previous:
            previous = self.get(self.previous)
            self._is_previous[number] = not _templates_differ(self.get(number), previous)
        return self._is_previous[number]

    def is_outdated(self, task: Task) -> bool:
        """Return whether the task must be replaced, because its template has changed or it must move to another node.

        If only the placement changed, the task stays as long as its node is still eligible. No task is outdated until
        a rollout has been approved.
        """
        if self._is_gated:
            return False
        if self.is_moving(task):
            return True
        number = task.spec_version
        if number == self.desired(task.iteration):
            return False
        return self.has_other_template(number) or not self.fits_placement(task.node_id)

    @cached_property
    def _moves(self) -> Mapping[str, str]:
        """The target node of each task being rebalanced, by task id; empty while the rebalance is paused."""
        return {} if self.is_paused or self._is_gated else {move.task_id: move.node_id for move in self._service.moves}

    @cached_property
    def _moving_slots(self) -> frozenset[int]:
        return frozenset(move.slot for move in self._service.moves)

    def is_moving(self, task: Task) -> bool:
        """Return whether the task is being rebalanced to a node that still accepts tasks."""
        target = self._view().get(NODES, self._moves[task.id]) if task.id in self._moves else None
        return target is not None and target.takes_tasks

    def is_in_rollout(self, task: Task) -> bool:
        """Return whether the task's slot takes part in the current rollout. In a rebalance, only the moved slots do."""
        return not self._service.moves or task.slot in self._moving_slots

    def replacement_reason(self, task: Task, number: int) -> str:
        """Return the stop reason for an outdated task that is replaced by one of version `number`."""
        return "moved to another node" if self.is_moving(task) else f"replaced by version {number}"

    def is_stop_first(self, task: Task) -> bool:
        """Return whether an outdated task must stop before its replacement starts."""
        if not prefers_start_first(self._service):
            return active_policy(self._service).order is UpdateOrder.STOP_FIRST
        # A process that ignores the `PORT` environment variable binds its target port on the host. A replacement on the
        # same node could not bind that port too.
        is_process = self._service.spec.task.runtime is Runtime.PROCESS and not task.networks
        return is_process and any(port.port == port.target for port in task.host_ports)

    def is_exclusive(self, task: Task) -> bool:
        return overlap.is_exclusive(self._service, self.get(task.spec_version))

    def must_not_overlap(self, task: Task) -> bool:
        return overlap.must_not_overlap(self._service, self.get(task.spec_version), task)

    def stop_timeout_s(self, tasks: Iterable[Task]) -> float:
        """Return the longest drain timeout plus stop grace period among the tasks, in seconds; 0 if there are none."""
        versions = (self.get(task.spec_version) for task in tasks)
        containers = (version.task.container for version in versions if version is not None)
        return max((container.drain_timeout_s + container.stop_grace_period_s for container in containers), default=0.0)


def _templates_differ(old: ServiceVersion | None, new: ServiceVersion | None) -> bool:
    if old is None or new is None:
        return True
    return template_key(old) != template_key(new)
