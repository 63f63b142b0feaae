"""Audit records for calls and for the rows that they changed. Pure.

Each text in a record has a length limit, which bounds the record's size whatever the caller sent.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Sequence
from typing import Any, Final

import msgspec

from swarmpy.manager.access.caller import Principal
from swarmpy.manager.store import tables
from swarmpy.manager.store.commit import RowChange
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.audit import OK, AuditRecord, AuditTarget
from swarmpy.model.cluster.node import AbsenceCause, Node
from swarmpy.model.deploys.deploy_run import DeployPhase
from swarmpy.model.deploys.stack_deploy import StackDeploy
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.states import enum_name
from swarmpy.model.storage.volume_claim import VolumeClaim
from swarmpy.model.storage.volume_transfer import TransferKind, VolumeTransfer
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.model.workload.service import Service
from swarmpy.util.units import format_utc

MAX_TARGETS: Final = 4
MAX_KEYS_PER_MAP: Final = 8
"""If more entries of a map change, such as environment variables, an audit record lists `*` instead of their keys."""
_MAX_NAME_CHARS: Final = 80
_MAX_DETAIL_CHARS: Final = 400
_EVICTING_TABLES: Final = (tables.TOKENS, tables.VOLUME_TRANSFERS, tables.SWARM_IMAGES)
"""The tables in which a new row displaces old ones, which the caller has not asked to remove."""
_UNDO_CALL: Final = "Deploys/AutomaticUndo"

_NAME_FIELDS: Final = ("name", "ref", "service_id", "node_id", "stack", "volume", "volumes", "names", "refs", "host")
_BOOKKEEPING_FIELDS: Final = frozenset(
    {
        "version",
        "updated_at",
        "spec_revision",
        "retry_revision",
        "spec_version",
        "previous_spec",
        "update_status",
        "origin",
        "release_request",
        "baseline",
        "has_safe_defaults",
        "port_rules",
    }
)


def call_record(
    caller: Principal, now: float, targets: Sequence[AuditTarget] = (), *, result: str = OK, detail: str = ""
) -> AuditRecord:
    """Return the record of the caller's current call."""
    if len(targets) > MAX_TARGETS:
        detail = f"{detail} ({len(targets) - MAX_TARGETS} more objects)".lstrip()
    return AuditRecord(
        at=now,
        user=caller.user,
        token_id=caller.token_id,
        source=_shorten(caller.source),
        call=_shorten(caller.method.rpartition(".")[2].replace("/", ".")),
        targets=tuple(map(_bounded, targets[:MAX_TARGETS])),
        result=result,
        detail=_shorten(detail, _MAX_DETAIL_CHARS),
    )


def change_record(
    view: StoreView, caller: Principal, now: float, changes: Sequence[RowChange[Any]]
) -> AuditRecord | None:
    """Return the record of a transaction, or None if it has changed nothing that the caller asked for."""
    targets = changed_targets(changes)
    detail = "; ".join(text for change in changes for text in _sources(view, change))
    for change in changes:
        if not isinstance(before := change.before, StackDeploy) or change.after is None:
            continue
        if caller.method.endswith("/CancelOperation"):
            targets.append(AuditTarget("deploy", f"{before.stack}/{before.number}", before.stack, "cancel"))
        elif before.run and before.run.phase is DeployPhase.UNDOING and before.run.events != change.after.run.events:
            # The leader undoes a deploy with the rights of its author, who has not asked for a rollback.
            caller = dataclasses.replace(caller, method=_UNDO_CALL)
            detail = f"deploy {before.number} of stack {before.stack} failed or was canceled"
    return call_record(caller, now, targets, detail=detail) if targets else None


def changed_targets(changes: Sequence[RowChange[Any]]) -> list[AuditTarget]:
    """Return the objects that a transaction created, updated or removed, without those that only followed others."""
    direct = [change for change in changes if not change.table.is_derived and not _copies_defaults(change)]
    evicting = [change.table for change in direct if change.before is None and change.table in _EVICTING_TABLES]
    direct = [change for change in direct if change.after is not None or change.table not in evicting]
    targets = sorted(map(_target, direct), key=lambda target: target.kind == tables.VOLUME_CLAIMS.noun)
    return [target for target in targets if target.kind != "service" or not is_helper(target.name)] or targets


def _copies_defaults(change: RowChange[Any]) -> bool:
    """Return whether a service only got its copy of a setting of the cluster."""
    before, after = change.before, change.after
    if not (isinstance(before, Service) and isinstance(after, Service)):
        return False
    return before.has_safe_defaults != after.has_safe_defaults and before.spec == after.spec


