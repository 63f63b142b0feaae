"""`stack rollback` creates removed services again or is refused, and the earlier files restart nothing."""

import pytest
from msgspec.structs import replace

from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.states import NodeState, TaskState
from swarmpy.model.workload.task import Task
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
    error = (await project.run("stack rollback -d shop", status=1)).err
    assert project.api.store.revision == revision and "Deploy the earlier Compose file with --prune" in error
    return error


@pytest.mark.parametrize(
    ("worker", "web_before", "web_after"),
    [
        ("", "environment: [QUEUE_DRIVER=worker]", "environment: [QUEUE_DRIVER=sync]"),
        ("volumes: [data:/d]", "volumes: [data:/d]", "volumes: [data:/d]"),
        ("ports: ['8080:80']", "", "ports: ['8080:80']"),
        (ROUTE, "", ROUTE),
    ],
)
async def test_a_removed_service_returns_with_the_earlier_versions(project, worker, web_before, web_after):
    await deploy(project, worker=f"image: worker, {worker}", web=f"image: 'web:1', {web_before}")
    before = project.specs
    await deploy(project, web=f"image: 'web:2', {web_after}")
    done = await project.run("stack rollback -d shop")
    assert done.out == "Rolling back service shop_web\nRecreating service shop_worker\n"
    assert project.specs == before


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (DB, "image: 'other:1', volumes: [data:/d]"),
        ("image: old, ports: ['8080:80']", "image: new, ports: ['8080:80']"),
        ("image: 'app:1', command: schedule", "image: 'app:2', command: schedule"),
    ],
)
@pytest.mark.parametrize("remedy", ["--force", "--prune"])
async def test_a_replaced_service_does_not_return_beside_its_successor(project, old, new, remedy):
    await deploy(project, old=old, web="image: 'web:1'")
    await deploy(project, new=new, web="image: 'web:2'")
    assert "shop_old, which cannot be created again because shop_new has taken its place" in await refusal(project)
    if remedy == "--force":
        assert "Skipping service shop_old" in (await project.run("stack rollback -d --force shop")).out
    else:
        await deploy(project, old=old, web="image: 'web:1'")
    assert project.images["shop_web"] == "web:1"
    assert project.specs.keys() == {"shop_web", "shop_new" if remedy == "--force" else "shop_old"}


async def test_a_service_does_not_return_while_another_writes_to_its_data(project):
    await deploy(project, old=DB, web="image: 'web:1'")
    await deploy(project, web="image: 'web:2', volumes: [data:/d]")
    assert "shop_web has taken its place" in await refusal(project)
    await project.run("stack rollback -d --force shop")
    assert project.images == {"shop_web": "web:1"}


async def test_a_service_with_data_returns_only_once_its_task_has_stopped(project):
    await deploy(project, old=DB, web="image: 'web:1'")
    (old,) = project.api.store.view().find(SERVICES, "name", "shop_old")
    await deploy(project, web="image: 'web:2'")
    task = Task(id="t", service_id=old.id, spec_version=1, slot=1, node_id="a", state=TaskState.RUNNING)
    await put(project.api.store, TASKS, task)
    assert "has not stopped yet" in await refusal(project)
    await put(project.api.store, TASKS, replace(project.api.store.view().get(TASKS, "t"), state=TaskState.SHUTDOWN))
    assert "Recreating service shop_old" in (await project.run("stack rollback -d shop")).out


async def test_a_service_whose_network_was_pruned_does_not_return(project):
    project.write("services: {web: {image: web}, old: {image: old, networks: [back]}}\nnetworks: {back: }")
    await project.deploy("shop")
    await deploy(project, web="image: 'web:2'")
    assert "because network " in await refusal(project)


@pytest.mark.parametrize("keys", ["deploy: {mode: replicated-job}", "restart: on-failure"])
async def test_a_removed_migration_is_not_run_again(project, keys):
    await deploy(project, seed=f"image: seed, {keys}", web="image: 'web:1'")
    (seed,) = project.api.store.view().find(SERVICES, "name", "shop_seed")
    task = Task(id="t", service_id=seed.id, spec_version=1, slot=1, state=TaskState.COMPLETE)
    await put(project.api.store, TASKS, task)
    await deploy(project, web="image: 'web:2'")
    assert "Skipping service shop_seed" in (await project.run("stack rollback -d shop")).out
    assert project.images == {"shop_web": "web:1"}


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
