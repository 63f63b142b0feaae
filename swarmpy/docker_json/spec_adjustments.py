"""Adjustments of service specs that Docker's engine accepts and our validation would refuse. Pure.

A refusal in the middle of `docker stack deploy` leaves half a stack. So these settings are changed or dropped with a
warning, with the same result as `swarmpy stack deploy` gives for the same file.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from msgspec.structs import replace

from swarmpy.model.logs.log_options import DRIVERS
from swarmpy.model.spec.kernel import is_namespaced
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    Healthcheck,
    LogDriver,
    Mount,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.model.states import FailureAction, UpdateOrder
from swarmpy.model.validate.isolation import MAX_DNS_SERVERS, is_hostname
from swarmpy.model.validate.names import check_alias
from swarmpy.parsing.normalization import exclusive_port, normalize_log_driver, normalize_user, normalize_volume_options


class ServiceSpecWithWarnings(NamedTuple):
    spec: ServiceSpec
    warnings: list[str]


def adjust_spec(spec: ServiceSpec) -> ServiceSpecWithWarnings:
    """Return a Docker client's service spec adjusted so that it passes validation, and a warning for each change."""
    warnings: list[str] = []
    spec = _adjust_rollouts(replace(spec, task=_adjust_task(spec.task, warnings)), warnings)
    if spec.mode.kind.is_global and spec.task.placement.max_replicas:
        warnings.append("max replicas per node is ignored: a global service has one task on each node")
        spec = replace(spec, task=replace(spec.task, placement=replace(spec.task.placement, max_replicas=0)))
    return ServiceSpecWithWarnings(spec, warnings)


def _adjust_rollouts(spec: ServiceSpec, warnings: list[str]) -> ServiceSpec:
    if spec.mode.kind.is_job and spec.rollback != UpdateConfig():
        warnings.append("the rollback config is ignored: jobs have no rolling updates")
        return replace(spec, rollback=UpdateConfig())
    if spec.rollback.failure_action is FailureAction.ROLLBACK:
        warnings.append("the rollback failure action is changed to pause: a rollback cannot be rolled back")
        spec = replace(spec, rollback=replace(spec.rollback, failure_action=FailureAction.PAUSE))
    if (port := exclusive_port(spec)) and UpdateOrder.START_FIRST in (spec.update.order, spec.rollback.order):
        warnings.append(f"start-first is changed to stop-first: two tasks on one node cannot both publish port {port}")
        update, rollback = (replace(config, order=UpdateOrder.STOP_FIRST) for config in (spec.update, spec.rollback))
        spec = replace(spec, update=update, rollback=rollback)
    return spec


def _adjust_task(task: TaskSpec, warnings: list[str]) -> TaskSpec:
    driver = replace(task.log_driver, name=normalize_log_driver(task.log_driver.name))
    if driver.name and driver.name not in DRIVERS:
        warnings.append(f"log driver {driver.name} is not supported: the logs stay on the nodes")
        driver = LogDriver()
    networks = tuple(
        replace(
            network,
            aliases=_filter_valid(
                network.aliases, lambda name: not any(check_alias("", name)), "network alias", warnings
            ),
        )
        for network in task.networks
    )
    return replace(task, container=_adjust_container(task.container, warnings), log_driver=driver, networks=networks)


def _adjust_container(container: ContainerSpec, warnings: list[str]) -> ContainerSpec:
    hostname = _filter_valid(filter(None, [container.hostname]), is_hostname, "hostname", warnings)
    sysctls = _filter_valid(container.sysctls, is_namespaced, "sysctl for a container", warnings)
    names = [entry.partition("=")[0] for entry in container.env]
    valid = set(
        _filter_valid(names, lambda name: not any(map(str.isspace, name)), "environment variable name", warnings)
    )
    if container.dns[MAX_DNS_SERVERS:]:
        warnings.append(f"only the first {MAX_DNS_SERVERS} DNS servers are used")
    check = container.healthcheck
    if check is not None and check.test == ("CMD-SHELL", ""):
        warnings.append("the health check is empty, so nothing is checked")
        check = Healthcheck(test=("NONE",))
    return replace(
        container,
        hostname="".join(hostname),
        user=normalize_user(container.user),
        env=tuple(entry for entry, name in zip(container.env, names, strict=True) if name in valid),
        hosts=_filter_valid(container.hosts, _is_host_entry, "extra host", warnings),
        dns=container.dns[:MAX_DNS_SERVERS],
        sysctls={name: container.sysctls[name] for name in sysctls},
        healthcheck=check,
        mounts=tuple(_adjust_mount(mount, warnings) for mount in container.mounts),
    )


def _is_host_entry(entry: str) -> bool:
    name, _, address = entry.partition(":")
    return bool(address) and is_hostname(name)


def _adjust_mount(mount: Mount, warnings: list[str]) -> Mount:
    if mount.driver:
        return mount
    if "size" in mount.driver_options:
        warnings.append(f"the size of volume {mount.source} is ignored: local volumes have no quota")
    return replace(mount, driver_options=normalize_volume_options(mount.driver_options))


def _filter_valid(
    items: Iterable[str], is_valid: Callable[[str], bool], what: str, warnings: list[str]
) -> tuple[str, ...]:
    """Return the valid items, and warn of the others."""
    checked = [(item, is_valid(item)) for item in items]
    warnings += [f"{item!r} is ignored: it is not a valid {what}" for item, ok in checked if not ok]
    return tuple(item for item, ok in checked if ok)
