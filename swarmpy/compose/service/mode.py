"""The mode of a Compose service: `deploy.mode`, replicas and job settings."""

from __future__ import annotations

from typing import Final

from swarmpy.compose import values
from swarmpy.compose.diagnostics import StackDiagnostics
from swarmpy.compose.service.container import Keys, child_mapping
from swarmpy.model.base import replace_fields
from swarmpy.model.spec.service_spec import (
    OmittedSettings,
    Schedule,
    ServiceMode,
    ServiceSpec,
    UpdateConfig,
    with_replicas,
)
from swarmpy.model.states import ConcurrencyPolicy, ModeKind, UpdateOrder
from swarmpy.parsing.normalization import exclusive_port

_SCHEDULE: Final = ("cron", "timezone", "concurrency", "history_limit")


def parse_service_mode(keys: Keys, path: str, diagnostics: StackDiagnostics) -> ServiceMode:
    """Parse a service's mode. Spec validation later checks that the settings suit that mode."""
    deploy, extension = child_mapping(keys, "deploy"), child_mapping(keys, "x-swarmpy")
    kind = diagnostics.read(deploy, "mode", f"{path}.deploy", values.choice(ModeKind))
    replicas = diagnostics.read(deploy, "replicas", f"{path}.deploy", values.integer())
    return replace_fields(
        with_replicas(ServiceMode(kind=kind or ModeKind.REPLICATED), 1 if replicas is None else replicas),
        max_concurrent=diagnostics.read(extension, "max_concurrent", f"{path}.x-swarmpy", values.integer()),
        timeout_s=diagnostics.read(extension, "timeout", f"{path}.x-swarmpy", values.duration_s),
        schedule=_parse_schedule(extension, f"{path}.x-swarmpy", diagnostics),
    )


def omitted_settings(keys: Keys) -> OmittedSettings:
    """Return the update settings that a service leaves to the swarm's defaults."""
    deploy = child_mapping(keys, "deploy")
    update, rollback = child_mapping(deploy, "update_config"), child_mapping(deploy, "rollback_config")
    return OmittedSettings(
        update_order=not _is_set(update, "order"),
        update_failure_action=not _is_set(update, "failure_action"),
        rollback_order=not _is_set(rollback, "order"),
        is_image_built=_is_set(keys, "build"),
    )


def _is_set(keys: Keys, name: str) -> bool:
    return name in keys and keys[name].value not in (None, "")


def force_stop_first(spec: ServiceSpec, deploy: Keys, path: str, diagnostics: StackDiagnostics) -> ServiceSpec:
    """Change start-first to stop-first, with a warning, if a new task would need the old task's host port.

    Docker accepts such a service, but its updates hang forever.
    """
    fixed = exclusive_port(spec)
    for field in ("update", "rollback") if fixed else ():
        config: UpdateConfig = getattr(spec, field)
        if config.order is UpdateOrder.START_FIRST:
            key = f"{field}_config"
            message = f"is treated as stop-first: two tasks on one node cannot both publish port {fixed}"
            diagnostics.warn(child_mapping(deploy, key)["order"], f"{path}.{key}.order", message)
            spec = replace_fields(spec, **{field: replace_fields(config, order=UpdateOrder.STOP_FIRST)})
    return spec


def _parse_schedule(extension: Keys, path: str, diagnostics: StackDiagnostics) -> Schedule | None:
    """Parse a job's `x-swarmpy.schedule`: a cron expression, or a mapping with `cron` and further options."""
    if "schedule" not in extension:
        return None
    node = extension["schedule"]
    if not isinstance(node.value, dict):
        cron = diagnostics.read(extension, "schedule", path, values.text)
        return None if cron is None else Schedule(cron=cron)
    keys, path = node.mapping, f"{path}.schedule"
    for name in keys.keys() - set(_SCHEDULE):
        fix = "put it beside `schedule`" if name == "timeout" else f"use {', '.join(_SCHEDULE)}"
        diagnostics.error(keys[name], f"{path}.{name}", f"is not a schedule key: {fix}")
    if "cron" not in keys:
        diagnostics.error(node, path, "needs cron, such as '*/5 * * * *'")
    return replace_fields(
        Schedule(cron=diagnostics.read(keys, "cron", path, values.text) or ""),
        timezone=diagnostics.read(keys, "timezone", path, values.text),
        concurrency=diagnostics.read(keys, "concurrency", path, values.choice(ConcurrencyPolicy)),
        history=diagnostics.read(keys, "history_limit", path, values.integer(lowest=1)),
    )
