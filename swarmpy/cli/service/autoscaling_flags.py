"""The service flags for autoscaling and for scaling to zero."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.cli.flags.flag import Flag
from swarmpy.cli.flags.values import FlagValues
from swarmpy.model.autoscaling import AutoscalingPolicy
from swarmpy.model.manual_scaling import check_manual_scaling
from swarmpy.model.service import Service
from swarmpy.model.spec import ServiceSpec
from swarmpy.parsing.autoscaling import NO_TARGETS, SETTINGS, PolicyFields, parse_targets

AUTOSCALING_FLAGS: Final = (
    Flag(
        "scale-on",
        "TARGET",
        "Load for one task: cpu=PERCENT, requests=PER_SECOND, connections=NUMBER or none",
        many=True,
    ),
    Flag("replicas-min", "NUMBER", "Minimum number of tasks with --scale-on (default: 1)"),
    Flag("replicas-max", "NUMBER", "Maximum number of tasks with --scale-on"),
    Flag("scale-down-after", "DURATION", "How long the load must be lower before tasks are removed (default: 5m)"),
    Flag("idle-after", "DURATION|none", "Stop all tasks after this long without traffic; the next client starts them"),
)
_SETTINGS_BY_FLAG: Final = {
    "replicas-min": "min",
    "replicas-max": "max",
    "scale-down-after": "scale_down_after",
    "idle-after": "idle_after",
}


def apply_autoscaling_flags(spec: ServiceSpec, flags: FlagValues) -> ServiceSpec:
    """Return `spec` with its autoscaling policy changed. `--scale-on` replaces all targets; `none` also the bounds."""
    if not flags.any("scale-on", *_SETTINGS_BY_FLAG):
        return spec
    fields: PolicyFields = {}
    if flags.any("scale-on"):
        targets = {
            name: value for given in flags.parse_items("scale-on", parse_targets) for name, value in given.items()
        }
        fields = NO_TARGETS | targets
        if not targets:
            fields |= {
                "min_replicas": 0,
                "max_replicas": 0,
                "scale_down_after_s": AutoscalingPolicy().scale_down_after_s,
            }
    for flag, setting in _SETTINGS_BY_FLAG.items():
        fields |= flags.parse(flag, SETTINGS[setting]) or {}
    policy = replace(spec.autoscaling or AutoscalingPolicy(), **fields)
    return replace(spec, autoscaling=None if policy == AutoscalingPolicy() else policy)


def settle_replicas(service: Service, spec: ServiceSpec, flags: FlagValues) -> ServiceSpec:
    """Return a service's updated `spec`, with the autoscaler's last count if the update removes its targets.

    Raises:
        SwarmError: FAILED_PRECONDITION if `--replicas` would have no effect.
    """
    if flags.any("replicas"):
        check_manual_scaling(service.spec, spec)
    elif service.spec.follows_load and not spec.follows_load and service.desired_replicas:
        return replace(spec, mode=replace(spec.mode, replicas=service.desired_replicas))
    return spec
