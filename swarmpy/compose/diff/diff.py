"""Diff of two service specs, expressed in Compose keys. No I/O."""

from __future__ import annotations

import enum
import shlex
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from swarmpy.compose.diff.compose_keys import compose_key
from swarmpy.compose.diff.equivalence import normalize_spec
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.spec.fields import Sensitivity, fields_by_path
from swarmpy.model.spec.payloads import WRITABLE_ARCHIVE, archives, split_payload_id
from swarmpy.model.spec.rollout import RolloutPolicy
from swarmpy.model.spec.secret_variables import variable_name
from swarmpy.model.spec.service_spec import (
    EXPLICIT_ROOT,
    STACK_LABEL,
    ContainerSpec,
    FileReference,
    Mount,
    NetworkAttachment,
    PortSpec,
    ServiceSpec,
)
from swarmpy.model.states import enum_name
from swarmpy.model.workload.masking import HIDDEN
from swarmpy.model.workload.template import target_ports, task_template
from swarmpy.model.workload.update_defaults import omitted_paths
from swarmpy.parsing import autoscaling, backup
from swarmpy.parsing.ports import format_port, protocol_name
from swarmpy.parsing.rollout import format_settings
from swarmpy.parsing.routes import format_route
from swarmpy.util import units

_ENV: Final = "task.container.env"
_MOUNTS: Final = "task.container.mounts"
_UPLOADS: Final = ".uploads"  # uploads are secrets in a spec, but volumes in a stack file
_COMMANDS: Final = ("task.container.command", "task.container.args", "release.before_update.command")
_BACKUP_COMMANDS: Final = {"backup.dump": "backup.dump_command", "backup.restore": "backup.restore_command"}
_INTERNAL_FIELDS: Final = ("name", "task.force_update", "omitted")
_DEFAULT: Final = "(default)"


class ComposeKeyChange(NamedTuple):
    """A changed Compose key, with the removed (`gone`) and added (`new`) values."""

    key: str
    gone: tuple[str, ...]
    new: tuple[str, ...]

    def as_document(self) -> dict[str, object]:
        return {"Key": self.key, "Removed": self.gone, "Added": self.new}

    def __str__(self) -> str:
        if len(self.gone) < 2 and len(self.new) < 2:
            return f"{self.key}: {''.join(self.gone) or '(none)'} -> {''.join(self.new) or '(none)'}"
        return f"{self.key}: {', '.join([*(f'- {line}' for line in self.gone), *(f'+ {line}' for line in self.new)])}"


def diff_specs(
    old: ServiceSpec, new: ServiceSpec, networks: Mapping[str, str], *, hide_values: bool = False
) -> list[ComposeKeyChange]:
    """Return the differences between two specs, sorted by Compose key.

    Args:
        networks: network names by ID.
        hide_values: mask the values that may hold passwords. These are the values that users with the viewer role
            cannot see.
    """
    before, after = (dict(_flatten(spec, "", networks)) for spec in (old, new))
    plain_before, plain_after = (dict(_flatten(normalize_spec(spec), "", networks)) for spec in (old, new))
    if old.omitted is not None and new.omitted is not None:
        for values, spec in ((before, old), (plain_before, old), (after, new), (plain_after, new)):
            values.update(dict.fromkeys(omitted_paths(spec), (_DEFAULT,)))
    found = []
    for field in dict.fromkeys((*before, *after)):
        had, has = before.get(field, ()), after.get(field, ())
        if had != has and plain_before.get(field) != plain_after.get(field):
            removed, added = (tuple(item for item in a if item not in b) for a, b in ((had, has), (has, had)))
            key = compose_key(field.removesuffix(_UPLOADS), new if field in after else old, {})
            if not (removed or added):  # only the order changed: show both lists in full
                removed, added = had, has
            if hide_values:
                removed, added = _masked(removed, field, old), _masked(added, field, new)
            found.append(ComposeKeyChange(key, removed, added))
    return sorted(found)


def _masked(values: tuple[str, ...], field: str, spec: ServiceSpec) -> tuple[str, ...]:
    """Mask the parts of a spec field's formatted values that may hold passwords. Empty values stay empty."""
    if field == _MOUNTS:
        masked = {
            _format_item(mount, {}): replace(mount, driver_options=dict.fromkeys(mount.driver_options, HIDDEN))
            for mount in spec.task.container.mounts
        }
        return tuple(_format_item(masked[value], {}) for value in values)
    if field == "routes":
        routes = {format_route(route): route for route in spec.routes}
        return tuple(format_route(routes[value].with_hidden_values(HIDDEN)) for value in values)
    row = fields_by_path().get(_BACKUP_COMMANDS.get(field) or field.partition("[")[0])
    # A field that is not in the table of spec fields is a whole policy, formatted as one string.
    if row is None or row.sensitivity in (Sensitivity.PUBLIC, Sensitivity.PRIVATE):
        return values
    return tuple(value and HIDDEN for value in values)


