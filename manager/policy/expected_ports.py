"""The ports on which a new container must listen before it is ready, whether or not its spec declares them. Pure.

Nodes report where their containers listen. A new task is compared with the tasks that are most like it:

    the service has                        the task must listen
    ready tasks with the same template     on the ports that all of them have in common
    an earlier task in the slot            where that task did; one with the same template is preferred
    a baseline, as after a rename          on the baseline's ports
    none of these, and runs a database     on any port

The node stops waiting after `listen_timeout_s`, and the task is then ready. By the first row, the other replicas do not
wait for that port again. So a port that an update drops on purpose costs one wait, and fails nothing.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.policy.baseline import is_taking_over, is_unmonitored
from swarmpy.manager.policy.served_ports import required_ports, tcp_ports_served
from swarmpy.manager.policy.update_policy import is_trying_new_version, listen_timeout_s
from swarmpy.manager.store.tables import SERVICE_VERSIONS, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.networking.endpoints import EPHEMERAL_PORTS, PortHistory, TargetPort
from swarmpy.model.states import Runtime
from swarmpy.model.storage.backup_scope import moves_as_dump
from swarmpy.model.storage.engines import starts_network_server
from swarmpy.model.workload.service import Service, ServiceVersion
from swarmpy.model.workload.task import Task

_MAX_TASKS: Final = 500
_SAMPLED_SLOTS: Final = range(1, 11)
"""The slots that stand for a service with more than `_MAX_TASKS` tasks. An update starts with these slots."""


def with_expected_ports(
    view: StoreView, service: Service, version: ServiceVersion, task: Task, history: PortHistory
) -> PortHistory:
    """Return `history` with the ports on which a task of `version` must listen before it is ready."""
    if service.spec.mode.kind.is_job or task.ready:
        return history
    versions = view.find(SERVICE_VERSIONS, "service_id", service.id)
    same = {other.number for other in versions if other.task == version.task}
    siblings = [other for other in _sample(view, service, task) if other.is_endpoint and other.spec_version in same]
    earlier = (other for other in view.find(TASKS, "slot", task.slot_key) if other.ready_since and other.id != task.id)
    predecessor = max(earlier, key=lambda other: (other.spec_version in same, other.created_at), default=None)
    if predecessor is not None and predecessor.spec_version not in same:
        history = _without_dropped_ports(history, siblings)
    if version.task.runtime is not Runtime.CONTAINER:  # nodes do not observe the sockets of plain processes
        return history
    references = siblings or ([predecessor] if predecessor else [])
    if references:
        ports = set.intersection(*(_lasting_ports(reference, version) for reference in references))
    elif service.baseline and service.baseline.ports and (is_trying_new_version(service) or is_taking_over(service)):
        ports = set(service.baseline.ports)
    elif starts_network_server(service.spec):
        return replace(history, awaits_any_port=True, listen_timeout_s=listen_timeout_s(service))
    else:
        return history
    # Routed and published ports have a stricter rule: a version that loses one is bad. See `served_ports.py`.
    ports -= {port.port for port in required_ports(service, map(TargetPort, ports))}
    if not (expected := tuple(sorted(port for port in ports if port not in EPHEMERAL_PORTS))):
        return history
    is_compared = not references or references[0].spec_version not in same
    is_waived = is_compared and (service.allows_regressions or is_unmonitored(service.spec) or _is_moving(service))
    return replace(history, expected=() if is_waived else expected, listen_timeout_s=listen_timeout_s(service))


def _is_moving(service: Service) -> bool:
    """A cluster's members have ports for each other, which a single database lacks."""
    return service.previous_spec is not None and moves_as_dump(service.previous_spec, service.spec)


def _sample(view: StoreView, service: Service, task: Task) -> Iterable[Task]:
    """Return the service's tasks, or only some of them if scanning all for each new task would be slow."""
    if task.pinned_to or view.count(TASKS, "service_id", service.id) <= _MAX_TASKS:
        return view.find(TASKS, "service_id", service.id)
    return (other for slot in _SAMPLED_SLOTS for other in view.find(TASKS, "slot", f"{service.id}/{slot}"))


def _without_dropped_ports(history: PortHistory, siblings: Sequence[Task]) -> PortHistory:
    """Mark the target ports as unused for which another replica of the new version has already waited in vain."""
    dropped = [port for port in history.served if any(port in sibling.closed_ports for sibling in siblings)]
    served = tuple(port for port in history.served if port not in dropped)
    return replace(history, served=served, unused=(*history.unused, *dropped))


def _lasting_ports(reference: Task, version: ServiceVersion) -> set[int]:
    """Return a task's ports, except for the target ports that `version` has replaced with others, or dropped."""
    declared = {port.target for port in version.ports}
    removed = {port.target for port in reference.host_ports} - declared if declared else set()
    return tcp_ports_served(reference) - removed
