"""The release policy of a Compose service: `x-swarmpy.update`, and the hook."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from swarmpy.model.release import ReleasePolicy, UpdateHook
from swarmpy.parsing.release import SETTINGS, ReleaseFields
from swarmpy.stack import values
from swarmpy.stack.diagnostics import StackDiagnostics
from swarmpy.stack.files.tree import YamlNode
from swarmpy.stack.service.container import child_mapping, replace_fields


def parse_release(
    keys: dict[str, YamlNode], path: str, source_keys: dict[str, str], diagnostics: StackDiagnostics
) -> ReleasePolicy:
    """Parse a service's release policy, recording the hook's key in `source_keys`."""
    update = child_mapping(child_mapping(keys, "x-swarmpy"), "update")
    fields: ReleaseFields = {}
    for name, parse in SETTINGS.items():
        fields |= diagnostics.read(update, name, f"{path}.x-swarmpy.update", partial(_parse_setting, parse)) or {}
    if diagnostics.has_error_at(f"{path}.x-swarmpy.update"):
        fields = {}  # or the valid settings would be reported for lacking the invalid one
    return ReleasePolicy(**fields, before_update=_parse_hook(keys, path, source_keys, diagnostics))


def _parse_setting(parse: Callable[[str], ReleaseFields], node: YamlNode) -> ReleaseFields:
    return parse(values.text(node))


def _parse_hook(
    keys: dict[str, YamlNode], path: str, source_keys: dict[str, str], diagnostics: StackDiagnostics
) -> UpdateHook | None:
    """Parse `x-swarmpy.before_update`, or `x-pre_deploy`, which is Uncloud's name for it."""
    own, other = child_mapping(child_mapping(keys, "x-swarmpy"), "before_update"), child_mapping(keys, "x-pre_deploy")
    if own and other:
        diagnostics.error(keys["x-pre_deploy"], f"{path}.x-pre_deploy", "repeats x-swarmpy.before_update: remove one")
    if not own and not other:
        return None
    key = source_keys["release.before_update"] = "x-swarmpy.before_update" if own else "x-pre_deploy"
    source_keys["release.before_update.timeout_s"] = f"{key}.timeout"
    return replace_fields(
        UpdateHook(),
        command=diagnostics.read(own or other, "command", f"{path}.{key}", values.command),
        timeout_s=diagnostics.read(own or other, "timeout", f"{path}.{key}", values.duration_s),
    )
