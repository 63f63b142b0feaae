"""Naming the anonymous volumes of a running task can be interrupted and repeated."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.model.image_volumes import add_image_volumes, volume_name
from swarmpy.model.spec import ServiceSpec
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.container.image_volumes import ImageVolumes
from swarmpy.worker.volume.store import anonymous_name
from tests.support.container_tasks import task
from tests.support.executor_harness import FakeRootfs, node_facts
from tests.support.volume_node import VolumeNode


@pytest.mark.parametrize("was_anonymous", [True, False])
async def test_a_restarted_worker_knows_which_volumes_the_running_image_populated(tmp_path, was_anonymous):
    node, files, name = VolumeNode(tmp_path), ContainerFiles(tmp_path), volume_name("", "web", "/data")
    files.create_directory()
    node.volumes.ensure(anonymous_name("one", "/data") if was_anonymous else name)
    running = task("one")
    named = add_image_volumes(running.version.task, ServiceSpec(name="web", task=running.version.task), ["/data"])
    running = replace(running, version=replace(running.version, task=named))
    for _ in range(2):
        volumes = ImageVolumes(node.catalog, FakeRootfs(tmp_path), node_facts)
        assert await volumes.adopt(running, files, is_running=True) == ([name] if was_anonymous else [])
