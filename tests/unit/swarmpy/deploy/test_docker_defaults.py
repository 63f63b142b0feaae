"""A deploy protects data in a swarm with Docker's defaults too, from the finalization of its upgrade on."""

import io

import pytest
from msgspec.structs import replace

from swarmpy.cli.session import Session
from swarmpy.cli.swarm.adopt import _keep_docker_defaults
from swarmpy.compose.diff.diff import replaces_tasks
from swarmpy.deploy.packing.project_volumes import ProjectVolumePlan
from swarmpy.manager.store.view import get_cluster
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.placement.shared_volumes import GROUP_LABEL
from swarmpy.model.spec.payloads import writable_archives
from swarmpy.model.states import Defaults, RestartCondition
from tests.support.builders import commit_all
from tests.support.projects import write_files
from tests.support.users import access_api
from tests.unit.swarmpy.cli.stack.test_bind_mounts import DEPLOY, PLAN
from tests.unit.swarmpy.cli.stack.test_project_volumes import DATA, SafeShop

SHARING = "  other: {image: other, volumes: ['one:/o']}\nvolumes: {one: }"


class DockerShop(SafeShop):
    async def use_docker_defaults(self, *, is_finalized):
        spec = replace(get_cluster(self.api.store.view()).spec, defaults=Defaults.DOCKER)
        await self.set_cluster(spec=spec, feature_level=features.LEVEL if is_finalized else features.LAST_LEVEL)

    async def finalize(self):
        await self.set_cluster(feature_level=features.LEVEL)

    def writable(self):
        return writable_archives(self.service().spec.task.container)


@pytest.fixture
async def shop(tmp_path, monkeypatch):
    root = write_files(tmp_path / "shop", {"src/app.py": "code"})
    commit_all(root)
    monkeypatch.chdir(root)
    monkeypatch.setenv("HOME", str(tmp_path))
    async with access_api() as api:
        yield await DockerShop(api, root).set_up()


@pytest.mark.parametrize("is_finalized", [False, True])
@pytest.mark.parametrize("has_tracked_file", [False, True])
@pytest.mark.parametrize("is_removed", [False, True])
async def test_a_project_volume_stays_mounted_after_a_switch(shop, is_finalized, has_tracked_file, is_removed):
    volumes = ("./data:/d", "./data/logs:/l", ".:/app")
    await shop.deploy(*volumes, extra="restart: always")
    before = shop.mounts()
    await shop.use_docker_defaults(is_finalized=is_finalized)
    if has_tracked_file:
        commit_all(write_files(shop.root, {"data/logo.svg": "logo"}))
    if is_removed:
        await shop.run("stack rm -d shop")
    out = await shop.deploy(*volumes, extra="restart: always")
    assert shop.mounts() == before == {"/d": DATA, "/l": f"{DATA}/logs", "/app/data": DATA}
    assert ("./data is a volume, which hides this machine's files" in out) == has_tracked_file


@pytest.mark.parametrize("is_finalized", [False, True])
async def test_the_rules_begin_at_finalization(shop, is_finalized):
    await shop.use_docker_defaults(is_finalized=is_finalized)
    shop.api.node_paths["a"].add(f"{shop.root}/conf")
    write_files(shop.root, {"conf/site.conf": "text"})
    out = await shop.deploy("./src:/app", "./conf:/c:ro", "one:/d", others=SHARING)
    assert shop.writable() == (["/app"] if is_finalized else [])
    assert ("ROOT/conf" in shop.binds()) != is_finalized
    assert (GROUP_LABEL in shop.service().spec.labels) == is_finalized
    assert ("is sent and mounted read-only" in out) != is_finalized
    assert ("IF ITS NODE FAILS" in out) == is_finalized
    assert ("can run on different nodes" in out) != is_finalized
    shop.write(others="  new: {image: new, volumes: ['./data:/d']}")
    if is_finalized:
        assert "./data becomes an empty volume" in await shop.run()
    else:
        assert "./data is on no node" in await shop.run(status=1)
        assert "swarmpy swarm upgrade --finalize" in await shop.run(f"{DEPLOY.replace(' -d', '')} --adopt", status=1)


