"""The default file, the commit variable, and deploys of chosen services."""

import os

import pytest
from msgspec.structs import replace

from swarmpy.deploy import DeployListener
from swarmpy.deploy.request import DeployOptions, read_request
from swarmpy.manager.store.tables import CLUSTERS, CONFIGS, NETWORKS
from swarmpy.model.states import Defaults, RestartCondition
from tests.support.builders import commit_all
from tests.support.store import put

STACK = """\
services:
  web: {{image: "web:{0}", depends_on: [cache], configs: [conf]}}
  cache: {{image: "cache:{0}", depends_on: [db], networks: [back]}}
  db: {{image: "db:{0}", configs: [conf]}}
networks: {{back: {{}}}}
configs:
  conf: {{content: "{0}"}}
  unused: {{content: "{0}"}}
"""
BUILDS = """\
services:
  base: {build: {dockerfile_inline: FROM scratch}, image: base}
  web: {build: {dockerfile_inline: FROM base}}
  worker: {build: {dockerfile_inline: FROM base}}
  other: {build: {dockerfile_inline: FROM other}}
"""


async def test_the_default_file_is_found_in_the_order_of_compose(project):
    for name in ("docker-compose.yaml", "docker-compose.yml", "compose.yml", "compose.yaml"):
        project.write(f"services: {{web: {{image: {name}}}}}", name)
        done = await project.run("stack config")
        assert f"image: {name}\n" in done.out
    assert done.err.startswith("Warning: using compose.yaml, and not compose.yml or ")


async def test_an_override_file_is_named_but_not_read(project):
    project.write("services: {web: {image: web}}")
    project.write("services: {web: {image: debug}}", "compose.override.yaml")
    assert "add `-c compose.yaml -c compose.override.yaml`" in (await project.deploy()).err
    assert project.images == {"shop_web": "web:latest"}
    assert "override" not in (await project.run("stack plan --resolve-image never -c compose.yaml shop")).err
    project.write("COMPOSE_FILE=./compose.yaml:debug.yaml", ".env")
    assert "add `-c ./compose.yaml -c debug.yaml`" in (await project.run("stack config")).err


async def test_a_file_that_compose_would_not_read_is_not_deployed(project):
    project.write("services: {web: {image: debug}}")
    project.write("COMPOSE_FILE=base.yaml:prod.yaml", ".env")
    assert "add `-c base.yaml -c prod.yaml`, or `-c compose.yaml`" in (await project.deploy(status=2)).err
    assert project.specs == {}


async def test_a_file_that_compose_would_find_elsewhere_is_named(project, monkeypatch):
    project.write("services: {web: {image: web}}")
    (project.directory / "src").mkdir()
    monkeypatch.chdir(project.directory / "src")
    assert "add `-c ../compose.yaml`" in (await project.deploy(status=2)).err
    project.shell.environ["COMPOSE_FILE"] = "my prod.yaml"
    assert "add `-c 'my prod.yaml'`" in (await project.deploy(status=2)).err


async def test_a_file_that_is_mounted_without_a_dot_is_not_taken_for_a_volume(project):
    project.write("services: {web: {image: web, volumes: ['site.json:/site.json']}}")
    assert "./site.json" not in (await project.deploy(status=1)).err
    project.write("{}", "site.json")
    assert "to mount the project's own, write `./site.json`" in (await project.deploy(status=1)).err


async def test_a_new_commit_redeploys_only_the_services_that_use_it(project):
    project.shell.environ["PATH"] = os.environ["PATH"]
    project.write("services: {web: {image: a, environment: [SWARMPY_COMMIT]}, db: {image: a}}")
    commit_all(project.directory)
    await project.deploy()
    project.write("", "other")
    commit = commit_all(project.directory)
    assert "Service shop_db is up to date" in (await project.deploy()).out
    assert project.specs["shop_web"].task.container.env == (f"SWARMPY_COMMIT={commit}",)
    rows = (await project.run("stack history --format '{{.Number}} {{.Commit}} {{.Services}}' shop")).out
    assert rows.splitlines()[0] == f"2 {commit[:7]} shop_web"


