"""Renaming a service, a volume or a stack gives the data one writer, or is refused before any change."""

import asyncio

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.store.tables import CLUSTERS, NODES, SERVICES, TASKS, VOLUME_CLAIMS, VOLUME_TRANSFERS
from swarmpy.manager.volumes.checks.rename_checks import SAME_DEPLOY_S
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.states import Defaults, NodeState, TaskState
from swarmpy.model.storage.volume_claim import VolumeClaim, claim_id
from swarmpy.model.storage.volume_transfer import TransferKind, TransferStep, VolumeTransfer
from swarmpy.model.workload.task import Task
from tests.support.store import put
from tests.support.users import grant

DB = "image: 'db:1', volumes: [data:/d]"
ROWS = "image: 'db:1', volumes: [rows:/d]"
WEB = "image: web"
ROUTE = "x-swarmpy: {routes: [{host: shop.test, port: 80, tls: 'off'}]}"
SECOND_WRITER = "services.database.volumes: service shop_db also writes to"


def write(project, volumes="data: {}, rows: {}", **services):
    lines = "".join(f"  {name}: {{{keys}}}\n" for name, keys in services.items())
    project.write(f"services:\n{lines}volumes: {{{volumes}}}\n")


async def use_defaults(project, defaults):
    cluster = project.api.store.view().get(CLUSTERS, "c")
    await put(project.api.store, CLUSTERS, replace(cluster, spec=replace(cluster.spec, defaults=defaults)))


async def add_claim(project, source, service="shop_db"):
    claim = VolumeClaim(claim_id(service, 1, "n1", source), service, 1, source, "n1", node_name="node1")
    await put(project.api.store, VOLUME_CLAIMS, claim)


async def deploy_with_data(project, defaults=Defaults.SAFE, **services):
    await use_defaults(project, defaults)
    write(project, **(services or {"db": DB}))
    await project.deploy()
    for mount in project.specs["shop_db"].task.container.mounts:
        await add_claim(project, mount.source)


async def refusal(project, arguments="shop"):
    """Return the error of a deploy, after checking that the plan has it too, and that nothing has changed."""
    before = project.specs
    planned = await project.run(f"stack plan --resolve-image never {arguments}", status=1)
    assert (await project.deploy(arguments, status=1)).err == planned.err
    assert project.specs == before
    return planned.err


@pytest.mark.parametrize("defaults", [Defaults.SAFE, Defaults.DOCKER])
async def test_a_renamed_service_needs_prune(project, defaults):
    await deploy_with_data(project, defaults)
    write(project, database=DB)
    assert f"compose.yaml:2: {SECOND_WRITER} volume shop_data" in await refusal(project)
    await project.deploy("--prune shop")
    assert list(project.specs) == ["shop_database"]


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (DB, "image: fork, command: [serve], volumes: [data:/other]"),
        ("image: db, volumes: [/srv/db:/d]",) * 2,
        ("image: db, volumes: ['member:/d'], deploy: {replicas: 3}",) * 2,
    ],
)
async def test_a_rename_is_recognized_with_other_changes_and_mounts(project, old, new):
    volumes = "data: {}, member: {name: 'member-{{.Task.Slot}}'}"
    await deploy_with_data(project, volumes=volumes, db=old, web=WEB)
    write(project, volumes, database=new, web=WEB)
    assert SECOND_WRITER in await refusal(project)
    assert SECOND_WRITER in await refusal(project, "shop database")


@pytest.mark.parametrize(
    "services",
    [
        {"db": DB, "twin": DB},
        {"web": WEB, "reader": "image: 'db:1', volumes: ['data:/d:ro']"},
        {"web": WEB, "job": f"{DB}, deploy: {{mode: replicated-job}}"},
    ],
)
async def test_services_may_share_a_volume(project, services):
    await deploy_with_data(project, db=DB, web=WEB)
    await project.api.clock.advance(2 * SAME_DEPLOY_S)
    write(project, **services)
    assert "Warning: compose.yaml" not in (await project.deploy()).err
    assert len(project.specs) == 3


async def test_another_file_of_the_stack_may_add_a_writer(project):
    await deploy_with_data(project)
    write(project, database=f"{DB}, command: [vacuum]")
    assert f"Warning: compose.yaml:2: {SECOND_WRITER}" in (await project.deploy()).err


