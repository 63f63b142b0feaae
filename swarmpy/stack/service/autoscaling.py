"""The autoscaling policy of a Compose service: `x-swarmpy.autoscaling`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from swarmpy.model.autoscaling import AutoscalingPolicy
from swarmpy.parsing.autoscaling import SETTINGS, PolicyFields
from swarmpy.stack import values
from swarmpy.stack.diagnostics import StackDiagnostics
from swarmpy.stack.files.tree import YamlNode
from swarmpy.stack.service.container import child_mapping


def parse_autoscaling(keys: dict[str, YamlNode], path: str, diagnostics: StackDiagnostics) -> AutoscalingPolicy | None:
    """Parse a service's autoscaling policy; None if it has none or a setting is invalid."""
    given, path = child_mapping(child_mapping(keys, "x-swarmpy"), "autoscaling"), f"{path}.x-swarmpy.autoscaling"
    fields: PolicyFields = {}
    for name, parse in SETTINGS.items():
        fields |= diagnostics.read(given, name, path, partial(_parse_setting, parse)) or {}
    policy = AutoscalingPolicy(**fields)
    return None if policy == AutoscalingPolicy() or diagnostics.has_error_at(path) else policy


def _parse_setting(parse: Callable[[str], PolicyFields], node: YamlNode) -> PolicyFields:
    return parse(values.text(node))
