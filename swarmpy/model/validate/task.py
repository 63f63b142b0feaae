"""Validation of a task template: runtime, resources, restart policy, placement and logging."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from swarmpy.errors import Problem, SwarmError
from swarmpy.model.cluster import constraints
from swarmpy.model.logs import log_options
from swarmpy.model.spec.service_spec import LogDriver, Placement, PortSpec, Resources, RestartPolicy, TaskSpec
from swarmpy.model.validate.checks import (
    MIN_MEMORY_BYTES,
    MIN_NANO_CPUS,
    check_at_least,
    check_duration,
    unsupported_problem,
)
from swarmpy.model.validate.container import check_container
from swarmpy.model.validate.network import check_networks, reject_standalone_options
from swarmpy.util import units

_KIND: Final = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*", re.ASCII)
_PLATFORM: Final = re.compile(r"[a-z0-9]+(?:/[a-z0-9_]+)?")


def check_task(task: TaskSpec, ports: tuple[PortSpec, ...]) -> Iterator[Problem]:
    """Check a task template. Health checks may probe the target ports in `ports`."""
    yield from check_container("task.container", task.container, task.runtime, ports)
    yield from _check_resources("task.limits", task.limits)
    yield from _check_resources("task.reservations", task.reservations)
    yield from _check_reservations_within_limits(task)
    yield from _check_restart_policy(task.restart)
    yield from _check_placement(task.placement)
    yield from check_networks(task.networks, ports)
    yield from reject_standalone_options(task.networks)
    yield from check_log_driver("task.log_driver", task.log_driver)
    yield from check_at_least("task.force_update", task.force_update, 0)


def _check_resources(path: str, resources: Resources) -> Iterator[Problem]:
    if resources.nano_cpus and resources.nano_cpus < MIN_NANO_CPUS:
        yield Problem(f"{path}.nano_cpus", f"{resources.nano_cpus / 1e9:g} CPUs is too little: use 0.001 or more")
    if resources.memory_bytes and resources.memory_bytes < MIN_MEMORY_BYTES:
        yield Problem(f"{path}.memory_bytes", f"{resources.memory_bytes} bytes is too little: use 4MiB or more")
    yield from check_at_least(f"{path}.pids", resources.pids, 0, "0 is no limit")
    for kind, amount in sorted(resources.generic.items()):
        if path == "task.limits":
            yield Problem(f"{path}.generic", f"{kind} cannot be limited: reserve it")
        elif amount < 0 or _KIND.fullmatch(kind) is None:
            yield Problem(
                f"{path}.generic",
                f"{kind!r}: {amount} is not a resource kind with a non-negative count, such as gpu: 1",
            )


def _check_reservations_within_limits(task: TaskSpec) -> Iterator[Problem]:
    limits, reservations = task.limits, task.reservations
    if reservations.pids:
        yield Problem("task.reservations.pids", "cannot be reserved: use a limit")
    if 0 < limits.memory_bytes < reservations.memory_bytes:
        yield Problem(
            "task.limits.memory_bytes",
            f"the limit of {units.human_bytes(limits.memory_bytes)} is below the reservation of "
            f"{units.human_bytes(reservations.memory_bytes)}: raise the limit or reserve less",
        )


def _check_restart_policy(policy: RestartPolicy) -> Iterator[Problem]:
    if policy.delay_s is not None:
        yield from check_duration("task.restart.delay_s", policy.delay_s)
    yield from check_at_least("task.restart.max_attempts", policy.max_attempts, 0, "0 is no limit")
    yield from check_duration("task.restart.window_s", policy.window_s)


def _check_placement(placement: Placement) -> Iterator[Problem]:
    for number, text in enumerate(placement.constraints):
        try:
            constraints.parse(text)
        except SwarmError as error:
            yield Problem(f"task.placement.constraints[{number}]", error.message)
    for number, text in enumerate(placement.preferences):
        try:
            constraints.spread_key(text)
        except SwarmError as error:
            yield Problem(f"task.placement.preferences[{number}]", error.message)
    yield from check_at_least("task.placement.max_replicas", placement.max_replicas, 0, "0 is no limit")
    for number, platform in enumerate(placement.platforms):
        if _PLATFORM.fullmatch(platform) is None:
            yield Problem(
                f"task.placement.platforms[{number}]",
                f"{platform!r} is not a platform: write os/arch, such as linux/amd64",
            )


def check_log_driver(path: str, driver: LogDriver) -> Iterator[Problem]:
    if driver.name and driver.name not in log_options.DRIVERS:
        yield unsupported_problem(f"{path}.name", f"the log driver {driver.name!r} is")
        return
    for option, fault in log_options.find_problems(driver):
        yield Problem(f"{path}.options{f'[{option!r}]' if option else ''}", fault)
