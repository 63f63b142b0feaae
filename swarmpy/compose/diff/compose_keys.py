"""Mapping from service spec fields to Compose keys, so that errors name the key that the user wrote."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from swarmpy.model.spec.fields import fields_by_path
from swarmpy.model.spec.service_spec import ServiceSpec

_MAX_FIELD_LENGTH: Final = 1024

_STEP: Final = re.compile(r"\.?(?:(?P<name>\w+)|\[(?P<number>\d+)\]|\[(?P<quote>['\"])(?P<item>.*?)(?P=quote)\])")


def compose_key(field: str, spec: ServiceSpec, source_keys: Mapping[str, str]) -> str:
    """Return the Compose key for a spec field: `logging.options.tag` for `task.log_driver.options['tag']`.

    Args:
        source_keys: by field, the Compose key that the user wrote, for fields that can come from several keys. For
            example, `task.container.mounts[2]` may come from `tmpfs[0]`.
    """
    field = field[:_MAX_FIELD_LENGTH]  # it may contain an arbitrarily long name
    steps = list(_STEP.finditer(field))
    for origin in reversed([field[: step.end()] for step in steps]):
        if origin in source_keys and (field == origin or field.startswith(f"{origin}.")):
            return source_keys[origin] + field.removeprefix(origin)
    known, key, count = "", "", 0
    for number, step in enumerate(steps, 1):
        path = ".".join(step["name"] or "?" for step in steps[:number])
        if (row := fields_by_path().get(path)) and row.key:
            known, key, count = path, row.key, number
    for step in steps[count:]:
        if known == "task.container.env" and step["number"]:
            key += f".{spec.task.container.env[int(step['number'])].partition('=')[0]}"
        elif step["number"]:
            key += f"[{step['number']}]"
        else:
            key += f".{step['item'] if step['name'] is None else step['name'].removesuffix('_s')}"
    return key.lstrip(".")
