"""Mapping of spec fields to Compose keys."""

from __future__ import annotations

import pytest

from swarmpy.compose.diff.compose_keys import compose_key
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceSpec, TaskSpec

SPEC = ServiceSpec(task=TaskSpec(container=ContainerSpec(env=("A=1", "B=2"))))


@pytest.mark.parametrize(
    ("field", "key"),
    [
        ("task.log_driver.options['tag']", "logging.options.tag"),
        ("task.container.env[1]", "environment.B"),
        ("task.container.hosts[4]", "extra_hosts[4]"),
        ("task.container.mounts[2].target", "tmpfs[0].target"),
        ("task.container.isolation.shm_bytes", "shm_size"),
        ("task.reservations.memory_bytes", "deploy.resources.reservations.memory"),
        ("task.restart.delay_s", "deploy.restart_policy.delay"),
        ("update.monitor_s", "deploy.update_config.monitor"),
        ("task.placement.strategy", "x-swarmpy.placement_strategy"),
        ("endpoint.mode", "deploy.endpoint_mode"),
        ("name", ""),
    ],
)
def test_fields_map_to_compose_keys(field: str, key: str) -> None:
    assert compose_key(field, SPEC, {"task.container.mounts[2]": "tmpfs[0]"}) == key
