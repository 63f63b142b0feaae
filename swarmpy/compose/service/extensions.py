"""The keys under a Compose service's `x-swarmpy`: `update`, `before_update`, `autoscaling`, `backup`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from swarmpy.compose import values
from swarmpy.compose.diagnostics import StackDiagnostics
from swarmpy.compose.files.tree import YamlNode
from swarmpy.compose.service.container import child_mapping
from swarmpy.compose.service.plain_fields import with_plain_keys
from swarmpy.errors import invalid
from swarmpy.model.base import replace_fields
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.spec.rollout import RolloutPolicy, UpdateHook
from swarmpy.parsing import backup
from swarmpy.parsing.autoscaling import SETTINGS as AUTOSCALING_SETTINGS
from swarmpy.parsing.autoscaling import PolicyFields
from swarmpy.parsing.rollout import SETTINGS as ROLLOUT_SETTINGS
from swarmpy.parsing.rollout import RolloutFields

_USE_A_JOB: Final = "make the step a service, and depend on it with `condition: service_completed_successfully`"


def parse_rollout_policy(
    keys: dict[str, YamlNode], path: str, source_keys: dict[str, str], diagnostics: StackDiagnostics
) -> RolloutPolicy:
    """Parse a service's rollout policy. Record the Compose key of its before-update hook in `source_keys`."""
    update = child_mapping(child_mapping(keys, "x-swarmpy"), "update")
    fields: RolloutFields = {}
    for name, parse in ROLLOUT_SETTINGS.items():
        fields |= diagnostics.read(update, name, f"{path}.x-swarmpy.update", partial(_parse_setting, parse)) or {}
    if diagnostics.has_error_at(f"{path}.x-swarmpy.update"):
        fields = {}  # otherwise settings that depend on the invalid one would cause further errors
    return RolloutPolicy(**fields, before_update=_parse_hook(keys, path, source_keys, diagnostics))


def _parse_hook(
    keys: dict[str, YamlNode], path: str, source_keys: dict[str, str], diagnostics: StackDiagnostics
) -> UpdateHook | None:
    """Parse `x-swarmpy.before_update`, or its equivalents: Uncloud's `x-pre_deploy` and Compose's `pre_start`."""
    own, other = child_mapping(child_mapping(keys, "x-swarmpy"), "before_update"), child_mapping(keys, "x-pre_deploy")
    if own and other:
        diagnostics.error(
            keys["x-pre_deploy"], f"{path}.x-pre_deploy", "x-swarmpy.before_update is set too: remove one"
        )
    step = diagnostics.read(keys, "pre_start", path, _only_step)
    if not own and not other:
        return _parse_pre_start(step, path, source_keys, diagnostics) if step else None
    key = source_keys["release.before_update"] = "x-swarmpy.before_update" if own else "x-pre_deploy"
    if step:
        diagnostics.error(keys["pre_start"], f"{path}.pre_start", f"repeats {key}: remove one")
    source_keys["release.before_update.timeout_s"] = f"{key}.timeout"
    given, path = own or other, f"{path}.{key}"
    command = diagnostics.read(given, "command", path, values.command)
    return with_plain_keys(UpdateHook(), given, path, diagnostics, command=command)


def _only_step(node: YamlNode) -> dict[str, YamlNode] | None:
    steps = node.items
    if not all(isinstance(step.value, dict) and step.value for step in steps):
        raise invalid("must be a list of steps, such as `- command: ./migrate`")
    if len(steps) > 1:
        raise invalid(f"only one step is supported: join the commands with `sh -c`, or {_USE_A_JOB}")
    return steps[0].mapping if steps else None


def _parse_pre_start(
    step: dict[str, YamlNode], path: str, source_keys: dict[str, str], diagnostics: StackDiagnostics
) -> UpdateHook:
    key = source_keys["release.before_update"] = "pre_start[0]"
    path = f"{path}.{key}"
    for name, node in step.items():
        is_off = name == "per_replica" and not diagnostics.read(step, name, path, values.boolean)
        if name != "command" and not name.startswith("x-") and not is_off:
            message = (
                f"is not supported: the command runs once, with the service's settings; remove it, or {_USE_A_JOB}"
            )
            diagnostics.error(node, f"{path}.{name}", message)
    return replace_fields(UpdateHook(), command=diagnostics.read(step, "command", path, values.command))


def parse_autoscaling(keys: dict[str, YamlNode], path: str, diagnostics: StackDiagnostics) -> AutoscalingPolicy | None:
    """Parse a service's autoscaling policy; None if it has none or a setting is invalid."""
    given, path = child_mapping(child_mapping(keys, "x-swarmpy"), "autoscaling"), f"{path}.x-swarmpy.autoscaling"
    fields: PolicyFields = {}
    for name, parse in AUTOSCALING_SETTINGS.items():
        fields |= diagnostics.read(given, name, path, partial(_parse_setting, parse)) or {}
    policy = AutoscalingPolicy(**fields)
    return None if policy == AutoscalingPolicy() or diagnostics.has_error_at(path) else policy


def parse_backup(keys: dict[str, YamlNode], path: str, diagnostics: StackDiagnostics) -> BackupPolicy | None:
    """Parse a service's backup policy; None if it has none or a setting is invalid. `backup: {}` has the defaults."""
    extension, path = child_mapping(keys, "x-swarmpy"), f"{path}.x-swarmpy.backup"
    if "backup" not in extension:
        return None
    given = child_mapping(extension, "backup")
    fields: backup.PolicyFields = {}
    for name, parse in backup.SETTINGS.items():
        fields |= diagnostics.read(given, name, path, partial(_parse_setting, parse)) or {}
    for name, field in backup.COMMANDS.items():
        fields[field] = diagnostics.read(given, name, path, values.command) or ()
    for name in backup.LISTS:
        fields[name] = diagnostics.read(given, name, path, values.one_or_more) or ()
    if diagnostics.has_error_at(path) or backup.turns_backups_off(fields):
        return None
    return backup.with_settings(BackupPolicy(), fields)


def _parse_setting(parse: Callable[[str], PolicyFields], node: YamlNode) -> PolicyFields:
    return parse(values.text(node))
