"""Decides whether a failed adoption's new tasks may have accepted work, which undoing the adoption would lose. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from swarmpy.model.networking.endpoints import PublishMode
from swarmpy.model.networking.network import HOST
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import TaskState
from swarmpy.model.storage.engines import runs_only_server

if TYPE_CHECKING:
    from swarmpy.model.workload.task import Task


def may_have_served(spec: ServiceSpec, seen: Iterable[Task], last: Iterable[Task]) -> bool:
    """Return whether a service may have accepted work from outside its stack.

    Args:
        seen: a snapshot of the service's tasks in every state that they have been in.
        last: the service's tasks as they are now.
    """
    ports = [port for port in spec.endpoint.ports if port.publish or port.published]
    has_host_port = any(port.mode is PublishMode.HOST for port in ports)
    has_host_network = any(network.target == HOST for network in spec.task.networks)
    if has_host_port or has_host_network or spec.mode.schedule is not None:
        return any(task.pid or task.state is TaskState.RUNNING or task.exit_code is not None for task in seen)
    if ports or spec.routes:
        return any(task.is_endpoint and not task.serves_no_port for task in seen)
    # Any program except a database may pull work from elsewhere. Having a port does not rule that out: a queue worker
    # often has one for metrics.
    return not spec.mode.kind.is_job and not runs_only_server(spec) and any(task.is_endpoint for task in last)