async def test_chosen_services_leave_the_others_alone_even_if_they_share_a_config(project):
    project.write(STACK.format(1))
    await project.deploy()
    before = project.specs
    project.write(STACK.format(2))
    plan = (await project.run("stack plan --resolve-image never shop web", status=2)).out
    assert "shop_web" in plan and "shop_db" not in plan and "unused" not in plan
    assert (await project.deploy("shop web")).err == ""
    assert project.images["shop_web"] == "web:2"
    assert {name for name, spec in project.specs.items() if spec != before[name]} == {"shop_web"}
    numbers = {one.name: one.number for one in project.api.store.view().all(CONFIGS)}
    assert numbers == {"shop_conf": 2, "shop_unused": 1}


async def test_a_rollback_undoes_only_the_deploy_of_the_chosen_services(project):
    for version, arguments in ((1, "shop"), (2, "shop web"), (2, "shop shop_cache")):
        project.write(STACK.format(version))
        await project.deploy(arguments)
    await project.run("stack rollback -d shop")
    assert project.images == {"shop_web": "web:2", "shop_cache": "cache:1", "shop_db": "db:1"}


async def test_dependencies_must_be_chosen_or_deployed(project):
    project.write(STACK.format(1))
    error = (await project.deploy("shop web", status=1)).err
    assert "compose.yaml:2: services.web.depends_on: db and cache are not deployed: add `db cache`" in error
    await project.deploy("shop db")
    assert [one.name for one in project.api.store.view().all(NETWORKS)] == ["shop_default"]
    await project.deploy("shop cache")
    project.write(STACK.format(2))
    out = (await project.deploy("shop web db")).out
    assert out.index("service shop_db") < out.index("service shop_web")


@pytest.mark.parametrize(
    ("keys", "defaults", "condition"),
    [
        ("", Defaults.SAFE, RestartCondition.NONE),
        ("deploy: {mode: replicated-job}", Defaults.SAFE, RestartCondition.NONE),
        ("restart: on-failure", Defaults.SAFE, RestartCondition.ON_FAILURE),
        ("deploy: {restart_policy: {max_attempts: 3}}", Defaults.SAFE, RestartCondition.ANY),
        ("", Defaults.DOCKER, RestartCondition.ANY),
    ],
)
async def test_an_awaited_service_runs_once_unless_it_has_a_restart_policy(project, keys, defaults, condition):
    (cluster,) = project.api.store.view().all(CLUSTERS)
    await put(project.api.store, CLUSTERS, replace(cluster, spec=replace(cluster.spec, defaults=defaults)))
    after = "depends_on: {migrate: {condition: service_completed_successfully}}"
    project.write(f"services: {{migrate: {{image: a, {keys}}}, web: {{image: a, {after}}}}}")
    await project.deploy("shop migrate")
    assert project.specs["shop_migrate"].task.restart.condition is condition


async def test_a_job_that_is_left_out_is_mentioned(project):
    after = "{migrate: {condition: service_completed_successfully}}"
    project.write(f"services: {{migrate: {{image: a}}, web: {{image: a, depends_on: {after}}}}}")
    await project.deploy()
    assert "does not run migrate again: to do so, add `migrate`" in (await project.deploy("shop web")).err


@pytest.mark.parametrize(
    ("arguments", "status", "message"),
    [
        ("shop wep", 1, "has no enabled service wep; did you mean web?"),
        ("--prune shop web", 2, "--prune concerns the whole stack"),
        ("--no-cache shop", 2, "--no-cache needs --build"),
        ("--pull shop", 2, "--pull needs --build"),
    ],
)
async def test_bad_arguments_are_refused(project, arguments, status, message):
    project.write(STACK.format(1))
    assert message in (await project.deploy(arguments, status)).err


async def test_only_the_chosen_images_and_their_bases_are_built_with_the_flags(tmp_path):
    (tmp_path / "compose.yaml").write_text(BUILDS)
    options = DeployOptions("shop", tmp_path, {}, services=["worker"], build=True, no_cache=True, pull=True)
    images = (await read_request(DeployListener(), None, options, upload=True)).desired.images
    assert [(one.name, one.build.no_cache, one.build.pull) for one in images] == [
        ("base", True, True),
        ("web", True, True),
    ]
