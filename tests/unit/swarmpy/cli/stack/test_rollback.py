"""`stack rollback` refuses to restore a version that needs a removed service, and the earlier files restart nothing."""

import pytest

from swarmpy.manager.store.tables import NODES
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.states import NodeState
from tests.support.store import put
from tests.support.users import prove_good

DB = "image: 'db:1', volumes: [data:/d]"
ROUTE = "x-swarmpy: {routes: [{host: shop.test, port: 80, tls: 'off'}]}"
FILES = "volumes: {data: {}}\nsecrets: {key: {file: text}}\nconfigs: {conf: {file: text}}"
USES_FILE = ["secrets: [key]", "configs: [conf]", "volumes: ['./text:/text:ro']"]


@pytest.fixture(autouse=True)
async def node(project):
    await put(project.api.store, NODES, Node(id="a", description=NodeDescription("a"), state=NodeState.READY))


async def deploy(project, flags="--prune", text="-", **services):
    project.write(text, "text")
    project.write("services:\n" + "".join(f"  {name}: {{{keys}}}\n" for name, keys in services.items()) + FILES)
    done = await project.deploy(f"{flags} shop")
    while (await project.api.admin.deploys.list("shop"))[0].is_active:
        for name in project.specs:
            if name in project.specs:
                await prove_good(project.api, name)
    return done


async def refusal(project):
    revision = project.api.store.revision
    error = (await project.run("stack rollback -d --force shop", status=1)).err
    assert project.api.store.revision == revision and "deploy the earlier Compose file with --prune" in error
    return error


@pytest.mark.parametrize(
    "keys",
    [
        "environment: [DB=NAME]",
        "environment: [USER=postgres, 'URL=postgres://postgres:x@NAME:5432/postgres']",
        "command: [serve, --db=tasks.NAME]",
        *USES_FILE,
    ],
)
async def test_a_version_that_names_a_renamed_service_is_not_restored(project, keys):
    await deploy(project, text="host postgres;", postgres=DB, web=f"image: web, {keys.replace('NAME', 'postgres')}")
    await deploy(project, text="host db;", db=DB, web=f"image: web, {keys.replace('NAME', 'db')}")
    assert "shop_postgres was removed, and the earlier version of shop_web refers to it as `postgres`" in await refusal(
        project
    )


@pytest.mark.parametrize(
    ("before", "after", "reason"),
    [
        ({"cache": "image: cache", "web": "image: 'web:1', depends_on: [cache]"}, {}, "depends on it"),
        ({"postgres": DB, "web": "image: 'web:1'"}, {"db": DB}, "although shop_db has taken its place"),
        (
            {"old": f"image: old, {ROUTE}", "web": "image: 'web:1'"},
            {"web": f"image: 'web:2', {ROUTE}"},
            "drop the route",
        ),
        (
            {"cache": "image: cache, networks: {default: {aliases: [kv]}}", "web": "image: web, environment: [A=kv]"},
            {},
            "refers to it as `kv`",
        ),
    ],
)
async def test_other_signs_that_a_removed_service_is_needed(project, before, after, reason):
    await deploy(project, **before)
    await deploy(project, **{"web": "image: 'web:2'", **after})
    assert reason in await refusal(project)


async def test_a_dependency_counts_after_a_rollback_of_another_service(project):
    await deploy(project, api="image: 'api:1'", web="image: 'web:1'")
    await deploy(project, api="image: 'api:2'", cache="image: cache", web="image: 'web:2', depends_on: [cache]")
    await project.run("service rollback -d shop_api")
    await prove_good(project.api, "shop_api")
    await deploy(project, api="image: 'api:1'", web="image: 'web:3'")
    assert "depends on it" in await refusal(project)


async def test_a_service_that_a_user_has_removed_after_the_deploy_counts(project):
    await deploy(project, cache="image: cache", web="image: web, environment: [CACHE=cache]")
    await deploy(project, flags="", web="image: web")
    await project.run("service rm shop_cache")
    assert "service shop_cache was removed" in await refusal(project)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({"admin": "image: admin, depends_on: [web]", "web": "image: 'web:1', environment: [URL=/admin]"}, {}),
        ({"job": "image: job, deploy: {mode: replicated-job}", "web": "image: 'web:1', depends_on: [job]"}, {}),
        (
            {"worker": "image: 'web:1', command: work", "web": "image: 'web:1'"},
            {"jobs": "image: 'web:2', command: work"},
        ),
        (
            {"postgres": DB, "web": "image: 'web:1', environment: [DB=postgres]"},
            {"db": f"{DB}, networks: {{default: {{aliases: [postgres]}}}}"},
        ),
    ],
)
async def test_a_removed_service_that_is_not_needed_is_no_reason_to_refuse(project, before, after):
    await deploy(project, **before)
    await deploy(project, web="image: 'web:2'", **after)
    done = await project.run("stack rollback -d shop")
    assert project.images["shop_web"] == "web:1" and "service rm shop_db" not in done.out


@pytest.mark.parametrize("is_swap", [False, True])
async def test_a_taken_port_is_found_before_the_first_transaction(project, is_swap):
    def publishing(port):
        return f"image: web, ports: ['{port}:80']"

    many, site = [f"s{number:02}" for number in range(13)], {"site": publishing(8081)} if is_swap else {}
    await deploy(project, **dict.fromkeys(many, "image: 'web:1'"), web=publishing(8080), **site)
    await deploy(project, **dict.fromkeys(many, "image: 'web:2'"), web=publishing(8081), site=publishing(8080))
    before = project.specs
    assert "already published by service shop_" in (await project.run("stack rollback -d shop", status=1)).err
    assert project.specs == before


@pytest.mark.parametrize("keys", USES_FILE)
async def test_the_earlier_files_keep_the_tasks_of_a_service_that_was_rolled_back(project, keys):
    web = f"image: web, {keys}"
    await deploy(project, text="one", web=web)
    await deploy(project, text="two", web=web)
    await project.run("stack rollback -d shop")
    await prove_good(project.api, "shop_web")
    restored = project.specs
    project.write("one", "text")
    assert "Services: 1 up to date" in (await project.run("stack plan --resolve-image never shop", status=2)).out
    for _ in range(2):
        assert "Service shop_web is up to date" in (await deploy(project, text="one", web=web)).out
        assert project.specs == restored
    await project.run("stack plan --resolve-image never shop")
    assert "Updating service shop_web" in (await deploy(project, text="two", web=web)).out
