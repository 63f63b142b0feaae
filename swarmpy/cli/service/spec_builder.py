"""Conversion of `service create` and `service update` flags to a `ServiceSpec`."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

import msgspec

from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.service.list_flags import NO_NETWORK_NAMES, apply_list_flags
from swarmpy.cli.service.mode import initial_mode
from swarmpy.cli.service.policy_flags import (
    apply_autoscaling_flags,
    apply_backup_flags,
    apply_rollout_policy_flags,
    apply_route_flags,
)
from swarmpy.cli.service.scalar_flags import apply_scalar_flags
from swarmpy.deploy.image_resolver import ResolveImagePolicy
from swarmpy.model.spec.service_spec import ContainerSpec, OmittedSettings, ServiceSpec, TaskSpec
from swarmpy.model.states import Runtime
from swarmpy.parsing.pairs import merge_env, parse_env, read_env_file
from swarmpy.registry.names import generate_service_name

NON_SPEC_FLAGS: Final = ("allow-regressions", "detach", "no-backup", "no-resolve-image", "quiet", "resolve-image")
"""Flags that do not affect the spec."""


def build_spec(
    flags: FlagValues, arguments: tuple[str, ...], environ: Mapping[str, str], *, suffix: str
) -> ServiceSpec:
    """Build the spec of a new service.

    Args:
        arguments: `IMAGE [COMMAND...]`, or just the command with `--process`.
        environ: supplies the value for `--env KEY` without a value.
        suffix: makes the generated name unique if `--name` is not given.
    """
    mode = initial_mode(flags)
    if flags.enabled("process"):
        task = TaskSpec(runtime=Runtime.PROCESS, container=ContainerSpec(args=arguments))
    else:
        task = TaskSpec(container=ContainerSpec(image=arguments[0], args=arguments[1:]))
    name = flags.text("name") or generate_service_name(arguments[0], suffix)
    spec = _with_env_files(ServiceSpec(name=name, task=task, mode=mode, omitted=OmittedSettings()), flags, environ)
    return _apply_common_flags(apply_list_flags(spec, flags, environ), flags)


def update_spec(
    spec: ServiceSpec, flags: FlagValues, environ: Mapping[str, str], networks: Mapping[str, str] = NO_NETWORK_NAMES
) -> ServiceSpec:
    """Return `spec` with the `service update` flags applied.

    Args:
        networks: network names by ID; only needed for the network flags.
    """
    if flags.any("image") and spec.task.runtime is Runtime.PROCESS:
        raise usage_error(f"service {spec.name} runs host processes and has no image: change its command with --args")
    changed = apply_list_flags(spec, flags, environ, added="-add", removed="-rm", networks=networks)
    spec = _apply_common_flags(changed, flags)
    if flags.enabled("force"):
        task = msgspec.structs.replace(spec.task, force_update=spec.task.force_update + 1)
        spec = msgspec.structs.replace(spec, task=task)
    return spec


def _apply_common_flags(spec: ServiceSpec, flags: FlagValues) -> ServiceSpec:
    for apply in (
        apply_route_flags,
        apply_scalar_flags,
        apply_rollout_policy_flags,
        apply_autoscaling_flags,
        apply_backup_flags,
    ):
        spec = apply(spec, flags)
    return spec


def _with_env_files(spec: ServiceSpec, flags: FlagValues, environ: Mapping[str, str]) -> ServiceSpec:
    env: tuple[str, ...] = ()
    for file in flags.items("env-file"):
        env = merge_env(env, parse_env(read_env_file(Path(file)), environ))
    container = msgspec.structs.replace(spec.task.container, env=env)
    return msgspec.structs.replace(spec, task=msgspec.structs.replace(spec.task, container=container))


def parse_resolve_policy(flags: FlagValues, default: ResolveImagePolicy) -> ResolveImagePolicy:
    """Return the policy selected by `--resolve-image` or `--no-resolve-image`."""
    if not flags.enabled("no-resolve-image"):
        chosen = flags.choice("resolve-image", ResolveImagePolicy)
        return default if chosen is None else chosen
    if flags.any("resolve-image"):
        raise usage_error("--no-resolve-image and --resolve-image are mutually exclusive")
    return ResolveImagePolicy.NEVER
