"""Mapping from service spec fields to Compose keys, so that errors name the key that the user wrote."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from swarmpy.errors import InvalidSpecError, Problem
from swarmpy.model.spec import ServiceSpec

_CONTAINER: Final = {
    **{name: name for name in ("image", "user", "hostname", "labels", "tty", "init", "read_only", "stop_signal")},
    **{name: name for name in ("healthcheck", "dns", "dns_search", "cap_add", "cap_drop", "sysctls", "ulimits")},
    **{name: name for name in ("oom_score_adj", "secrets", "configs")},
    "": "",
    "open_stdin": "stdin_open",
    "command": "entrypoint",
    "args": "command",
    "env": "environment",
    "workdir": "working_dir",
    "groups": "group_add",
    "stop_grace_period_s": "stop_grace_period",
    "drain_timeout_s": "x-swarmpy.drain_timeout",
    "readiness": "x-swarmpy.readiness",
    "hosts": "extra_hosts",
    "dns_options": "dns_opt",
    "mounts": "volumes",
    "isolation": "",
    **{f"isolation.{name}": name for name in ("privileged", "devices", "pid", "ipc", "uts", "cgroup")},
    **{f"isolation.{name}": "security_opt" for name in ("no_new_privileges", "seccomp", "apparmor")},
    "isolation.device_rules": "device_cgroup_rules",
    "isolation.shm_bytes": "shm_size",
}
_KEYS: Final[Mapping[str, str]] = {
    **{f"task.container.{name}".rstrip("."): key for name, key in _CONTAINER.items()},
    **dict.fromkeys(("", "name"), ""),
    "labels": "deploy.labels",
    "mode": "deploy.mode",
    "mode.kind": "deploy.mode",
    "mode.replicas": "deploy.replicas",
    "mode.total_completions": "deploy.replicas",
    "mode.max_concurrent": "x-swarmpy.max_concurrent",
    **dict.fromkeys(("mode.schedule", "mode.schedule.cron"), "x-swarmpy.schedule"),
    "mode.schedule.history": "x-swarmpy.schedule.history_limit",
    "update": "deploy.update_config",
    "rollback": "deploy.rollback_config",
    "endpoint": "deploy.endpoint_mode",
    "endpoint.ports": "ports",
    "routes": "x-swarmpy.routes",
    "release": "x-swarmpy.update",
    **dict.fromkeys(("release.canary_tasks", "release.canary_ratio"), "x-swarmpy.update.canary"),
    "release.promote_after_s": "x-swarmpy.update.promote",
    "release.max_error_ratio": "x-swarmpy.update.max_errors",
    "release.before_update": "x-swarmpy.before_update",
    "autoscaling": "x-swarmpy.autoscaling",
    "autoscaling.min_replicas": "x-swarmpy.autoscaling.min",
    "autoscaling.max_replicas": "x-swarmpy.autoscaling.max",
    "autoscaling.cpu_ratio": "x-swarmpy.autoscaling.cpu",
    "autoscaling.requests_per_s": "x-swarmpy.autoscaling.requests",
    "task.limits": "deploy.resources.limits",
    "task.reservations": "deploy.resources.reservations",
    "task.restart": "deploy.restart_policy",
    "task.placement": "deploy.placement",
    "task.placement.max_replicas": "deploy.placement.max_replicas_per_node",
    "task.networks": "networks",
    "task.runtime": "x-swarmpy.runtime",
    "task.log_driver": "logging",
    "task.log_driver.name": "logging.driver",
}
"""Compose keys by spec field path. Nested fields that are not listed keep their names under the parent's key."""


_MAX_FIELD_LENGTH: Final = 1024
_RESOURCE_KEYS: Final = {"nano_cpus": "cpus", "memory_bytes": "memory", "generic": "generic_resources"}
_NESTED_FIELD: Final = re.compile(r"(?:task|endpoint|update|rollback|mode|release|autoscaling)\b")
_STEP: Final = re.compile(r"\.?(?:(?P<name>\w+)|\[(?P<number>\d+)\]|\[(?P<quote>['\"])(?P<item>.*?)(?P=quote)\])")


def compose_key(field: str, spec: ServiceSpec, source_keys: Mapping[str, str]) -> str:
    """Return the Compose key for a spec field: `logging.options.tag` for `task.log_driver.options['tag']`.

    Args:
        source_keys: the actual keys of fields that have several possible sources, such as `tmpfs[0]` for
            `task.container.mounts[2]`.
    """
    field = field[:_MAX_FIELD_LENGTH]  # it may contain an arbitrarily long name
    steps = list(_STEP.finditer(field))
    for origin in reversed([field[: step.end()] for step in steps]):
        if origin in source_keys and (field == origin or field.startswith(f"{origin}.")):
            return source_keys[origin] + field.removeprefix(origin)
    known, count = "", 0
    for number, step in enumerate(steps, 1):
        path = ".".join(step["name"] or "?" for step in steps[:number])
        if path in _KEYS:
            known, count = path, number
    key = _KEYS[known]
    for step in steps[count:]:
        if known == "task.container.env" and step["number"]:
            key += f".{spec.task.container.env[int(step['number'])].partition('=')[0]}"
        elif step["number"]:
            key += f"[{step['number']}]"
        else:
            name = step["item"] or step["name"]
            key += f".{_RESOURCE_KEYS.get(name, name.removesuffix('_s'))}"
    return key.lstrip(".")


def with_compose_keys(error: InvalidSpecError, spec: ServiceSpec) -> InvalidSpecError:
    """Replace field paths with Compose keys in a manager's validation error. An older manager may reject more."""
    return InvalidSpecError(
        Problem(compose_key(path, spec, {}) if _NESTED_FIELD.match(path) else path, message)
        for path, message in error.problems
    )
