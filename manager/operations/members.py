"""Decides whether a member may stop, for updates, drains, reboots, mesh conversions, transfers and backups. Pure.

A member that serves may be stopped or paused only while no other member of its service is missing. `service proceed`
overrides that for the operations that have begun by then.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Final

from swarmpy.manager.policy import remedies
from swarmpy.manager.policy.update_policy import trusted_at
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.alerts.issues import Remedy
from swarmpy.model.cluster.node import is_reachable
from swarmpy.model.cluster.reboot import NodeReboot
from swarmpy.model.placement.desired_slots import is_shutting_down
from swarmpy.model.workload.members import describe_member_wait, has_members, missing_members
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

STATUS_REPORT_S: Final = 5.0
"""How long a node that has returned gets to report its tasks. Until then, their statuses are from before it left."""


@dataclass(frozen=True, slots=True)
class StopRequest:
    """The time at which an operation that stops replicas was requested.

    With `service proceed`, a user overrides the wait for missing replicas, but only for operations requested earlier. A
    drain, a reboot and a mesh conversion record a store `revision`, and a volume transfer records a Unix time, `at`.
    Backups record neither, since they recur: an override covers them until a missing replica has been ready again.

    Attributes:
        is_forced: the user has given the override in advance, with `--force`.
    """

    revision: int | None = None
    at: float | None = None
    is_forced: bool = False

    @staticmethod
    def of_turn(turn: NodeReboot) -> StopRequest:
        return StopRequest(revision=turn.revision, is_forced=turn.is_forced)


@dataclass(frozen=True, slots=True)
class AwaitedMembers:
    """A wait for replicas of a service: the slots in `held` must not stop until the slots in `missing` are ready."""

    service: Service
    missing: tuple[int, ...]
    held: tuple[int, ...]

    @property
    def message(self) -> str:
        return describe_member_wait(self.service.name, self.missing, self.held)

    @property
    def override(self) -> Remedy:
        return remedies.proceed(self.service.name)


class Members:
    """The members of one service at one moment. A member is a replica with its own volume, as in a database cluster.

    `wake_at` is the wall-clock time at which a member will count as ready without any further event.

    Args:
        view: returns the store's view. The orchestrator yields to other work during a pass.
        was_missing: the slots that were missing when the caller last asked; None if it does not keep track of that.
    """

    def __init__(
        self, view: Callable[[], StoreView], service: Service, now: float, was_missing: Collection[int] | None = None
    ) -> None:
        self._view, self._service, self._now, self._was_missing = view, service, now, was_missing
        self.wake_at: float | None = None

    @cached_property
    def tasks(self) -> Collection[Task]:
        return list(self._view().find(TASKS, "service_id", self._service.id))

    @cached_property
    def missing(self) -> set[int]:
        """The slots that do not count as ready. A caller that stops several replicas adds their slots to this set."""
        return missing_members(self._service, self.tasks, self._is_trusted)

    def awaited(self, slots: Collection[int], request: StopRequest) -> set[int]:
        """Return the unready slots that must become ready before `slots` may stop; empty if `slots` may stop now."""
        others = self.missing.difference(slots)
        return set() if request.is_forced or self._is_overridden(others, request) else others

    def is_up(self, task: Task) -> bool:
        """Return whether a task serves. A primary does so even while it is not ready, and so counts as missing."""
        node = self._view().get(NODES, task.node_id) if task.is_endpoint or task.claims_primary else None
        return is_reachable(node) and not is_shutting_down(node)

    def _is_trusted(self, task: Task) -> bool:
        """Return whether a task is up and can be expected to stay up.

        A task that has just restarted may be in a crash loop, and the status from a node that has just returned may be
        outdated. Neither is trusted at first.
        """
        node, now = self._view().get(NODES, task.node_id), self._now
        if node is None or not (task.ready and self.is_up(task)):
            return False
        version = self._view().get(SERVICE_VERSIONS, task.service_version_id)
        at = trusted_at(self._service, version, task, now) if task.restarts else 0.0
        may_have_returned = self._was_missing is None or task.slot in self._was_missing
        if may_have_returned and task.created_at < node.updated_at <= now:
            at = max(at, node.updated_at + STATUS_REPORT_S)
        if now < at:
            self.wake_at = min(at, self.wake_at or at)
        return now >= at

    def _is_overridden(self, missing: set[int], request: StopRequest) -> bool:
        override = self._service.member_override
        if override is None:
            return False
        if request.revision is not None:
            return request.revision < override.revision
        if request.at is not None:
            return request.at <= override.created_at
        has_returned = any(
            task.slot in missing and self._was_ready_after(task, override.created_at) for task in self.tasks
        )
        return missing.issubset(override.missing) and not has_returned

    def _was_ready_after(self, task: Task, at: float) -> bool:
        """Return whether a task has become ready, or its node has returned, after the time `at`.

        A task that kept running while its node was cut off gets no new status when the node returns, so the node's
        update time counts too.

        A task that became ready just before `at` may have counted as missing only because its status was too recent to
        rely on.
        """
        node = self._view().get(NODES, task.node_id) if task.is_endpoint else None
        return task.ready_since > max(at - STATUS_REPORT_S, 0.0) or (node is not None and node.updated_at > at)


def serving_members(view: StoreView, tasks: Iterable[Task]) -> Iterator[tuple[Service, list[Task]]]:
    """Group the serving tasks by service, and yield the groups in order of service name.

    Only services whose replicas each have their own volume (members) are included.
    """
    found: dict[str, list[Task]] = {}
    for task in tasks:
        if task.is_endpoint or task.claims_primary:
            found.setdefault(task.service_id, []).append(task)
    services = filter(None, (view.get(SERVICES, service_id) for service_id in found))
    for service in sorted(services, key=lambda service: service.name):
        if has_members(service.spec):
            yield service, found[service.id]


def awaited_members(view: StoreView, tasks: Iterable[Task], request: StopRequest, now: float) -> AwaitedMembers | None:
    """Return the unready replicas that an operation must wait for before it stops or pauses `tasks`, if any."""
    for service, stopping in serving_members(view, tasks):
        members = Members(lambda: view, service, now)
        held = sorted({task.slot for task in stopping if members.is_up(task)})
        if held and (missing := members.awaited(held, request)):
            return AwaitedMembers(service, tuple(sorted(missing)), tuple(held))
    return None
