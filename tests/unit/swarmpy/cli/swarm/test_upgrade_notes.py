"""The list of the services that change at finalization, from the CLI before it and from the issue after it."""

import pytest
from msgspec.structs import replace

from swarmpy.cli.swarm.upgrade_notes import describe_protection_changes
from swarmpy.manager.alerts.protection_changes import protection_issues
from swarmpy.manager.store.tables import CLUSTERS, SERVICES, TASKS
from swarmpy.manager.store.view import get_cluster
from swarmpy.model import features
from swarmpy.model.deploys.protection_changes import OptOut
from swarmpy.model.states import Defaults, TaskState
from swarmpy.model.workload.task import Task
from tests.support.cluster import finalize_upgrade
from tests.support.store import put
from tests.unit.swarmpy.cli.stack import test_bind_mounts

shop = test_bind_mounts.shop
WAITS = "waits for the node that has"
CHECK = "healthcheck: {test: [CMD, check]}"


async def deploy_before_finalization(shop, *volumes, defaults=Defaults.DOCKER, **parts):
    """Deploy, and return the CLI's list without its first and last line, which are always the same."""
    store = shop.api.store
    cluster = get_cluster(store.view())
    spec = replace(cluster.spec, defaults=defaults)
    await put(store, CLUSTERS, replace(cluster, spec=spec, feature_level=features.LAST_LEVEL))
    shop.api.node_paths, shop.api.local_paths = dict.fromkeys("ab", ("/srv/up", "/mnt/nfs")), {"/srv/up"}
    shop.write(*volumes, **parts)
    await shop.run()
    for service in list(store.view().all(SERVICES)):
        await put(store, TASKS, Task(service.name, service.id, 1, 1, node_id="a", state=TaskState.RUNNING))
    return [line.strip() for line in await describe_protection_changes(shop.api.admin)][1:-1]


@pytest.mark.parametrize(
    ("volume", "extra", "expected"),
    [
        ("/srv/up:/a", "", [f"shop_web {WAITS} directory /srv/up", OptOut.FAILOVER]),
        ("/data", "", [f"shop_web {WAITS} its data at /data", OptOut.FAILOVER]),
        ("/mnt/nfs:/a", "", []),
        ("/srv/up:/a", "scale: 2", []),
        ("/srv/up:/a", "x-swarmpy: {volume_affinity: prefer}", []),
        ("/srv/up:/a", "x-swarmpy: {volume_affinity: require}", []),
        ("/tmp/a", CHECK, ["shop_web is restarted for a failed health check only where that can help", OptOut.HEALTH]),
        ("/tmp/a", f"{CHECK}\n    x-swarmpy: {{kill_unhealthy: true}}", []),
        ("./src:/app:ro", "", []),
    ],
)
async def test_a_service_is_listed_with_its_opt_out_only_if_it_changes(shop, volume, extra, expected):
    assert await deploy_before_finalization(shop, volume, extra=extra) == expected


async def test_a_reader_is_listed_with_the_writer_of_its_directory(shop):
    listed = await deploy_before_finalization(
        shop, "/srv/up:/a", others="  nginx: {image: n, volumes: ['/srv/up:/u:ro']}"
    )
    assert listed[:-1] == [f"shop_nginx {WAITS} the shared directory /srv/up", f"shop_web {WAITS} directory /srv/up"]


async def test_sent_files_are_listed_until_they_are_mounted_read_only(shop):
    read_only = ("./src:/app:ro", "./site.conf:/app/conf:ro")
    change = "shop_web gets a writable copy of the files at /conf when a deploy next updates it"
    assert await deploy_before_finalization(shop, "./site.conf:/conf", *read_only) == [
        change,
        OptOut.SENT_FILES,
    ]
    await shop.api.store.update(finalize_upgrade)
    assert await describe_protection_changes(shop.api.admin) == []
    assert [issue.cause for issue in protection_issues(shop.api.store.view())] == [change]
    shop.write("./site.conf:/conf:ro", *read_only)
    await shop.run()
    assert not list(protection_issues(shop.api.store.view()))


async def test_nothing_changes_with_the_safe_defaults(shop):
    assert await deploy_before_finalization(shop, "/srv/up:/a", defaults=Defaults.SAFE, extra=CHECK) == []
    await shop.api.store.update(finalize_upgrade)
    assert not list(protection_issues(shop.api.store.view()))
