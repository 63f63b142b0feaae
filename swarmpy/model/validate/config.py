"""Validation of config and secret specs."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from swarmpy.errors import Problem
from swarmpy.model.spec.config import MAX_CONFIG_BYTES, TEMPLATE_DRIVER, ConfigSpec
from swarmpy.model.spec.secret import MAX_SECRET_BYTES, SecretSpec
from swarmpy.model.validate.checks import check_labels
from swarmpy.model.validate.names import check_config_or_secret_name
from swarmpy.model.validate.sizes import check_sizes


def validate_config_spec(spec: ConfigSpec) -> list[Problem]:
    """Return every problem of a config."""
    return list(_check_spec(spec, "config", MAX_CONFIG_BYTES))


def validate_secret_spec(spec: SecretSpec) -> list[Problem]:
    """Return every problem of a secret."""
    return list(_check_spec(spec, "secret", MAX_SECRET_BYTES))


def _check_spec(spec: ConfigSpec | SecretSpec, noun: str, max_bytes: int) -> Iterator[Problem]:
    yield from check_config_or_secret_name("name", spec.name, noun)
    yield from check_sizes(msgspec.structs.replace(spec, data=b"")) or check_labels("labels", spec.labels)
    if spec.template_driver not in ("", TEMPLATE_DRIVER):
        yield Problem("template_driver", f"{spec.template_driver!r} is not a template driver: use {TEMPLATE_DRIVER}")
    if not spec.data:
        yield Problem("data", f"is empty: a {noun} must have at least one byte")
    elif len(spec.data) > max_bytes:
        yield Problem("data", f"has {len(spec.data)} bytes: the maximum is {max_bytes} ({max_bytes // 1024} KiB)")