@pytest.mark.parametrize(
    ("defaults", "condition", "update"),
    [("safe", RestartCondition.ON_FAILURE, ""), ("docker", RestartCondition.ANY, "; pauses on a failure")],
)
async def test_the_defaults_decide_an_omitted_restart_policy_and_failure_action(shop, defaults, condition, update):
    await shop.run(f"swarm update --defaults {defaults}")
    out = await shop.deploy("./data:/d")
    assert shop.service().spec.task.restart.condition is condition
    assert f"with a short stop{update}; the image stays" in out


@pytest.mark.parametrize("has_run", [False, True])
async def test_an_unchanged_file_keeps_its_mounts_and_tasks_after_finalization(shop, has_run):
    await shop.use_docker_defaults(is_finalized=False)
    write_files(shop.root, {"conf/site.conf": "text"})
    shop.api.node_paths["a"] |= {f"{shop.root}/data", f"{shop.root}/conf"}
    await shop.deploy("./data:/d", "./conf:/c:ro", "./src:/app", "/srv/db:/db", "one:/one", others=SHARING)
    if has_run:
        await shop.start_task()
    before, other = shop.service().spec, shop.service("shop_other")
    await shop.finalize()
    assert "its tasks keep running" in await shop.run(PLAN, status=2)
    await shop.run()
    assert shop.binds() == ["ROOT/data", "ROOT/conf", "/srv/db", "shop_one"]
    assert (shop.files(), shop.writable()) == ({"/app/app.py": b"code"}, ["/app"])
    assert not replaces_tasks(before, shop.service().spec)
    assert shop.service("shop_other").spec_version == other.spec_version
    await shop.run(PLAN)


async def test_a_bound_directory_is_not_replaced_from_another_checkout_after_finalization(shop):
    await shop.use_docker_defaults(is_finalized=False)
    await shop.deploy("/srv/db:/d")  # what `./db` meant in a checkout on a manager
    await shop.finalize()
    shop.write("./db:/d")
    assert "to keep the data, write `- /srv/db:/d`" in await shop.run(status=1)


async def test_a_job_does_not_run_again_only_because_its_files_would_be_writable(shop):
    await shop.use_docker_defaults(is_finalized=False)
    await shop.deploy("./src:/app", extra="deploy: {mode: replicated-job}")
    before = shop.service()
    await shop.finalize()
    await shop.run()
    assert (shop.service().spec, shop.service().iteration) == (before.spec, before.iteration)
    await shop.deploy("./src:/app", extra="deploy: {mode: replicated-job}\n    command: migrate")
    assert shop.writable() == ["/app"]


@pytest.mark.parametrize("is_finalized", [False, True])
async def test_adopting_a_docker_swarm_never_turns_the_rules_off(shop, is_finalized):
    await shop.set_cluster(feature_level=features.LEVEL if is_finalized else features.LAST_LEVEL)
    out = io.StringIO()
    await _keep_docker_defaults(Session(out=out, err=out, environ={}), shop.api.admin)
    cluster = get_cluster(shop.api.store.view())
    assert not cluster.awaits_protections
    assert cluster.spec.defaults is (Defaults.DOCKER if is_finalized else Defaults.SAFE)
    assert ("for an omitted update order, failure action and restart policy" in out.getvalue()) == is_finalized


@pytest.mark.parametrize("path", ["./data", "./data/logs"])
async def test_the_managers_refuse_the_deploy_in_which_the_last_release_unmounts_a_volume(shop, monkeypatch, path):
    """With Docker's defaults, that client knows no project volumes, and sends files as read-only without `:ro`."""
    await shop.deploy("./data:/all", "./data/logs:/logs")
    await shop.use_docker_defaults(is_finalized=True)
    commit_all(write_files(shop.root, {"data/logs/logo.svg": "logo"}))
    before = shop.mounts()
    with monkeypatch.context() as last_release:
        last_release.setattr(Cluster, "awaits_protections", True)
        last_release.setattr("swarmpy.deploy.checks.plan_project_volumes", no_project_volumes)
        shop.write("./data:/all" if path == "./data" else "./data/logs:/logs")
        assert "would start with the project's files" in await shop.run(status=1)
    assert shop.mounts() == before


async def no_project_volumes(*_):
    return ProjectVolumePlan()
