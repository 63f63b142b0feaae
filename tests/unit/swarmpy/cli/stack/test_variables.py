"""`--env-file` and `${COMPOSE_PROJECT_NAME}`. The expected values are those of `docker compose config`."""

import json

import pytest

from swarmpy.manager.store.tables import VOLUME_CLAIMS
from swarmpy.model.storage.volume_claim import VolumeClaim
from tests.support.store import put

VARIABLES = """\
services:
  web: {image: web, environment: {A: "${A}", B: "${B}", C: "${C}", BARE: }}
  extra: {image: extra, profiles: [extra]}
"""
NAMED = """\
services:
  web:
    image: web
    environment: ["NAME=app-${COMPOSE_PROJECT_NAME}", "OTHER=${COMPOSE_PROJECT_NAME:-default}"]
"""
WITH_VOLUME = """\
services: {db: {image: db, volumes: ["data:/data"]}}
volumes: {data: {name: "data-${COMPOSE_PROJECT_NAME}"}}
"""
WITH_CONFIG = """\
services: {web: {image: web, configs: [conf]}}
configs: {conf: {content: "name=${COMPOSE_PROJECT_NAME}"}}
"""


def env_of(project):
    return set(project.specs["shop_web"].task.container.env)


async def deploy_as_earlier_releases_did(project, text):
    project.write(text.replace("${COMPOSE_PROJECT_NAME}", ""))
    await project.deploy()
    project.write(text)


async def test_env_files_replace_dot_env_and_start_at_the_working_directory(project):
    (project.directory / "app").mkdir()
    project.write(VARIABLES, "app/compose.yaml")
    project.write("A=dot\nC=dot", "app/.env")
    project.write("A=one\nB=one\nBARE=one", "one.env")
    project.write("B=${A}-two\nCOMPOSE_PROFILES=extra\nD=$NOWHERE", "two.env")
    flags = "-c app/compose.yaml --env-file one.env --env-file two.env"
    done = await project.deploy(f"{flags} shop")
    assert env_of(project) == {"A=one", "B=one-two", "BARE=one", "C="} and "shop_extra" in project.specs
    assert "two.env:3: the variable NOWHERE is not set" in done.err
    await project.run(f"stack plan --resolve-image never {flags} shop")
    project.shell.environ["A"] = "shell"
    printed = json.loads((await project.run(f"stack config --format json {flags}")).out)
    assert printed["services"]["web"]["environment"] == {"A": "shell", "B": "shell-two", "BARE": "one", "C": ""}


@pytest.mark.parametrize(("name", "error"), [("gone.env", "gone.env"), (".", "directory"), ("bad.env", "bad.env:2")])
async def test_an_env_file_that_cannot_be_used_stops_the_deploy(project, name, error):
    project.write(VARIABLES)
    project.write('A=1\nB="open', "bad.env")
    assert error in (await project.deploy(f"--env-file {name} shop", status=1)).err
    assert not project.specs


async def test_the_project_name_is_the_stacks_name_unless_it_is_set_or_has_a_default(project):
    project.write(NAMED)
    assert "COMPOSE_PROJECT_NAME" not in (await project.deploy("--strict shop")).err
    assert env_of(project) == {"NAME=app-shop", "OTHER=default"}
    project.write("COMPOSE_PROJECT_NAME=mine", ".env")
    await project.deploy()
    assert env_of(project) == {"NAME=app-mine", "OTHER=mine"}


async def test_a_required_project_name_is_satisfied_also_in_standard_input(project):
    project.shell.stdin = NAMED.replace("NAME}", "NAME:?}")
    await project.deploy("-c - shop")
    assert "NAME=app-shop" in env_of(project)


@pytest.mark.parametrize(
    ("text", "kept"), [(NAMED, "service shop_web"), (WITH_VOLUME, "service shop_db"), (WITH_CONFIG, "config shop_conf")]
)
async def test_a_stack_that_was_deployed_with_an_empty_project_name_does_not_change(project, text, kept):
    await deploy_as_earlier_releases_did(project, text)
    specs = project.specs
    await project.run("stack plan --resolve-image never shop")
    assert f"stays empty, because the stack's name would change {kept}" in (await project.deploy()).err
    assert project.specs == specs


async def test_the_volume_of_a_removed_stack_keeps_the_project_name_empty(project):
    claim = VolumeClaim(id="c1", service="shop_db", slot=1, source="data-", node_id="n1")
    await put(project.api.store, VOLUME_CLAIMS, claim)
    project.write(WITH_VOLUME)
    assert "would change volume data-" in (await project.deploy()).err
    assert [mount.source for mount in project.specs["shop_db"].task.container.mounts] == ["data-"]


async def test_an_edit_does_not_take_the_project_name_away(project):
    project.write(NAMED.replace("OTHER=${COMPOSE_PROJECT_NAME:-default}", "OTHER="))
    await project.deploy()
    project.write(NAMED.replace(":-default", ""))
    await project.deploy()
    assert env_of(project) == {"NAME=app-shop", "OTHER=shop"}


async def test_config_leaves_the_project_name_to_the_deploy(project):
    project.write(NAMED.replace('"OTHER=', '"${COMPOSE_PROJECT_NAME}_OTHER='))
    done = await project.run("stack config --strict")
    assert "app-${COMPOSE_PROJECT_NAME}" in done.out
    project.write(done.out)
    await project.deploy()
    assert env_of(project) == {"NAME=app-shop", "shop_OTHER=default"}


@pytest.mark.parametrize(
    ("keys", "env"),
    [
        ("env_file: app.env", {"A=shop-a", "B=b"}),
        ("env_file: [{path: app.env}, {path: gone.env, required: false}]", {"A=shop-a", "B=b"}),
        ("environment: [COMPOSE_PROJECT_NAME]", {"COMPOSE_PROJECT_NAME=shop"}),
        ("environment: {COMPOSE_PROJECT_NAME: }", {"COMPOSE_PROJECT_NAME=shop"}),
    ],
)
async def test_a_services_environment_inherits_the_project_name(project, keys, env):
    project.write("A=${COMPOSE_PROJECT_NAME}-a\nB=${COMPOSE_PROJECT_NAME:-b}", "app.env")
    project.write(f"services: {{web: {{image: web, {keys}}}}}")
    await project.deploy()
    assert env_of(project) == env
    project.write((await project.run("stack config")).out)
    assert "shop_web is up to date" in (await project.deploy()).out


async def test_a_service_that_was_deployed_without_the_project_name_in_its_env_file_does_not_change(project):
    project.write("A=${COMPOSE_PROJECT_NAME}-a", "app.env")
    project.write("services: {web: {image: web, env_file: [{path: app.env, format: raw}]}}")
    await project.deploy()
    project.write("services: {web: {image: web, env_file: app.env}}")
    assert "would change service shop_web" in (await project.deploy()).err
    assert env_of(project) == {"A=${COMPOSE_PROJECT_NAME}-a"}


async def test_the_env_files_that_compose_would_read_are_named(project):
    project.write(NAMED)
    project.write("A=1", "prod.env")
    project.shell.environ["COMPOSE_ENV_FILES"] = ".env,prod.env"
    assert "add `--env-file .env --env-file prod.env`" in (await project.deploy()).err
    assert "COMPOSE_ENV_FILES" not in (await project.deploy("--env-file prod.env shop")).err
    project.shell.environ["COMPOSE_ENV_FILES"] = "./.env"
    assert "COMPOSE_ENV_FILES" not in (await project.deploy()).err
