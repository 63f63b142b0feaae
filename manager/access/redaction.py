"""Rows as viewers get them: without the values that commonly hold passwords, and without program output.

`swarmpy/model/spec/fields.py` says which fields of a spec those are.
"""

from __future__ import annotations

import functools
from typing import Any, TypeVar

import msgspec
from msgspec.structs import replace

from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.deploys.history import HistoryEntry
from swarmpy.model.spec.config import Config
from swarmpy.model.spec.fields import Field, Sensitivity, defaults, fields_of, sensitivities
from swarmpy.model.workload.masking import HIDDEN
from swarmpy.model.workload.service import Service, ServiceVersion

S = TypeVar("S", bound=msgspec.Struct)


def redact(row: Any) -> Any:
    """Return a row without environment values, commands, driver options, config data and a hook's output."""
    match row:
        case Service():
            hook_run = row.hook_run and replace(row.hook_run, last_lines=())
            previous = row.previous_spec and _redact_spec(row.previous_spec)
            return replace(row, spec=_redact_spec(row.spec), previous_spec=previous, hook_run=hook_run)
        case ServiceVersion():
            return replace(row, task=_redact_spec(row.task))
        case HistoryEntry():
            return replace(row, spec=_redact_spec(row.spec))
        case Cluster():
            logs = replace(row.spec.logs, default_driver=_redact_spec(row.spec.logs.default_driver))
            return replace(row, spec=replace(row.spec, logs=logs))
        case Config():
            return replace(row, spec=replace(row.spec, data=b""))
    return row


def _redact_spec(spec: S) -> S:
    """Return a service spec, or a struct within one, with its secret fields masked."""
    unset = defaults(type(spec))
    changes = {
        field.name: _mask(value, field.sensitivity, unset[field.name])
        for field in _fields_with_secrets(type(spec))
        if (value := getattr(spec, field.name)) != unset[field.name]
    }
    return replace(spec, **changes)


def _mask(value: Any, sensitivity: Sensitivity, default: Any) -> Any:
    match sensitivity, value:
        case Sensitivity.PUBLIC | Sensitivity.PRIVATE, _:  # only its nested fields can be secret
            return tuple(map(_redact_spec, value)) if isinstance(value, tuple) else _redact_spec(value)
        case Sensitivity.ENVIRONMENT, _:
            return tuple(f"{entry.partition('=')[0]}={HIDDEN}" for entry in value)
        case Sensitivity.PROBE, _:
            return (value[0], HIDDEN) if len(value) > 1 else value
        case Sensitivity.SECRET | Sensitivity.PROGRAM, (str(), *_):
            return (HIDDEN,)
        case Sensitivity.SECRET, str():
            return HIDDEN
        case Sensitivity.SECRET, dict():
            return dict.fromkeys(value, HIDDEN)
    return default


@functools.cache
def _fields_with_secrets(struct: type) -> tuple[Field, ...]:
    shown = {Sensitivity.PUBLIC, Sensitivity.PRIVATE}
    return tuple(field for field in fields_of(struct) if sensitivities(struct, field) - shown)