def _sources(view: StoreView, change: RowChange[Any]) -> Iterator[str]:
    """Yield where a new transfer gets its data, or which version of a service a rollback has restored."""
    before: Any = change.before
    after: Any = change.after
    if isinstance(after, VolumeTransfer) and before is None:
        for backup in after.backups:
            target = view.get(tables.BACKUP_TARGETS, backup.target_id)
            where, at = f" in {target.name}" if target else "", format_utc(backup.point.created_at)
            yield f"from backup {backup.point.short_id} of {backup.volume}{where}, made {at}"
        if after.kind is TransferKind.MOVE:
            yield f"from node {after.old_node_name}"
        yield f"to node {after.node_name}"
        if after.has_ended:  # the restore of a single path, which the message names
            yield after.message
    is_new_version = isinstance(after, Service) and before is not None and after.spec_version != before.spec_version
    if is_new_version and after.origin is not None and after.origin.restored_from:
        yield f"{after.name} returns to version {after.origin.restored_from}"


def request_targets(view: StoreView, request: object) -> list[AuditTarget]:
    """Return the objects that a request names in the first of `_NAME_FIELDS` that is set."""
    parts = (getattr(request, "spec", None), getattr(request, "path_restore", None), request)
    named = next(filter(None, (getattr(part, field, "") for part in parts for field in _NAME_FIELDS)), ())
    if isinstance(named, str) and (service := view.get(tables.SERVICES, named)) is not None:
        return [AuditTarget("service", service.name, service.stack)]
    return [AuditTarget("", name) for name in ([named] if isinstance(named, str) else named)]


def request_detail(request: object) -> str:
    """Return the backup target, the backup and the path that a request names."""
    values = {field: getattr(request, field, "") for field in ("target", "backup", "path")}
    return ", ".join(f"{field} {value}" for field, value in values.items() if value)


def _target(change: RowChange[Any]) -> AuditTarget:
    before: Any = change.before
    after: Any = change.after
    row = before if after is None else after
    table, labels = change.table, getattr(getattr(row, "spec", None), "labels", {})
    is_update = before is not None and after is not None
    return AuditTarget(
        kind=table.noun,
        name=row.source if isinstance(row, VolumeClaim) else getattr(row, table.name_field, "") or row.id,
        stack=(table.owner.stack_of(row) or "") if table.owner else labels.get(STACK_LABEL, ""),
        action=_update_action(before, after) if is_update else "create" if before is None else "remove",
        keys=tuple(changed_keys(before, after)) if is_update else (),
    )


def _update_action(before: Any, after: Any) -> str:
    """Return the action to show in the audit log for a changed row.

    The action is normally `update`. Commands such as `promote` and `confirm-off` are logged by name, because the names
    of the changed fields would not show which command was run.
    """
    if isinstance(after, Node) and after.absence is not None and after.absence != before.absence:
        return "confirm-off" if after.absence.cause is AbsenceCause.OFF else "replace-tasks"
    is_instruction = isinstance(after, Service) and after.release_request != before.release_request
    return enum_name(after.release_request.action) if is_instruction else "update"


def changed_keys(before: msgspec.Struct, after: msgspec.Struct) -> Iterator[str]:
    """Yield the paths at which two rows differ, such as `task.container.env.PORT`, without the prefix `spec.`."""
    for field in before.__struct_fields__:
        if field not in _BOOKKEEPING_FIELDS:
            for path in _differences(field, getattr(before, field), getattr(after, field)):
                yield path.removeprefix("spec.")


def _differences(path: str, old: Any, new: Any) -> Iterator[str]:
    if old is new or old == new:
        return
    if path.endswith("container.env") and _by_name(old) != _by_name(new):
        old, new = _by_name(old), _by_name(new)
    if isinstance(old, msgspec.Struct) and type(new) is type(old):
        for field in old.__struct_fields__:
            yield from _differences(f"{path}.{field}", getattr(old, field), getattr(new, field))
    elif isinstance(old, dict) and isinstance(new, dict):
        keys = sorted(key for key in old.keys() | new.keys() if old.get(key) != new.get(key))
        yield from [f"{path}.{key}" for key in keys] if len(keys) <= MAX_KEYS_PER_MAP else [f"{path}.*"]
    else:
        yield path


def _by_name(env: Sequence[str]) -> dict[str, str]:
    return {entry.partition("=")[0]: entry for entry in env}


def _bounded(target: AuditTarget) -> AuditTarget:
    keys = map(_shorten, target.keys)
    return msgspec.structs.replace(target, name=_shorten(target.name), stack=_shorten(target.stack), keys=tuple(keys))


def _shorten(text: str, limit: int = _MAX_NAME_CHARS) -> str:
    return text if len(text) <= limit else f"{text[: limit - 3]}..."
