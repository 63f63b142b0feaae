"""A deploy protects data in a swarm with Docker's defaults too."""

import io

import pytest
from msgspec.structs import replace

from swarmpy.cli.session import Session
from swarmpy.cli.swarm.adopt import _keep_docker_defaults
from swarmpy.compose.diff.diff import replaces_tasks
from swarmpy.deploy.packing.bind_mounts import decide_project_path
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.spec.payloads import writable_archives
from swarmpy.model.states import Defaults, RestartCondition
from swarmpy.model.storage.services.shared_volumes import GROUP_LABEL
from tests.support.builders import commit_all
from tests.support.projects import write_files
from tests.support.users import access_api
from tests.unit.swarmpy.cli.stack.test_bind_mounts import PLAN, sending_read_only
from tests.unit.swarmpy.cli.stack.test_project_volumes import DATA, SafeShop

SHARING = "  other: {image: other, volumes: ['one:/o']}\nvolumes: {one: }"


class DockerShop(SafeShop):
    async def use_docker_defaults(self):
        spec = replace(get_cluster(self.api.store.view()).spec, defaults=Defaults.DOCKER)
        await self.set_cluster(spec=spec)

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


@pytest.mark.parametrize("has_tracked_file", [False, True])
@pytest.mark.parametrize("is_removed", [False, True])
async def test_a_project_volume_stays_mounted_after_a_switch(shop, has_tracked_file, is_removed):
    volumes = ("./data:/d", "./data/logs:/l", ".:/app")
    await shop.deploy(*volumes[:2], extra="restart: always")
    await shop.deploy(*volumes, extra="restart: always")
    before = shop.mounts()
    await shop.use_docker_defaults()
    if has_tracked_file:
        commit_all(write_files(shop.root, {"data/logo.svg": "logo"}))
    if is_removed:
        await shop.run("stack rm -d shop")
    out = await shop.deploy(*volumes, extra="restart: always")
    assert shop.mounts() == before == {"/d": DATA, "/l": f"{DATA}/logs", "/app/data": DATA}
    assert ("/d/logo.svg" in shop.files(), "hides" in out) == (has_tracked_file, False)


async def test_the_rules_hold(shop):
    await shop.use_docker_defaults()
    shop.api.node_paths["a"].add(f"{shop.root}/conf")
    write_files(shop.root, {"conf/site.conf": "text"})
    out = await shop.deploy("./src:/app", "./conf:/c:ro", "one:/d", others=SHARING)
    assert shop.writable() == ["/app"]
    assert "ROOT/conf" not in shop.binds()
    assert GROUP_LABEL in shop.service().spec.labels
    assert "IF ITS NODE FAILS" in out
    assert "can run on different nodes" not in out
    shop.write(others="  new: {image: new, volumes: ['./data:/d']}")
    assert "./data becomes an empty volume" in await shop.run()


@pytest.mark.parametrize(
    ("defaults", "condition", "update"),
    [("safe", RestartCondition.ON_FAILURE, ""), ("docker", RestartCondition.ANY, "; pauses on a failure")],
)
async def test_the_defaults_decide_an_omitted_restart_policy_and_failure_action(shop, defaults, condition, update):
    await shop.run(f"swarm update --defaults {defaults}")
    out = await shop.deploy("./data:/d")
    assert shop.service().spec.task.restart.condition is condition
    assert f"with a short stop{update}; the image stays" in out


def without_optional_upload(*arguments):
    return decide_project_path(*arguments)._replace(may_upload=False)


@pytest.mark.parametrize("has_run", [False, True])
async def test_an_unchanged_file_keeps_its_mounts_and_tasks(shop, has_run):
    await shop.use_docker_defaults()
    write_files(shop.root, {"conf/site.conf": "text"})
    shop.api.node_paths["a"] |= {f"{shop.root}/data", f"{shop.root}/conf"}
    with sending_read_only(), pytest.MonkeyPatch.context() as earlier_release:  # it also kept such a bind mount
        earlier_release.setattr("swarmpy.deploy.bind_mounts.decide_project_path", without_optional_upload)
        await shop.deploy("./data:/d", "./conf:/c:ro", "./src:/app", "/srv/db:/db", "one:/one", others=SHARING)
    if has_run:
        await shop.start_task()
    before, other = shop.service().spec, shop.service("shop_other")
    assert "its tasks keep running" in await shop.run(PLAN, status=2)
    await shop.run()
    assert shop.binds() == ["ROOT/data", "ROOT/conf", "/srv/db", "shop_one"]
    assert (shop.files(), shop.writable()) == ({"/app/app.py": b"code"}, ["/app"])
    assert not replaces_tasks(before, shop.service().spec)
    assert shop.service("shop_other").spec_version == other.spec_version
    await shop.run(PLAN)


async def test_a_bound_directory_is_not_replaced_from_another_checkout(shop):
    await shop.use_docker_defaults()
    await shop.deploy("/srv/db:/d")  # what `./db` meant in a checkout on a manager
    shop.write("./db:/d")
    assert "to keep the data, write `- /srv/db:/d`" in await shop.run(status=1)


async def test_a_job_does_not_run_again_only_because_its_files_would_be_writable(shop):
    await shop.use_docker_defaults()
    with sending_read_only():
        await shop.deploy("./src:/app", extra="deploy: {mode: replicated-job}")
    before = shop.service()
    await shop.run()
    assert (shop.service().spec, shop.service().iteration) == (before.spec, before.iteration)
    await shop.deploy("./src:/app", extra="deploy: {mode: replicated-job}\n    command: migrate")
    assert shop.writable() == ["/app"]


async def test_adopting_a_docker_swarm_keeps_its_defaults(shop):
    out = io.StringIO()
    await _keep_docker_defaults(Session(out=out, err=out, environ={}), shop.api.admin)
    cluster = get_cluster(shop.api.store.view())
    assert cluster.spec.defaults is Defaults.DOCKER
    assert "for an omitted update order, failure action and restart policy" in out.getvalue()
