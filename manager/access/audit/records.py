"""Audit records for calls and for the rows that they changed. Pure.

Each text in a record has a length limit, which bounds the record's size whatever the caller sent.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final

import msgspec

from swarmpy.manager.access.caller import Principal
from swarmpy.manager.store import tables
from swarmpy.manager.store.commit import RowChange
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.audit import OK, AuditRecord, AuditTarget
from swarmpy.model.cluster.node import AbsenceCause, Node
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.states import enum_name
from swarmpy.model.workload.service import Service

MAX_TARGETS: Final = 4
MAX_KEYS_PER_MAP: Final = 8
"""If more entries of a map change, such as environment variables, an audit record lists `*` instead of their keys."""
_MAX_NAME_CHARS: Final = 80
_MAX_DETAIL_CHARS: Final = 400

_NAME_FIELDS: Final = ("name", "ref", "service_id", "node_id", "stack")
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


def changed_targets(changes: Sequence[RowChange[Any]]) -> list[AuditTarget]:
    """Return the objects that a transaction created, updated or removed."""
    return [_target(change) for change in changes if not change.table.is_derived]


def request_targets(view: StoreView, request: object) -> list[AuditTarget]:
    """Return the object that a failed request named in one of `_NAME_FIELDS`, if any."""
    names = (getattr(part, field, "") for part in (getattr(request, "spec", None), request) for field in _NAME_FIELDS)
    name = next(filter(None, names), "")
    service = view.get(tables.SERVICES, name)
    if service is not None:
        return [AuditTarget("service", service.name, service.stack)]
    return [AuditTarget("", name)] if name else []


def _target(change: RowChange[Any]) -> AuditTarget:
    before: Any = change.before
    after: Any = change.after
    row = before if after is None else after
    table, labels = change.table, getattr(getattr(row, "spec", None), "labels", {})
    is_update = before is not None and after is not None
    return AuditTarget(
        kind=table.noun,
        name=getattr(row, table.name_field, "") or row.id,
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
