"""Naming the anonymous volumes of a running task can be interrupted and repeated."""

from __future__ import annotations

import json
from contextlib import nullcontext

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import Mount, ServiceSpec
from swarmpy.model.states import MountType, TaskState
from swarmpy.model.storage.image_volumes import add_image_volumes, volume_name
from swarmpy.model.storage.volume_transfer import replaced_name
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.container.image_volumes import ImageVolumes
from swarmpy.worker.image.config import ImageConfig
from swarmpy.worker.image.types import Image
from swarmpy.worker.volume.store import FirstStart, anonymous_name
from tests.support.container_tasks import task
from tests.support.executor_harness import FakeRootfs, node_facts
from tests.support.volume_node import VolumeNode

NAME, ANONYMOUS = volume_name("", "web", "/data"), anonymous_name("one", "/data")
HOME = "/var/lib/postgresql"


def upgraded_task():
    running = task("one")
    named = add_image_volumes(running.version.task, ServiceSpec(name="web", task=running.version.task), ["/data"])
    return replace(running, version=replace(running.version, task=named))


def image_volumes(node, directory):
    async def layer(task_id):
        return [directory / "layer"]

    return ImageVolumes(node.catalog, FakeRootfs(directory), node_facts, node.processes, lambda: node.tasks, layer)


async def rename(node, directory):
    return await image_volumes(node, directory).rename_for_running_task(upgraded_task(), ContainerFiles(directory))


@pytest.mark.parametrize(("volume", "names"), [(ANONYMOUS, [NAME]), (NAME, [])])
async def test_a_restarted_worker_knows_which_volumes_the_running_image_populated(tmp_path, volume, names):
    node = VolumeNode(tmp_path)
    ContainerFiles(tmp_path).create_directory()
    node.volumes.ensure(volume)
    assert [await rename(node, tmp_path) for _ in range(2)] == [names, names]


async def test_a_volume_is_named_although_its_marker_cannot_be_written(tmp_path):
    node = VolumeNode(tmp_path)
    node.volumes.ensure(ANONYMOUS)
    assert await rename(node, tmp_path / "missing") == [NAME]


@pytest.mark.parametrize(("is_running", "names"), [(True, []), (False, [NAME])])
async def test_only_a_volume_that_is_not_in_use_gives_up_its_name(tmp_path, is_running, names):
    node = VolumeNode(tmp_path)
    node.volumes.ensure(ANONYMOUS)
    node.volumes.ensure(NAME)
    node.add_user("successor", NAME, is_running=is_running)
    assert await rename(node, tmp_path) == names
    assert bool(node.volumes.find(ANONYMOUS)) == is_running


@pytest.mark.parametrize("origins", [{NAME: ANONYMOUS}, {NAME: NAME, replaced_name(NAME, "one"): ANONYMOUS}])
async def test_a_stopped_task_keeps_its_data_without_displacing_another_volume(tmp_path, origins):
    node = VolumeNode(tmp_path)
    for name in origins.values():
        node.volumes.ensure(name)
        (node.volumes.data_dir(name) / "origin").write_text(name)
    await image_volumes(node, tmp_path).rename_for_stopped_task(upgraded_task())
    assert {name: (node.volumes.data_dir(name) / "origin").read_text() for name in origins} == origins


def without_the_volume(node, directory):
    """Give the node a stopped task whose container had /data in its own layer, and return the task's files."""
    node.tasks.append(replace(upgraded_task(), desired_state=TaskState.SHUTDOWN))
    files = ContainerFiles(directory / "one")
    files.root.mkdir(parents=True)
    files.save_spec({"mounts": []})
    (directory / "layer/data/log").mkdir(parents=True)
    (directory / "layer/data/log/1.aof").write_text("rows")
    return files


@pytest.mark.parametrize("is_running", [False, True])
async def test_a_successor_gets_the_files_of_a_stopped_task_before_its_release(tmp_path, is_running):
    node = VolumeNode(tmp_path)
    files = without_the_volume(node, tmp_path)
    node.running = {"one"} if is_running else set()
    node.volumes.ensure(NAME)
    node.volumes.replace_first_start(NAME, None, FirstStart("two"))
    for _ in range(2):
        await image_volumes(node, tmp_path).take_over(replace(upgraded_task(), id="two"), files.for_task("two"))
    assert (node.volumes.data_dir(NAME) / "log/1.aof").exists() != is_running
    assert (tmp_path / "layer/data").exists() == is_running == bool(node.volumes.get(NAME).first_start)


@pytest.mark.parametrize("obstacle", ["files", "user", "link"])
async def test_a_task_keeps_its_files_if_they_cannot_be_carried_over_safely(tmp_path, obstacle):
    node = VolumeNode(tmp_path)
    files = without_the_volume(node, tmp_path)
    node.volumes.ensure(NAME)
    if obstacle == "files":
        (node.volumes.data_dir(NAME) / "dump.rdb").touch()
    elif obstacle == "user":
        node.add_user("successor", NAME, is_running=True)
    else:
        (tmp_path / "layer/data").symlink_to((tmp_path / "layer/data").rename(tmp_path / "host"))
    await image_volumes(node, tmp_path).carry_over(upgraded_task(), files)
    assert (tmp_path / "layer/data/log/1.aof").exists() and not (node.volumes.data_dir(NAME) / "log").exists()


@pytest.mark.parametrize(
    ("default", "clusters", "env", "missed"),
    [
        ("data", ["db/18/docker"], (), "18/docker"),
        ("data", ["db", "db/base/1"], (), ""),
        ("18/docker", ["db/pgdata"], (), "pgdata"),
        ("data", ["db/18/docker"], (f"PGDATA={HOME}/data",), None),
        ("data", ["db/18/docker", volume_name("s1", "web", f"{HOME}/data")], (), None),
        ("18/docker", ["db/pgdata", "db/18/docker"], (), None),
        ("18/docker", ["db"], (), None),  # a step of the major upgrade
        ("18/docker", [], (), None),
    ],
)
async def test_postgresql_does_not_start_empty_beside_its_data(tmp_path, default, clusters, env, missed):
    node = VolumeNode(tmp_path)
    for name, _, path in (cluster.partition("/") for cluster in clusters):
        node.volumes.ensure(name)
        (node.volumes.data_dir(name) / path).mkdir(parents=True, exist_ok=True)
        (node.volumes.data_dir(name) / path / "PG_VERSION").write_text("1")
    server = task("one", env=env, mounts=(Mount(type=MountType.VOLUME, source="db", target=HOME),))
    config = {"Env": [f"PGDATA={HOME}/{default}"], "Cmd": ["postgres"]}
    raw = json.dumps({"os": "linux", "architecture": "amd64", "config": config, "rootfs": {"type": "layers"}}).encode()
    image = Image("postgres", "", "", "", "", ImageConfig.decode(raw, "postgres"), raw, 0)
    refusal = pytest.raises(SwarmError, match=f"{HOME}/{missed}".rstrip("/") + " of volume db")
    with nullcontext() if missed is None else refusal:
        await image_volumes(node, tmp_path).require_names(server, image, ())
