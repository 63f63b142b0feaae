"""A plan, and a deploy that changes it, say what each service keeps, whether it fails over, and what an update does."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from swarmpy.cli.service.images import ServiceImageResolver
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.model.node import Capability, Node, NodeDescription
from swarmpy.model.states import Defaults, NodeState
from tests.support.store import put

DB = "image: 'postgres:17'"
WEB = "image: me/web, ports: ['80:80']"
STATIC = "volumes: ['static:/static']"
NGINX = "image: nginx, volumes: ['static:/static:ro']"
PREFER = "x-swarmpy: {volume_affinity: prefer}"


@pytest.fixture(autouse=True)
async def two_nodes(project, monkeypatch):
    async def volumes(_, image):
        return {"postgres:17": ("/data", "/tmp"), "unreachable:latest": None}.get(image, ())

    monkeypatch.setattr(ServiceImageResolver, "predict_volumes", volumes)
    store = project.api.store
    cluster = store.view().get(CLUSTERS, "c")
    await put(store, CLUSTERS, replace(cluster, spec=replace(cluster.spec, defaults=Defaults.SAFE)))
    for name in "ab":
        description = NodeDescription(hostname=name, capabilities=tuple(one.value for one in Capability))
        await put(store, NODES, Node(id=name, state=NodeState.READY, description=description))


def write(project, **services):
    lines = (f"  {name}: {{{keys}}}\n" for name, keys in services.items())
    project.write(f"services:\n{''.join(lines)}volumes: {{static: }}\n")


def lines(done):
    return [line for line in done.err.splitlines() if line.startswith("shop_")]


async def plan(project, **services):
    write(project, **services)
    done = await project.run("stack plan --resolve-image never --format json shop", status=2)
    assert not lines(done)
    return {one["Name"].removeprefix("shop_"): one for one in json.loads(done.out)["Services"]}


async def test_plan_has_a_line_for_each_service(project):
    write(project, db=DB, web=WEB)
    done = await project.run("stack plan --resolve-image never shop", status=2)
    assert lines(done) == [
        "shop_db: keeps /data (volumes); does not fail over (or set volume_affinity: prefer); an update is "
        "stop-first and rolls back on failure unless its image is new (update_config), the image stays (pull_policy)",
        "shop_web: keeps no data (volumes); fails over; an update is start-first and rolls back on failure "
        "(update_config), the image follows its tag (pull_policy)",
    ]
    assert "keeps" not in done.out


@pytest.mark.parametrize(
    ("keys", "part", "text"),
    [
        ("image: unreachable", "Data", "keeps any VOLUME that the node finds (volumes)"),
        (f"{DB}, x-swarmpy: {{volume_affinity: none}}", "Data", "/data is fresh in each task with volume_affinity"),
        (f"{DB}, deploy: {{mode: replicated-job}}", "Data", "/data is fresh in each task of a job"),
        (f"{DB}, deploy: {{replicas: 2, update_config: {{order: start-first}}}}", "Data", "(update_config.order)"),
        ("image: x, volumes: ['./app.conf:/app']", "Data", "each task gets a fresh copy of /app"),
        (f"{DB}, {PREFER}", "Failover", "fails over without its local data (or set volume_affinity: require)"),
        (f"{DB}, deploy: {{mode: global}}", "Failover", "runs on each node"),
        (f"{WEB}, deploy: {{placement: {{constraints: [node.hostname==a]}}}}", "Failover", "no other node"),
        (f"{DB}, pull_policy: always", "Update", "the image follows its tag"),
        (f"{WEB}, {STATIC}", "Update", "unless its image is new (update_config), the image follows its tag"),
    ],
)
async def test_part_of_a_line(project, keys, part, text):
    project.write("debug = no", "app.conf")
    assert text in (await plan(project, a=keys))["a"][part]


async def test_replicas_that_share_a_volume_do_not_fail_over(project):
    web = f"{WEB}, {STATIC}, deploy: {{replicas: 5}}"
    write(project, web=web, nginx=NGINX)
    shown = "\n".join(lines(await project.deploy()))
    assert "does not fail over, since it shares shop_static (or set volume_affinity: prefer);" in shown
    assert "does not fail over, since it shares shop_static (or set volume_affinity: prefer on shop_web);" in shown
    found = await plan(project, web=f"{web}, {PREFER}", nginx=NGINX)
    assert all(one["Failover"].startswith("fails over without its local data") for one in found.values())


async def test_deploy_prints_only_new_services_with_data_and_changed_answers(project):
    async def names(flags="", **services):
        write(project, **services)
        return [line.partition(":")[0] for line in lines(await project.deploy(f"{flags} shop"))]

    db = f"{DB}, volumes: ['static:/data']"
    assert await names(db=db, web=WEB) == ["shop_db"]
    assert await names(db=f"{db}, environment: [A=1]", web=WEB.replace("me/web", "me/web:2")) == []
    assert await names(db=db, web=f"{WEB}, volumes: [/uploads]") == ["shop_web"]
    assert await names("-q", db=f"{db}, {PREFER}", web=WEB) == []