async def test_replicas_that_already_share_a_volume_may_overlap_with_their_successor(project):
    replicated = f"{DB}, deploy: {{replicas: 2}}, {ROUTE}"
    await deploy_with_data(project, db=replicated)
    write(project, database=replicated)
    await project.deploy("--prune shop")
    assert {name: bool(spec.routes) for name, spec in project.specs.items()} == {
        "shop_db": False,
        "shop_database": True,
    }


async def add_task(project):
    (service,) = project.api.store.view().all(SERVICES)
    task = Task("t", service.id, 1, slot=1, node_id="n1", state=TaskState.RUNNING)
    await put(project.api.store, TASKS, task)


async def test_prune_stops_the_old_writer_first_even_if_it_has_a_route(project):
    await deploy_with_data(project, db=f"{DB}, {ROUTE}")
    await add_task(project)
    write(project, database=f"{DB}, {ROUTE}")
    with project.api.store.watch(SERVICES) as watch:
        deploy = asyncio.create_task(project.deploy("--prune shop"))
        await watch.next()
    assert project.specs == {}
    await project.api.store.update(lambda tx: tx.delete(TASKS, "t"))
    await project.api.clock.advance(1.0)
    await deploy
    assert project.specs["shop_database"].routes


async def test_the_successor_is_not_created_if_the_old_writer_does_not_stop(project):
    await deploy_with_data(project)
    await add_task(project)
    write(project, database=DB)
    error = (await project.api.clock.run_until_complete(project.deploy("--prune shop", status=1))).err
    assert "shop_db has not stopped, so shop_database cannot take its place" in error
    assert "shop_db stays removed: a task that uses its data or its port has not stopped" in error
    assert project.specs == {}


async def test_a_renamed_volume_is_refused_until_it_keeps_its_name(project):
    await deploy_with_data(project)
    write(project, db=ROWS)
    error = await refusal(project)
    assert "empty volume shop_rows at /d, while its data is in volume shop_data on node node1" in error
    assert "write `- data:/d`, and `data: {name: shop_data}`" in error
    write(project, "rows: {name: shop_data}", db=ROWS)
    assert "is up to date" in (await project.deploy()).out


@pytest.mark.parametrize(
    ("volumes", "db"),
    [
        ("rows: {name: chosen}", ROWS),
        ("rows: {}, data: {}", "image: 'db:2', volumes: [rows:/d, data:/old]"),
        ("rows: {}", f"{ROWS}, x-swarmpy: {{volume_affinity: prefer}}"),
        ("rows: {name: shop_restored}", ROWS),
    ],
)
async def test_a_service_may_switch_volumes_on_purpose(project, volumes, db):
    await deploy_with_data(project)
    await add_claim(project, "shop_restored", service="")
    write(project, volumes, db=db)
    assert "Updating service shop_db" in (await project.deploy()).out


async def test_a_deploy_warns_of_the_data_that_it_leaves(project):
    await put(project.api.store, NODES, Node(id="n1", description=NodeDescription("node1"), state=NodeState.READY))
    await deploy_with_data(project)
    write(project, "rows: {name: chosen}", db=ROWS)
    assert "will no longer mount volume shop_data" in (await project.deploy()).err
    write(project, "rows: {name: chosen}", db=f"{ROWS}, environment: [A=1]")
    assert "shop_data" not in (await project.deploy()).err


async def test_with_dockers_defaults_a_renamed_volume_is_refused_too(project):
    await deploy_with_data(project, Defaults.DOCKER)
    write(project, db=ROWS)
    assert "while its data is in volume shop_data" in (await project.deploy(status=1)).err


@pytest.mark.parametrize(("old", "new"), [(DB, ROWS), ("image: db, volumes: [/d]",) * 2])
async def test_a_renamed_service_must_keep_its_volume(project, old, new):
    await deploy_with_data(project, db=old)
    (service,) = project.api.store.view().all(SERVICES)
    await put(project.api.store, SERVICES, service := replace(service, image_volumes=("/d",)))  # as its node reports
    (mount,) = service.mounts.written
    write(project, database=new)
    assert f"{{name: {mount.source}}}` in the top-level" in await refusal(project, "--prune shop")
    write(project, f"rows: {{name: {mount.source}}}", database=ROWS)
    await project.deploy("--prune shop")


