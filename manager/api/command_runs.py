"""The job for `service run`. It is an ordinary one-off job, so roles, quotas and the allow-list apply to it. Pure."""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from swarmpy.errors import invalid, precondition
from swarmpy.manager.policy.command_jobs import command_job
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.affinity import affinity_of
from swarmpy.manager.volumes.groups import volume_group
from swarmpy.manager.volumes.location import claims_by
from swarmpy.manager.volumes.users import active_transfer, mounted_volumes, next_task, require_stopped
from swarmpy.model.cluster import constraints
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.secret_variables import variable_name
from swarmpy.model.spec.service_spec import LogDriver, ServiceSpec
from swarmpy.model.states import TaskState, VolumeAffinity
from swarmpy.model.storage.mount_records import Origin, mounts_of
from swarmpy.model.validate.names import MAX_NAME
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.model.workload.service import Service, version_id
from swarmpy.model.workload.task import Task
from swarmpy.parsing.pairs import merge_env

_PROXY_LABELS: Final = ("traefik.", "caddy")
"""The prefixes of the labels by which reverse proxies find their backends."""
_LOG_DRIVER: Final = LogDriver(name="json-file", options={"max-size": "100m", "max-file": "2"})
"""The job's log driver. The client may read the output from the log, and the service's driver might not keep it."""
_IDLE: Final = ("sh", "-c", "sleep 60 && while kill -0 -1 2>/dev/null; do sleep 1; done")
"""A command that gives the client a minute to connect, and then exits once the container has no other process.
`kill -0` only checks that processes exist."""


def run_spec(view: StoreView, service: Service, slot: int, command: Sequence[str]) -> ServiceSpec:
    """Return the spec of a job that runs a command on the node that has a replica's data.

    `view` must include the rows that are hidden from the caller.

    Args:
        slot: the replica; 0 for the first.

    Raises:
        SwarmError: INVALID_ARGUMENT; FAILED_PRECONDITION if the job could not get at the replica's data.
    """
    if not command or is_helper(service.name):
        raise invalid("name a service and a command, as in `swarmpy service run web -- ls`")
    tasks = [task for task in view.find(TASKS, "service_id", service.id) if task.desired_state is not TaskState.REMOVE]
    slot = slot or min((task.slot for task in tasks if task.slot), default=1)
    claims = claims_by(view, "service", service.name.casefold())
    if slot > 1 and slot not in {*(task.slot for task in tasks), *(claim.slot for claim in claims)}:
        raise precondition(f"service {service.name} has no replica {slot}: see `swarmpy service ps {service.name}`")
    placement = service.spec.task.placement
    # Drop the constraints that refer to other services. The job is a separate service, so such a constraint could keep
    # the job off the replica's node.
    rules = [text for text in placement.constraints if constraints.parse(text).key != constraints.SERVICE]
    if (node := _data_node(view, service, slot, tasks)) is not None:
        rules.append(f"node.id=={node.id}")
    placement = replace(placement, constraints=tuple(rules), volume_affinity=VolumeAffinity.NONE)
    spec = command_job(service, _free_name(view, service.name), command, placement, slot=slot)
    if slot > 1 and any(".Task.Slot" in mount.source for mount in spec.task.container.mounts):
        raise precondition(
            f"a mount of {service.name} uses .Task.Slot in a template expression, which `service run` cannot evaluate "
            f"for replica {slot}: use a plain {{{{.Task.Slot}}}} in the mount's source"
        )
    container = spec.task.container
    container = replace(container, labels=_without_proxy_labels(container.labels), tty=False, open_stdin=False)
    task = replace(spec.task, container=container, log_driver=_LOG_DRIVER)
    return replace(spec, labels=_without_proxy_labels(spec.labels), task=task)


def with_variables(spec: ServiceSpec, env: Sequence[str]) -> ServiceSpec:
    """Return a job's spec with `KEY=value` entries, which also replace variables that come from secrets."""
    container, names = spec.task.container, {entry.partition("=")[0] for entry in env}
    secrets = tuple(secret for secret in container.secrets if not (name := variable_name(secret)) or name not in names)
    container = replace(container, env=merge_env(container.env, env), secrets=secrets)
    return replace(spec, task=replace(spec.task, container=container))


def waiting_for_exec(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec of a job whose task only idles, so that an exec session can run the command in it."""
    container = replace(spec.task.container, command=_IDLE, args=(), stop_signal="SIGKILL")
    return replace(spec, task=replace(spec.task, container=container))


def _without_proxy_labels(labels: Mapping[str, str]) -> dict[str, str]:
    return {key: value for key, value in labels.items() if not key.startswith(_PROXY_LABELS)}


def _data_node(view: StoreView, service: Service, slot: int, tasks: Sequence[Task]) -> Node | None:
    """Return the node that has a replica's data; None means that any node will do.

    If the replica has mounts but no record of where their data is, return the node of its task.
    """
    version = view.get(SERVICE_VERSIONS, version_id(service.id, service.spec_version))
    assert version is not None, "each service has its version"
    replica = next_task(service, slot)
    node_ids = affinity_of(view, replica, version).node_ids
    if (group := volume_group(view, version)) is not None:
        node_ids = group.affinity(replica).node_ids or [claim.node_id for claim in group.data]
    if not node_ids and any(record.origin is not Origin.TMPFS for record in mounts_of(version.task).all):
        node_ids = sorted(task.node_id for task in tasks if task.is_wanted and task.node_id and task.slot in (0, slot))
    if not node_ids:
        return None
    node = view.get(NODES, node_ids[0])
    if node is None or not node.takes_tasks:
        name, reason = (node_ids[0], "removed") if node is None else (node.name, node.no_tasks_reason)
        raise precondition(
            f"node {name}, which has the data of {service.name}, takes no tasks because it is {reason}: "
            "see `swarmpy node ls`"
        )
    volumes = mounted_volumes(version, replica, node)
    require_stopped(view, volumes, node.id)
    for volume in volumes:
        if transfer := active_transfer(view, volume):
            raise precondition(f"the {transfer.kind} of volume {volume} has not ended: see `swarmpy volume transfers`")
    return node


def _free_name(view: StoreView, service_name: str) -> str:
    """Return `db-run1` or the next free name. Names are reused, so that the jobs' volume claims do not pile up."""
    suffixes = (f"-run{number}" for number in itertools.count(1))
    names = (service_name[: MAX_NAME - len(suffix)] + suffix for suffix in suffixes)
    taken = {version.name.casefold() for version in view.all(SERVICE_VERSIONS)}  # also while a removed job stops
    return next(name for name in names if name.casefold() not in taken)
