"""Deploys of a cluster's members: when their image is built, and the refusal on too few nodes."""

from __future__ import annotations

import itertools
import os
from types import SimpleNamespace

import pytest

from swarmpy.client.swarm_images import SwarmImages
from swarmpy.deploy.build import StackBuild
from swarmpy.manager.store.tables import NODES
from swarmpy.model.cluster.node import Capability, Node, NodeDescription
from swarmpy.model.states import NodeState
from tests.support.store import put

MEMBERS = "volumes: ['db-{{.Task.Slot}}:/data'], deploy: {replicas: 3, placement: {max_replicas_per_node: 1}}"
NEEDS_NODES = f"services:\n  db: {{image: db, {MEMBERS}, x-swarmpy: {{if_too_few_nodes: use single.yaml}}}}"


@pytest.fixture
def builds(project, monkeypatch):
    """A builder without a cache, whose every image differs. `deploy` returns the names of the images that it built."""
    numbers, stored, names = itertools.count(), [], []

    async def run(self, *args, **kwargs):
        built = {image.name: (f"acme/{image.name}:{next(numbers)}", (), "") for image in self._images}
        names.extend(built)
        stored.extend(SimpleNamespace(id=reference, name=name) for name, (reference, _, _) in built.items())
        return built

    async def available(self, stack):
        return stored

    async def deploy(flags="--build"):
        names.clear()
        await project.deploy(f"{flags} shop")
        return sorted(names)

    def write(build="db", extension="{primary: {test: 'true'}}", web="web"):
        project.write(
            f"services:\n  db: {{build: {build}, {MEMBERS}, x-swarmpy: {extension}}}\n  web: {{build: {web}}}"
        )

    monkeypatch.setattr(StackBuild, "run", run)
    monkeypatch.setattr(SwarmImages, "available", available)
    for name in ("db", "web"):
        (project.directory / name).mkdir()
        (project.directory / name / "Dockerfile").write_text("FROM base")
    write()
    return SimpleNamespace(deploy=deploy, write=write, stored=stored, context=project.directory / "db")


async def test_members_keep_their_image_in_another_checkout_of_the_same_files(project, builds):
    assert await builds.deploy() == ["db", "web"]
    before = (await project.api.admin.services.get("shop_db")).service.spec
    os.utime(builds.context / "Dockerfile", (1, 1))
    (builds.context / "Dockerfile").chmod(0o600)
    (builds.context / ".git").write_text("gitdir: elsewhere")
    assert await builds.deploy() == ["web"]
    assert await builds.deploy("") == []
    assert await builds.deploy() == ["web"]
    assert (await project.api.admin.services.get("shop_db")).service.spec == before


async def test_any_other_change_builds_the_image_of_members_once(project, builds):
    async def expect_one_build(flags=""):
        assert await builds.deploy(f"--build {flags}") == ["db", "web"]
        assert await builds.deploy() == ["web"]

    await expect_one_build()
    (builds.context / "start").write_text("1")
    await expect_one_build()
    (builds.context / "start").write_text("2")
    await expect_one_build()
    (builds.context / "start").chmod(0o755)
    await expect_one_build()
    builds.write("{context: db, args: {VERSION: '2'}}")
    await expect_one_build()
    await expect_one_build("--pull")
    await expect_one_build("--no-cache")
    builds.stored.clear()
    await expect_one_build()
    await project.run("service update -d --no-resolve-image --image acme/db:0 shop_db")
    builds.stored.append(SimpleNamespace(id="acme/db:0", name="db"))
    await expect_one_build()


@pytest.mark.parametrize(
    "key", ["additional_contexts: {base: 'service:web'}", "no_cache_filter: [a]", "ssh: [default]"]
)
async def test_members_whose_image_has_inputs_elsewhere_are_always_built(builds, key):
    builds.write(f"{{context: db, {key}}}")
    await builds.deploy()
    assert await builds.deploy() == ["db", "web"]


@pytest.mark.parametrize("change", [{"extension": "{}"}, {"web": "db"}], ids=["own", "shared"])
async def test_the_image_of_a_service_without_a_primary_check_is_always_built(builds, change):
    builds.write(**change)
    first = await builds.deploy()
    assert await builds.deploy() == first != []


async def set_nodes(project, **states):
    for name, state in states.items():
        description = NodeDescription(hostname=name, capabilities=tuple(capability.value for capability in Capability))
        await put(project.api.store, NODES, Node(id=name, state=state, description=description))


async def test_too_few_nodes_refuse_new_members_with_the_files_advice(project):
    await set_nodes(project, a=NodeState.READY, b=NodeState.READY, c=NodeState.DOWN)
    project.write(NEEDS_NODES)
    done = await project.deploy(status=1)
    assert "3 replicas need more nodes than the 2 that can run them now: add nodes, or use single.yaml" in done.err
    assert "max_replicas_per_node" not in done.err
    assert not await project.api.admin.services.list()


async def test_a_cluster_that_has_lost_a_node_can_still_be_deployed(project):
    await set_nodes(project, a=NodeState.READY, b=NodeState.READY, c=NodeState.READY)
    project.write(NEEDS_NODES)
    await project.deploy()
    node = await project.api.admin.nodes.get("c")
    await project.run(f"node update --availability drain {node.id}")
    await project.deploy()


@pytest.mark.parametrize(
    ("extension", "cell"), [("{}", "waits for it"), ("{primary: {test: 'true'}}", "another member takes over")]
)
async def test_the_plan_says_that_members_with_a_primary_check_fail_over(project, extension, cell):
    await set_nodes(project, a=NodeState.READY, b=NodeState.READY, c=NodeState.READY)
    project.write(f"services:\n  db: {{image: db, {MEMBERS}, x-swarmpy: {extension}}}")
    assert cell in (await project.run("stack plan --resolve-image never shop", status=2)).err
