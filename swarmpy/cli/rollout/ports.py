"""What a rollout's tasks listen on, compared with the version that they replace. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Self

from swarmpy.client.rollout import Rollout
from swarmpy.model.endpoints import TargetPort
from swarmpy.model.spec import ServiceSpec
from swarmpy.model.states import TaskState
from swarmpy.model.template import target_ports
from swarmpy.reasons import Reason


@dataclass(frozen=True)
class PortBaseline:
    """The state of a service's ports before a change.

    Attributes:
        served: the target ports on which the previous version listened.
        was_unserved: it had ports, and listened on none of them.
    """

    served: frozenset[TargetPort] = frozenset()
    was_unserved: bool = False

    @classmethod
    def of(cls, first: Rollout, *, is_changed: bool = True) -> Self:
        """Return the baseline from the first snapshot after the change, while the old tasks are still known."""
        kept = (task for task in first.new_tasks if not is_changed or task.created_at < first.service.updated_at)
        if any(task.serves_no_port for task in kept):
            return cls(was_unserved=True)
        started = [task for task in first.old_tasks if TaskState.RUNNING <= task.state <= TaskState.SHUTDOWN]
        previous = first.ready(started) or started[-1:]
        if not previous or first.service.previous_spec is None:
            return cls()
        listed = _listed_ports(first.service.previous_spec)
        served = frozenset(port for port in listed if any(port not in task.closed_ports for task in previous))
        return cls(served, was_unserved=bool(listed) and not served)


def _listed_ports(spec: ServiceSpec) -> set[TargetPort]:
    return {TargetPort(port.target, port.transport) for port in target_ports(spec)}


def unserved_ports_problem(rollout: Rollout) -> str:
    """Return the cause and the fix if a service has a published port or a route, and no task listens on any port."""
    spec, tasks = rollout.service.spec, rollout.ready(rollout.new_tasks)
    is_public = spec.routes or any(port.publish for port in spec.endpoint.ports)
    if not is_public or not tasks or not all(task.serves_no_port for task in tasks):
        return ""
    ports = ", ".join(map(str, tasks[0].closed_ports))
    cause = other_listeners(rollout) or "nothing listens there"
    return (
        f"service {spec.name} serves none of its ports ({ports}): {cause}; if the port is wrong, correct or remove it"
    )


def other_listeners(rollout: Rollout) -> str:
    """Return where the new tasks listen instead of on their closed ports; empty if nowhere, as during a slow start."""
    tasks = rollout.ready(rollout.new_tasks)
    return next((task.message for task in tasks if task.status_reason == Reason.LISTENS_ELSEWHERE), "")
