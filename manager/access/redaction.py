"""Rows as viewers get them: without the values that commonly hold passwords, and without program output."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from msgspec.structs import replace

from swarmpy.model.config import Config
from swarmpy.model.history import HistoryEntry
from swarmpy.model.service import Service, ServiceVersion
from swarmpy.model.spec import ContainerSpec, Healthcheck, ServiceSpec, TaskSpec

HIDDEN: Final = "<hidden>"


def redact(row: Any) -> Any:
    """Return a row without environment values, commands, driver options, config data and a hook's output."""
    match row:
        case Service():
            hook_run = row.hook_run and replace(row.hook_run, last_lines=())
            previous = row.previous_spec and _redact_spec(row.previous_spec)
            return replace(row, spec=_redact_spec(row.spec), previous_spec=previous, hook_run=hook_run)
        case ServiceVersion():
            return replace(row, task=_redact_task(row.task))
        case HistoryEntry():
            return replace(row, spec=_redact_spec(row.spec))
        case Config():
            return replace(row, spec=replace(row.spec, data=b""))
    return row


def _redact_spec(spec: ServiceSpec) -> ServiceSpec:
    release = spec.release
    if release.before_update is not None:
        release = replace(release, before_update=replace(release.before_update, command=(HIDDEN,)))
    return replace(spec, task=_redact_task(spec.task), release=release)


def _redact_task(task: TaskSpec) -> TaskSpec:
    log_driver = task.log_driver
    if log_driver.options:
        log_driver = replace(log_driver, options=_redact_values(log_driver.options))
    return replace(task, container=_redact_container(task.container), log_driver=log_driver)


def _redact_container(container: ContainerSpec) -> ContainerSpec:
    return replace(
        container,
        command=container.command and (HIDDEN,),
        args=container.args and (HIDDEN,),
        env=container.env and tuple(f"{entry.partition('=')[0]}={HIDDEN}" for entry in container.env),
        healthcheck=container.healthcheck and _redact_check(container.healthcheck),
        readiness=container.readiness and _redact_check(container.readiness),
        mounts=container.mounts
        and tuple(replace(mount, driver_options=_redact_values(mount.driver_options)) for mount in container.mounts),
    )


def _redact_check(check: Healthcheck) -> Healthcheck:
    return replace(check, test=(check.test[0], HIDDEN)) if len(check.test) > 1 else check


def _redact_values(options: Mapping[str, str]) -> dict[str, str]:
    return dict.fromkeys(options, HIDDEN)
