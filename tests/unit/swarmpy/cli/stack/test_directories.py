"""What the CLI decides and says about the nodes' directories, against the manager's real API."""

import pytest
from msgspec.structs import replace

from swarmpy.manager.store.tables import CLUSTERS, SERVICES, TASKS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model import features
from swarmpy.model.cluster.node import Capability
from swarmpy.model.states import Defaults, TaskState
from swarmpy.model.storage.services.shared_volumes import GROUP_LABEL, START_NODES_LABEL
from swarmpy.model.workload.task import Task
from tests.support.store import put
from tests.unit.swarmpy.cli.stack import test_bind_mounts
from tests.unit.swarmpy.cli.stack.test_bind_mounts import DEPLOY, PLAN

shop = test_bind_mounts.shop
READER = "  nginx: {image: nginx, volumes: ['/srv/up:/up:ro']}"


async def prepare(shop, nodes="ab", level=features.LEVEL, defaults=Defaults.SAFE):
    cluster = get_cluster(shop.api.store.view())
    spec = replace(cluster.spec, defaults=defaults)
    await put(shop.api.store, CLUSTERS, replace(cluster, spec=spec, feature_level=level))
    for name in "ab":
        await shop.add_node(name, capabilities=tuple(Capability))
    shop.api.node_paths = dict.fromkeys(nodes, ("/srv/up", "/mnt/nfs", "/etc/localtime", "/var/log"))
    shop.api.local_paths = {"/srv/up"}


async def run_on(shop, name, nodes):
    (service,) = shop.api.store.view().find(SERVICES, "name", name)
    for slot, node in enumerate(nodes, 1):
        task = Task(f"{name}.{slot}", service.id, 1, slot, node_id=node, state=TaskState.RUNNING)
        await put(shop.api.store, TASKS, task)


def labels(shop, name):
    return {service.spec.labels.get(name) for service in shop.api.store.view().all(SERVICES)}


@pytest.mark.parametrize(
    ("source", "cell"),
    [
        ("/srv/up", "waits for it"),
        ("/mnt/nfs", "moves and uses the new node's /mnt/nfs"),
        ("/etc/localtime", "moves"),
        ("/var/log", "moves"),
    ],
)
async def test_the_table_says_whether_a_path_holds_its_service(shop, source, cell):
    await prepare(shop)
    shop.write(f"{source}:/a")
    assert f"  {cell}  " in await shop.run(PLAN, status=2)


@pytest.mark.parametrize("others", ["", READER])
async def test_every_deploy_names_the_node_that_has_the_directory(shop, others):
    await prepare(shop, "b")
    for number in (1, 2):
        shop.write("/srv/up/:/a", extra=f"environment: [N={number}]", others=others)
        out = await shop.run(f"{DEPLOY} --strict")
        assert "Warning" not in out and out.count("/srv/up is only on b") == (number == 1)
        assert labels(shop, START_NODES_LABEL) == {"b"}
        assert labels(shop, GROUP_LABEL) == {"/srv/up" if others else None}


async def test_a_service_on_several_nodes_is_not_grouped(shop):
    await prepare(shop)
    shop.write("/srv/up:/a", extra="deploy: {replicas: 2}")
    await shop.run()
    await run_on(shop, "shop_web", "ab")
    shop.write("/srv/up:/a", extra="deploy: {replicas: 2}", others=READER)
    await shop.run()
    assert labels(shop, GROUP_LABEL) == {None}


async def test_a_plan_and_a_command_refuse_to_scale_a_database(shop):
    await prepare(shop)
    database = "  db: {image: mariadb, volumes: ['db:/var/lib/mysql'], scale: %d}\nvolumes: {db: }"
    shop.write(others=database % 1)
    await shop.run()
    shop.write(others=database % 2)
    for line in (PLAN, "service scale -d shop_db=2"):
        assert "is a database with its data in volume shop_db" in await shop.run(line, status=1)
