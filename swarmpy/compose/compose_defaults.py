"""Rules that follow `docker compose up` rather than Docker Swarm. No I/O.

A service that is already deployed keeps its behavior, so that these rules break no running stack.
"""

from __future__ import annotations

from collections.abc import Collection

import msgspec

from swarmpy.compose.diagnostics import StackDiagnostics
from swarmpy.compose.files.tree import YamlNode
from swarmpy.compose.order import StackService
from swarmpy.compose.service.container import child_mapping
from swarmpy.model.allowlist.changes import with_fields
from swarmpy.model.spec.service_spec import FileDefaults, ServiceSpec
from swarmpy.model.states import RestartCondition, Runtime
from swarmpy.model.validate import validate_service
from swarmpy.model.workload.run_once import looks_like_default, sign_of_server, with_restart_condition


def with_restart_default(service: StackService, deployed: ServiceSpec | None) -> ServiceSpec:
    """Return the spec with the restart condition `on-failure` if the service may be meant to run once.

    Compose runs a service without a `restart` key once, whereas Docker Swarm's default would repeat a command such as a
    migration forever. A failed task is still restarted, because its database may not have been ready yet. A task that
    turns out to be a server is restarted too: see `swarmpy.model.workload.run_once`.

    A job that others await gets the condition `none` instead, since the deploy starts it once its dependencies are up.
    """
    spec, condition = service.spec, RestartCondition.ON_FAILURE
    if service.is_awaited and spec.mode.is_one_off:
        has_policy = "restart_policy" in child_mapping(_keys(service), "deploy")
        return spec if has_policy else with_restart_condition(spec, RestartCondition.NONE)
    if spec.omitted is not None and looks_like_default(spec):
        return msgspec.structs.replace(spec, omitted=msgspec.structs.replace(spec.omitted, has_restart_policy=True))
    if not _may_run_once(service) or (deployed is not None and deployed.task.restart.condition is not condition):
        return spec
    return with_restart_condition(spec, condition)


def with_file_defaults(
    service: StackService, deployed: ServiceSpec | None, dropped: tuple[str, ...], *, has_safe_defaults: bool
) -> ServiceSpec:
    """Return the spec with its `FileDefaults`, and with the deployed replica count if the file has never stated one.

    Args:
        dropped: the permissions that the service runs without.
    """
    spec, deploy = service.spec, child_mapping(_keys(service), "deploy")
    stated = spec.mode.replicas if "replicas" in deploy and deploy["replicas"].value not in (None, "") else None
    if deployed is None:
        is_undecided = has_safe_defaults and not (spec.mode.kind.is_job or _may_run_once(service))
    else:
        is_undecided = deployed.file_defaults.lacks_restart_policy
        scaled = with_fields(spec, deployed, ("mode.replicas",))
        is_left_out = stated is None and deployed.file_defaults.replicas is None
        if is_left_out and scaled != spec and not validate_service(scaled):  # such as a new `at_most_one`
            spec = scaled
    lacks_policy = is_undecided and "restart_policy" not in deploy
    return spec.with_file_defaults(FileDefaults(stated, lacks_policy, dropped_permissions=dropped))


def _may_run_once(service: StackService) -> bool:
    """Return whether a service may be a one-off command, such as a migration.

    Such a service has no restart policy, no sign of a server, and no setting that is meant for Docker Swarm.
    """
    keys = _keys(service)  # a `restart` key has already been rewritten as `deploy.restart_policy`
    return (
        service.spec.task.runtime is Runtime.CONTAINER
        and not (service.spec.mode.kind.is_job or sign_of_server(service.spec))
        and child_mapping(keys, "deploy").keys() <= {"resources"}
    )


def reject_essential_keys(
    services: Collection[StackService], deployed: Collection[str], found: StackDiagnostics
) -> None:
    """Record an error for each key of a new service that the stack relies on, but that a swarm would ignore.

    Args:
        deployed: the names of the services that exist.
    """
    for service in (service for service in services if service.spec.name not in deployed):
        keys, path = _keys(service), f"services.{service.short}"
        mode = keys.get("network_mode")
        if mode is not None and isinstance(mode.value, str) and (other := mode.value.partition(":")[2]):
            message = (
                f"services cannot share a network namespace: remove it, and connect to {other} and {service.short} by "
                f"name instead of localhost; if all traffic must pass through {other}, run both in one container"
            )
            found.error(mode, f"{path}.network_mode", message)


def _keys(service: StackService) -> dict[str, YamlNode]:
    assert service.node is not None, "everything in a converted stack has its node"
    return service.node.mapping
