"""Mapping from spec fields to command-line flags, so that validation errors name what the user typed."""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Final

from swarmpy.errors import InvalidSpecError, Problem

_PATH_SEGMENT: Final = re.compile(r"(?P<name>[a-z_]+)|\[(?:\d+|'(?P<item>[^']*)')\]")
_BROAD_FIELDS: Final = ("task", "task.container")
"""Field paths that cover too many flags to name one. They are dropped from the message."""

_FLAGS_BY_FIELD: Final = {
    "ports": ("publish",),
    "limits.nano_cpus": ("limit-cpu", "cpus"),
    "limits.memory_bytes": ("limit-memory", "memory"),
    "limits.pids": ("limit-pids", "pids-limit"),
    "reservations.nano_cpus": ("reserve-cpu",),
    "reservations.memory_bytes": ("reserve-memory",),
    "reservations.generic": ("generic-resource",),
    "placement.max_replicas": ("replicas-max-per-node",),
    "placement.preferences": ("placement-pref",),
    "mode.total_completions": ("replicas",),
    "schedule.cron": ("schedule",),
    "schedule.history": ("schedule-history-limit",),
    "release.canary_tasks": ("update-canary",),
    "release.canary_ratio": ("update-canary",),
    "release.canary_weight": ("update-canary-weight",),
    "release.promote_after_s": ("update-promote",),
    "release.max_error_ratio": ("update-max-errors",),
    "release.max_latency_s": ("update-max-latency",),
    "release.deadline_s": ("update-deadline",),
    "autoscaling": ("scale-on",),
    **{f"autoscaling.{target}": ("scale-on",) for target in ("cpu_ratio", "requests_per_s", "connections")},
    "autoscaling.min_replicas": ("replicas-min",),
    "autoscaling.max_replicas": ("replicas-max",),
    "before_update.command": ("before-update",),
    "healthcheck.test": ("health-cmd",),
    "readiness.test": ("ready-cmd",),
    "log_driver.name": ("log-driver",),
    "log_driver.options": ("log-opt",),
    "options": ("opt",),
    "isolation.device_rules": ("device-cgroup-rule",),
    "isolation.shm_bytes": ("shm-size",),
    "isolation.cgroup": ("cgroupns",),
    "isolation.seccomp": ("security-opt",),
    "isolation.apparmor": ("security-opt",),
    "dns_options": ("dns-option",),
    "hosts": ("host", "add-host"),
    "groups": ("group", "group-add"),
    "stop_grace_period_s": ("stop-grace-period", "stop-timeout"),
    "aux_addresses": ("aux-address",),
    "heartbeat_period_s": ("dispatcher-heartbeat",),
    "node_cert_expiry_s": ("cert-expiry",),
    "keep_old_snapshots": ("max-snapshots",),
    "remove_dead_managers_after_s": ("remove-dead-managers",),
    "default_addr_mask": ("default-addr-pool-mask-length",),
    "edge.http_port": ("route-http-port",),
    "edge.https_port": ("route-https-port",),
    "edge.constraints": ("route-constraint",),
    "edge.trusted_proxies": ("route-trusted-proxy",),
    "edge.acme_ca_pem": ("acme-ca",),
}
"""Flags whose names differ from their fields, keyed by the suffix of the field path."""


def replace_fields_with_flags(error: InvalidSpecError, flags: Collection[str]) -> InvalidSpecError:
    """Return the error with flag names in place of field paths. Fields without a matching flag are left as is."""

    def name(path: str) -> str:
        if path in _BROAD_FIELDS:
            return ""
        flag = flag_for_field(path, flags)
        return f"--{flag}" if flag else path

    return InvalidSpecError(Problem(name(path), message) for path, message in error.problems)


def flag_for_field(field: str, flags: Collection[str]) -> str:
    """Return the flag that sets a field, without dashes: `log-opt tag` for `task.log_driver.options['tag']`.

    Args:
        flags: the command's flag names. Update commands have `mount-add` instead of `mount`.
    """
    names: list[str] = []
    item = ""
    for segment in _PATH_SEGMENT.finditer(field):
        if not segment["name"]:  # the same flag sets all fields of an item
            item = f" {segment['item']}" if segment["item"] else ""
            break
        names.append(segment["name"])
    for length in (2, 1):
        end = names[-length:]
        for flag in (*_FLAGS_BY_FIELD.get(".".join(end), ()), *_derive_flag_names(end)):
            for known in (flag, f"{flag}-add"):
                if known in flags:
                    return known + item
    return ""


def _derive_flag_names(names: list[str]) -> tuple[str, str]:
    """Derive a flag name from a field path, and return it along with its singular form."""
    prefixes = {"healthcheck": "health", "readiness": "ready"}
    flag = "-".join(prefixes.get(name, name) for name in names).replace("_", "-").removesuffix("-s")
    return flag, flag.removesuffix("s")
