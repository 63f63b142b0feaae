"""Which of a service's paths hold data, and the volumes that they get."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmpy.compose.convert import convert
from swarmpy.compose.files.tree import parse
from swarmpy.model.old_formats import keep_legacy_volumes
from swarmpy.model.states import UpdateOrder
from swarmpy.model.storage.image_volumes import (
    can_keep_volumes,
    for_one_replica,
    replica_source,
    unnamed_data_paths,
    with_image_volumes,
)
from swarmpy.model.validate import validate_service
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.template import task_template

DATA = "/var/lib/db/data"
START_FIRST = "update_config: {order: start-first}"


def spec_of(keys="", image="db"):
    text = f"{{services: {{a: {{image: '{image}', {keys}}}}}, volumes: {{v: }}}}"
    return convert(parse(text, "c.yaml"), "s", directory=Path("/here"), environ={}).services[0].spec


@pytest.mark.parametrize(
    ("keys", "declared", "empty", "paths"),
    [
        ("volumes: [/uploads]", ["/data/"], [], ["/data", "/uploads"]),
        ("volumes: [/var/tmp/apt]", ["/tmp", "/run/db", "/tmpfiles"], [], ["/tmpfiles"]),
        ("volumes: [/var/log/db]", ["/var/cache/bind"], [], ["/var/cache/bind", "/var/log/db"]),
        ("volumes: ['v:/data'], tmpfs: /cache", ["/data", "/cache"], [], []),
        ("volumes: ['.:/app', /app/node_modules, /app/media]", [], ["/app/media"], ["/app/media"]),
        ("volumes: ['.:/app', /app/data]", ["/app/data"], [], ["/app/data"]),
    ],
)
def test_data_paths(keys, declared, empty, paths):
    assert unnamed_data_paths(spec_of(keys).task, declared, empty) == paths


@pytest.mark.parametrize(
    ("keys", "image", "is_kept"),
    [
        ("deploy: {replicas: 3}", "swarmpy.internal/s/a", True),
        ("deploy: {mode: global}", "db", True),
        (f"deploy: {{{START_FIRST}}}", "db", True),
        (f"deploy: {{{START_FIRST}}}", "swarmpy.internal/s/a", False),
        (f"deploy: {{replicas: 2, {START_FIRST}}}", "db", False),
        ("deploy: {mode: replicated-job}", "db", False),
        ("x-swarmpy: {volume_affinity: none}", "db", False),
    ],
)
def test_services_that_get_image_volumes(keys, image, is_kept):
    assert can_keep_volumes(spec_of(keys, image)) is is_kept


def test_first_replica_has_the_name_that_release_0_5_gave():
    (mount,) = with_image_volumes(spec_of(), [DATA]).task.container.mounts
    assert [replica_source(mount, slot) for slot in (1, 2)] == ["s_a-data-65f05c3f", "s_a-data-65f05c3f-2"]


def test_image_volumes_replace_no_task_and_cannot_be_declared():
    spec = spec_of("volumes: [/uploads]")
    mounted = with_image_volumes(spec, [DATA, "/uploads"])
    assert task_template(mounted.task, ()) == task_template(spec.task, ())
    assert with_image_volumes(mounted, [DATA, "/uploads"]) is mounted
    assert any(
        "image-volume" in problem.message + problem.path
        for problem in validate_service(with_image_volumes(spec_of(), [DATA]))
    )
    assert [one.source[-2:] for one in for_one_replica(mounted.task, 2).container.mounts] == ["-2", "-2"]


@pytest.mark.parametrize(
    ("paths", "policy"),
    [((), (UpdateOrder.START_FIRST, False)), ((DATA,), (UpdateOrder.STOP_FIRST, True))],
)
def test_only_data_changes_the_safe_defaults(paths, policy):
    service = Service("id", spec_of("ports: ['80:80'], volumes: [/tmp]"), has_safe_defaults=True, image_volumes=paths)
    assert (service.update_policy.order, service.pauses_for_new_image) == policy
    assert service.editable_spec.task == service.spec.task


@pytest.mark.parametrize(
    ("keys", "is_kept"),
    [
        ("", True),
        ("deploy: {replicas: 2}", False),
        ("volumes: ['v:/db'], x-swarmpy: {backup: {schedule: '@daily', dump: [a], restore: [b]}}", False),
    ],
)
def test_volume_of_release_0_5_stays_in_the_spec_unless_it_is_in_the_way(keys, is_kept):
    deployed = replace(spec_of(), task=for_one_replica(with_image_volumes(spec_of(), [DATA]).task, 1))
    kept = keep_legacy_volumes(spec_of(keys), deployed)
    assert any(mount.source == "s_a-data-65f05c3f" for mount in kept.task.container.mounts) is is_kept