async def test_a_renamed_stack_is_told_where_its_data_is(project):
    await deploy_with_data(project)
    note = "Note: volume store_data is new. If you renamed a stack, set its `name` to shop_data to keep the data"
    assert note in (await project.run("stack plan --resolve-image never store", status=2)).err
    write(project, db="image: unrelated, volumes: [data:/d]")
    assert (await project.run("stack plan --resolve-image never blog", status=2)).err.startswith("SERVICE")
    write(project, "data: {name: shop_data}", db=DB)
    assert "run `swarmpy stack rm shop` first" in await refusal(project, "store")
    await project.run("stack rm shop")
    write(project, db=DB)  # a removed stack may as well be an unrelated one
    assert "renamed" not in (await project.run("stack plan --resolve-image never store", status=2)).err
    write(project, "data: {name: shop_data}", db=DB)
    assert "renamed" not in (await project.deploy("store")).err


async def test_a_restored_copy_is_not_called_new(project):
    await deploy_with_data(project)
    copy = VolumeTransfer("t", kind=TransferKind.RESTORE, volumes=("pr_data",), step=TransferStep.ENDED)
    for is_committed in (False, True):
        await put(project.api.store, VOLUME_TRANSFERS, replace(copy, is_committed=is_committed))
        plan = await project.run("stack plan --resolve-image never pr", status=2)
        assert ("pr_data is new" in plan.err) is not is_committed


async def test_another_stack_cannot_start_a_second_database_server_on_a_volume(project):
    postgres = "image: 'postgres:17', volumes: [data:/var/lib/postgresql/data]"
    await deploy_with_data(project, db=f"{postgres}, environment: [POSTGRES_PASSWORD=a]")
    other = f"{postgres}, environment: [POSTGRES_PASSWORD=b]"
    write(project, "data: {name: shop_data}", db=other)
    assert "second database server on volume shop_data, beside shop_db" in await refusal(project, "staging")
    for volumes, keys in (
        ("data: {}", other),
        ("data: {name: shop_data}", f"{other}, x-swarmpy: {{volume_affinity: require}}"),
        ("data: {name: shop_data}", f"{other}, command: [du, /var/lib/postgresql/data]"),
    ):
        write(project, volumes, db=keys)
        await project.run("stack plan --resolve-image never staging", status=2)


async def test_an_unrelated_stack_is_not_told_to_remove_another(project):
    await deploy_with_data(project)
    assert "remove" not in (await project.run("stack plan --resolve-image never staging", status=2)).err
    write(project, db=f"{DB}, environment: [POSTGRES_DB=blog]")
    assert (await project.run("stack plan --resolve-image never blog", status=2)).err.startswith("SERVICE")


async def test_a_deployer_learns_only_of_stacks_that_it_may_see(project):
    await deploy_with_data(project)
    write(project, db=DB)
    await project.deploy("store")
    spec = project.specs["store_db"]
    spec = replace(spec, task=replace(spec.task, networks=()))  # a refused spec gets no notes
    await project.run("stack rm store")
    for stacks, count in ((("shop", "store"), 1), (("store",), 0)):
        client = await project.api.user(grant("deployer", *stacks))
        assert sum("shop_data" in note for note in (await client.services.check(spec)).notes) == count


async def test_clients_without_a_dry_run_are_refused_too(project):
    await deploy_with_data(project)
    services, spec = project.api.admin.services, project.specs["shop_db"]
    await services.create(replace(spec, name="shop_twin"))  # as part of the same `docker stack deploy`
    await project.api.clock.advance(2 * SAME_DEPLOY_S)
    with pytest.raises(SwarmError, match="second writer of volume shop_data, beside shop_"):
        await services.create(replace(spec, name="shop_database"))
    container = spec.task.container
    container = replace(container, mounts=(replace(container.mounts[0], source="shop_rows"),))
    with pytest.raises(SwarmError, match="new, empty volume shop_rows"):
        await services.update(
            (await services.get("shop_db")).service, replace(spec, task=replace(spec.task, container=container))
        )


async def test_a_rollback_that_cannot_undo_a_rename_fails(project):
    await deploy_with_data(project)
    write(project, database=DB)
    await project.deploy("--prune shop")
    assert "shop_database has taken its place" in (await project.run("stack rollback -d shop", status=1)).err
    assert "no service of stack shop was rolled" in (await project.run("stack rollback -d -f shop", status=1)).err