def replaces_tasks(old: ServiceSpec, new: ServiceSpec) -> bool:
    """Return whether an update replaces the service's tasks. Changing only replicas or placement does not."""
    before, after = (task_template(spec.task, target_ports(spec)) for spec in (old, new))
    return before != after


def _flatten(value: object, field: str, networks: Mapping[str, str]) -> Iterator[tuple[str, tuple[str, ...]]]:
    """Flatten a spec into (field path, formatted values) pairs. A list field yields one value per item."""
    if field in _INTERNAL_FIELDS or value is None:
        return
    if isinstance(value, ServiceSpec):
        value = _without_implicit_alias(value)
    if isinstance(value, ContainerSpec) and (uploads := archives(value)):
        yield f"{_MOUNTS}{_UPLOADS}", tuple(_format_upload(target, parts) for target, parts in uploads.items())
        value = replace(value, secrets=tuple(secret for secret in value.secrets if not secret.archive_part))
    if isinstance(value, RolloutPolicy):
        yield from ((f"{field}.{name}", (text,)) for name, text in format_settings(value).items())
        yield from _flatten(value.before_update, f"{field}.before_update", networks)
    elif isinstance(value, AutoscalingPolicy):
        yield from ((f"{field}.{name}", (text,)) for name, text in autoscaling.format_settings(value).items())
    elif isinstance(value, BackupPolicy):
        yield from ((f"{field}.{name}", (text,)) for name, text in backup.format_settings(value).items())
    elif isinstance(value, msgspec.Struct):
        for name in value.__struct_fields__:
            yield from _flatten(getattr(value, name), f"{field}.{name}".lstrip("."), networks)
    elif isinstance(value, Mapping):
        yield from ((f"{field}[{name!r}]", (str(item),)) for name, item in value.items())
    elif not isinstance(value, tuple):
        yield field, (_format_scalar(value, field),)
    elif field == _ENV:
        yield from ((f"{field}[{name!r}]", (text,)) for name, _, text in (entry.partition("=") for entry in value))
    elif field in _COMMANDS:
        yield field, (shlex.join(value),)
    else:
        yield field, tuple(_format_item(item, networks) for item in value)


def _without_implicit_alias(spec: ServiceSpec) -> ServiceSpec:
    """Return a spec without the implicit network alias (its short name) that every stack service has."""
    own = spec.name.removeprefix(f"{spec.labels.get(STACK_LABEL, '')}_")
    joined = tuple(
        replace(network, aliases=tuple(alias for alias in network.aliases if alias != own))
        for network in spec.task.networks
    )
    return replace(spec, task=replace(spec.task, networks=joined))


def _format_upload(target: str, parts: Sequence[FileReference]) -> str:
    """Describe uploaded files. The text includes the sum of the parts' versions, so that every edit changes it."""
    numbers = [int(split_payload_id(part.payload)[1] or 1) for part in parts]
    size = f" in {len(parts)} parts" if len(parts) > 1 else ""
    access = "writable " if parts[0].mode == WRITABLE_ARCHIVE else ""
    return f"{access}files at {target} (version {sum(numbers) - len(parts) + 1}{size})"


def _format_scalar(value: object, field: str) -> str:
    match value:
        case enum.IntEnum():
            return enum_name(value)
        case bool():
            return str(value).lower()
        case float() if field.endswith("_s"):
            return units.format_duration(value)
        case int() if field.endswith("_bytes"):
            return units.human_bytes(value) if value else ""
        case int() if field.endswith("nano_cpus"):
            return f"{value / 1e9:g}" if value else ""
    return str(value)


def _format_item(value: object, networks: Mapping[str, str]) -> str:
    match value:
        case PortSpec():
            allow = "".join(f",allow={source}" for source in value.allow)
            return format_port(value) + allow if value.publish else f"{value.target}/{protocol_name(value)}"
        case RouteSpec():
            return format_route(value)
        case NetworkAttachment():
            name = networks.get(value.target, value.target)
            return f"{name} as {' and '.join(value.aliases)}" if value.aliases else name
        case FileReference():
            number = split_payload_id(value.payload)[1] or "the first"
            if variable := variable_name(value):
                return f"{value.source} as ${variable} (version {number})"
            uid = "root" if value.uid == EXPLICIT_ROOT else value.uid
            return f"{value.source} at {value.target} (version {number}, {uid}:{value.gid}, 0{value.mode:o})"
        case Mount():
            location = ":".join(filter(None, (value.source, value.target, "ro" if value.read_only else "")))
            options = {"driver": value.driver, **value.options, **value.driver_options, **value.labels, STACK_LABEL: ""}
            details = ", ".join(f"{name}={value}" for name, value in options.items() if value)
            return f"{location} ({details})" if details else location
        case msgspec.Struct():
            given = ((name, getattr(value, name)) for name in value.__struct_fields__)
            return ",".join(f"{name}={value}" for name, value in given if value not in ("", None))
    return str(value)
