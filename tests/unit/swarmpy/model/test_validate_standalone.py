"""Tests of the validation of standalone container configs."""

from __future__ import annotations

from typing import Any

import pytest

from swarmpy.model.spec.container import ContainerConfig, RestartKind, RestartRule
from swarmpy.model.spec.service_spec import ContainerSpec, Resources, TaskSpec
from swarmpy.model.validate import validate_container


def problems(limits: Resources | None = None, **container: Any) -> str:
    task = TaskSpec(container=ContainerSpec(**{"image": "x", **container}), limits=limits or Resources())
    return "; ".join(map(str, validate_container(ContainerConfig(task=task))))


@pytest.mark.parametrize(
    ("container", "sentence"),
    [
        ({"hosts": ("foo",)}, "hosts[0]: 'foo' is not NAME:ADDRESS"),
        ({"dns": ("foo",)}, "dns[0]: 'foo' is not"),
        ({"image": ""}, "an image is required"),
        ({"stop_grace_period_s": float("nan")}, "the stop timeout is not a number"),
        ({"limits": Resources(memory_bytes=10)}, "limits.memory_bytes: 10 bytes is too little: use 4MiB or more"),
    ],
)
def test_settings_that_cannot_work_are_refused(container: dict[str, Any], sentence: str) -> None:
    assert sentence in problems(**container)


def test_stop_timeout_may_be_unlimited() -> None:
    assert problems(stop_grace_period_s=-1.0) == ""


def test_restart_conflicts_with_auto_remove() -> None:
    task = TaskSpec(container=ContainerSpec(image="x"))
    [problem] = validate_container(
        ContainerConfig(task=task, auto_remove=True, restart=RestartRule(RestartKind.ALWAYS))
    )
    assert "choose one" in str(problem)
