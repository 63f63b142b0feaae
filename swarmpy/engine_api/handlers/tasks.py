"""Swarm task endpoints."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from aiohttp import web
from msgspec.structs import replace

from swarmpy.client.selection import TaskFilter
from swarmpy.client.tasks import EVERY_TASK
from swarmpy.docker_json.extension_fields import to_docker_spec
from swarmpy.docker_json.filters import matches_labels
from swarmpy.docker_json.fragments import port_document
from swarmpy.docker_json.service import spec_document
from swarmpy.docker_json.task import attachments_document, port_status, task_document
from swarmpy.engine_api import container_ids, queries
from swarmpy.engine_api.call import ApiCall, json_response
from swarmpy.engine_api.errors import replace_error
from swarmpy.engine_api.handlers.services import send_logs
from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import PublishMode
from swarmpy.model.networking.network import Network
from swarmpy.model.states import Runtime, TaskState, UpdateState, enum_name
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

FILTERS: Final = ("_up-to-date", "desired-state", "id", "label", "name", "node", "runtime", "service")


async def list_tasks(call: ApiCall) -> web.Response:
    filters = call.filters(FILTERS)
    queries.check_filter_values("desired-state", filters["desired-state"], map(enum_name, TaskState))
    services = _filter_services([service.service for service in await call.client.services.list()], filters)
    nodes = {node.id: node.name for node in await call.client.nodes.list()} if filters["node"] else {}
    node_ids = queries.resolve_refs(filters["node"], nodes, "node")
    if not services:
        return json_response([])
    is_narrowed = bool(filters["service"] or filters["label"])
    tasks = await call.client.tasks.list(TaskFilter(service_ids=tuple(services)) if is_narrowed else EVERY_TASK)
    networks = {network.id: network for network in await call.client.networks.list()}
    is_waiting_client = any(map(queries.parse_bool, filters["_up-to-date"]))
    templates: dict[str, dict[str, Any]] = {}
    rows = []
    for task in tasks:
        service = services.get(task.service_id)
        if (
            service is None
            or (node_ids and task.node_id not in node_ids)
            or not _matches_filters(task, service, filters)
        ):
            continue
        if task.service_version_id not in templates:
            try:
                templates[task.service_version_id] = await _template(call, task, service)
            except SwarmError as error:
                if error.code is not Code.NOT_FOUND:
                    raise
                continue  # the task was deleted after it was listed
        rows.append(
            full_task_document(
                _with_zero_based_slot(task) if is_waiting_client else task,
                service,
                templates[task.service_version_id],
                networks,
            )
        )
    return json_response(rows)


def _with_zero_based_slot(task: Task) -> Task:
    """Return the task with its slot numbered as in Docker, where the slots of a job start at 0.

    This is only for clients that wait for a service (they use the `_up-to-date` filter), because they count job slots
    from 0. Other clients see the slot that is in the task's name.
    """
    return replace(task, slot=task.slot - 1) if task.iteration and task.slot else task


def _filter_services(services: Iterable[Service], filters: queries.Filters) -> dict[str, Service]:
    """Return the services that match the `service` and `label` filters, by ID."""
    known = {service.id: service for service in services}
    named = queries.resolve_refs(
        filters["service"], {service.id: service.name for service in known.values()}, "service"
    )
    return {
        service_id: service
        for service_id, service in known.items()
        if (not named or service_id in named) and matches_labels(service.spec.labels, filters["label"])
    }


def _matches_filters(task: Task, service: Service, filters: queries.Filters) -> bool:
    """Return whether a task matches the task-level filters."""
    tests: Mapping[str, Callable[[str], bool]] = {
        "_up-to-date": lambda value: not queries.parse_bool(value) or _is_up_to_date(task, service),
        "desired-state": lambda value: enum_name(task.desired_state) == value,
        "id": task.id.startswith,
        "name": f"{service.name}.{task.slot}.{task.id}".startswith,
    }
    return all(not filters[key] or any(map(test, filters[key])) for key, test in tests.items())


def _is_up_to_date(task: Task, service: Service) -> bool:
    """Return whether a task runs the service's current version, or a finished update kept the task running."""
    is_finished = service.update_status.state in (UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED)
    return task.spec_version == service.spec_version or (is_finished and task.is_wanted and not task.iteration)


async def _template(call: ApiCall, task: Task, service: Service) -> dict[str, Any]:
    """Return the `Spec` and `Labels` of a task. The spec comes from the service version that created the task."""
    spec = service.spec
    if task.spec_version != service.spec_version:
        spec = replace(spec, task=await call.engine.task_specs.get(call.client, task))
    return {"Spec": to_docker_spec(spec_document(spec))["TaskTemplate"], "Labels": dict(spec.labels)}


def full_task_document(
    task: Task, service: Service, template: Mapping[str, Any], networks: Mapping[str, Network]
) -> dict[str, Any]:
    """Return a task's document, including its spec, container status and network attachments."""
    document = task_document(task)
    ports = port_status(task, service.endpoint.ports)
    if task.state is TaskState.RUNNING and not task.networks:
        # Docker would attach this task to the `ingress` network, in which Prometheus finds a target for each published
        # port. There is no such network, so list the ports here, which makes the node's address the target.
        ingress = [port for port in service.endpoint.ports if port.mode is PublishMode.INGRESS and port.published]
        ports = {"Ports": [*ports.get("Ports", ()), *map(port_document, ingress)]} if ingress else ports
    status = {"Message": "", **document["Status"], "PortStatus": ports, "ContainerStatus": None}
    if template["Spec"]["Runtime"] == enum_name(Runtime.CONTAINER):
        status["ContainerStatus"] = {
            "ContainerID": container_ids.to_docker_id(task.id),
            "PID": task.pid,
            "ExitCode": task.exit_code or 0,
        }
    attachments = attachments_document(task, networks)
    changed = {"UpdatedAt": status["Timestamp"], "Status": status, "NetworksAttachments": attachments}
    return {**document, **template, **changed}


async def _path_task(call: ApiCall) -> Task:
    ref = call.path_param("id")
    with replace_error(Code.NOT_FOUND, 404, f"task {ref} not found"):
        return (await call.client.tasks.get(ref))[0]


async def inspect(call: ApiCall) -> web.Response:
    task = await _path_task(call)
    service = (await call.client.services.get(task.service_id)).service
    networks = {network.id: network for network in await call.client.networks.list()}
    return json_response(full_task_document(task, service, await _template(call, task, service), networks))


async def logs(call: ApiCall) -> web.StreamResponse:
    task = await _path_task(call)
    service = (await call.client.services.get(task.service_id)).service
    return await send_logs(call, service, task.id)
