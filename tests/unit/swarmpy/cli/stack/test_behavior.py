"""A plan, and a deploy that changes it, say what each service keeps, whether it fails over, and what an update does."""

from __future__ import annotations

import dataclasses
import json
import re
import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmpy.deploy.image_resolver import ServiceImageResolver, with_image
from swarmpy.deploy.images import StackImages
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.model.cluster.node import VOLUME_DRIVER_PREFIX, Capability, Node, NodeDescription
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.states import Defaults, NodeState
from tests.support.builders import commit_all
from tests.support.store import put

ROOT = Path(__file__).parents[5]
PROJECTS = sorted(
    path.parent
    for pattern in ("tests/testdata/apps/projects", "examples")
    for path in ROOT.glob(f"{pattern}/*/compose.yaml")
)
DB = "image: 'postgres:17'"
WEB = "image: me/web, ports: ['80:80']"
STATIC = "volumes: ['static:/static']"
NGINX = "image: nginx, volumes: ['static:/static:ro']"
PREFER = "x-swarmpy: {volume_affinity: prefer}"
ONLY_ONE = "x-swarmpy: {at_most_one: true}"
ON_A = "placement: {constraints: [node.hostname==a]}"
VOLUMES = {
    "static": {},
    "nfs": {"driver_opts": {"type": "nfs", "device": ":/export", "o": "addr=192.0.2.1"}},
    "memory": {"driver_opts": {"type": "tmpfs", "device": "tmpfs"}},
    "plugin": {"driver": "acme"},
}


@pytest.fixture(autouse=True)
async def two_nodes(project, monkeypatch):
    async def volumes(_, image):
        return {"postgres:17": ("/data", "/tmp"), "unreachable:latest": None}.get(image, ())

    monkeypatch.setattr(ServiceImageResolver, "predict_volumes", volumes)
    store = project.api.store
    cluster = store.view().get(CLUSTERS, "c")
    await put(store, CLUSTERS, replace(cluster, spec=replace(cluster.spec, defaults=Defaults.SAFE)))
    for name in "ab":
        capabilities = (*(capability.value for capability in Capability), f"{VOLUME_DRIVER_PREFIX}acme")
        description = NodeDescription(hostname=name, capabilities=capabilities)
        await put(store, NODES, Node(id=name, state=NodeState.READY, description=description))


def write(project, **services):
    lines = (f"  {name}: {{{keys}}}\n" for name, keys in services.items())
    project.write(f"services:\n{''.join(lines)}volumes: {VOLUMES}\n")


def lines(done):
    """Return the table's lines, with its heading."""
    return [line for line in done.err.splitlines() if "   " in line]


async def plan(project, **services):
    write(project, **services)
    done = await project.run("stack plan --resolve-image never --format json shop", status=2)
    assert not lines(done)
    return {one["Name"].removeprefix("shop_"): one for one in json.loads(done.out)["Services"]}


async def test_plan_has_a_row_for_each_service(project):
    write(project, db=DB, web=WEB)
    done = await project.run("stack plan --resolve-image never shop", status=2)
    assert done.err.splitlines() == [
        "SERVICE   KEEPS     IF ITS NODE FAILS   UPDATES",
        "db        /data     waits for it        with a short stop; the image stays until you ask",
        "web       nothing   moves               without a stop",
    ]
    assert "KEEPS" not in done.out


@pytest.mark.parametrize(
    ("server", "worker", "staying"),
    [
        (STATIC, "", {"server", "worker"}),
        ("pull_policy: missing", "", {"server", "worker"}),
        (STATIC, "pull_policy: always", set()),
        (f"{STATIC}, pull_policy: missing", "pull_policy: always", {"server"}),
    ],
)
async def test_services_with_one_tag_stay_on_their_image_together(project, server, worker, staying):
    rows = await plan(project, server=f"image: app, {server}", worker=f"image: app, {worker}", web=WEB)
    assert {name for name, row in rows.items() if "the image stays" in row["Update"]} == staying


async def test_a_service_stays_on_its_image_with_one_that_is_not_chosen(project):
    write(project, server=f"image: app, {STATIC}", worker="image: app")
    await project.deploy()
    assert "the image stays" in (await project.run("stack plan --resolve-image never shop worker")).err


@pytest.mark.parametrize(
    ("keys", "part", "text"),
    [
        ("image: unreachable", "Data", "any VOLUME of its image"),
        (
            "image: unreachable, x-swarmpy: {volume_affinity: none}",
            "Data",
            "nothing; loses writes to any VOLUME of its image",
        ),
        (f"{DB}, x-swarmpy: {{volume_affinity: none}}", "Data", "nothing; loses writes to /data"),
        (f"{DB}, deploy: {{mode: replicated-job}}", "Data", "nothing; loses writes to /data"),
        (
            f"{DB}, deploy: {{replicas: 2, update_config: {{order: start-first}}}}",
            "Data",
            "nothing; loses writes to /data",
        ),
        ("image: x, volumes: ['./app.conf:/app']", "Data", "/app"),
        ("image: x, volumes: ['memory:/m']", "Data", "nothing; loses writes to /m"),
        ("image: x, volumes: ['nfs:/n', 'plugin:/p']", "Data", "/n, /p"),
        (f"{DB}, {PREFER}", "Failover", "moves without its local data"),
        ("image: x, volumes: ['memory:/m']", "Failover", "moves"),
        ("image: x, volumes: ['nfs:/n']", "Failover", "moves with its data"),
        ("image: x, volumes: ['plugin:/p']", "Failover", "moves with what its plugin provides there"),
        ("image: x, volumes: ['nfs:/n', 'static:/s']", "Failover", "waits for it"),
        (f"{WEB}, {ONLY_ONE}", "Failover", "moves once the node is known to be off"),
        (f"{WEB}, {ONLY_ONE}, volumes: ['nfs:/n']", "Failover", "moves with its data once the node is known to be off"),
        (f"{DB}, {ONLY_ONE}", "Failover", "waits for it"),
        ("image: x, deploy: {mode: replicated-job}", "Failover", "moves after 5 minutes"),
        (f"{DB}, deploy: {{mode: global}}", "Failover", "still runs on the others"),
        (f"{WEB}, deploy: {{{ON_A}}}", "Failover", "waits for it (no other node fits)"),
        (f"{WEB}, deploy: {{mode: global, {ON_A}}}", "Failover", "waits for it (no other node fits)"),
        (f"{DB}, pull_policy: always", "Update", "with a short stop"),
        (f"{WEB}, {ONLY_ONE}", "Update", "with a short stop"),
        ("image: x, deploy: {mode: global}", "Update", "with a short stop on each node"),
        ("image: x, deploy: {replicas: 2}", "Update", "with a short stop of each replica"),
        ("image: x, deploy: {replicas: 2, update_config: {parallelism: 0}}", "Update", "with a short stop"),
        ("image: x, deploy: {mode: replicated-job}", "Update", "with a new run"),
        (
            f"{WEB}, deploy: {{update_config: {{failure_action: pause}}}}",
            "Update",
            "without a stop; pauses on a failure",
        ),
    ],
)
async def test_cell(project, keys, part, text):
    project.write("debug = no", "app.conf")
    assert (await plan(project, a=keys))["a"][part] == text


async def test_replicas_that_share_a_volume_do_not_fail_over(project):
    web = f"{WEB}, {STATIC}, deploy: {{replicas: 5}}"
    found = await plan(project, web=web, nginx=NGINX)
    assert [row["Failover"] for row in found.values()] == ["waits for it (shares shop_static)"] * 2
    found = await plan(project, web=f"{web}, {PREFER}", nginx=NGINX)
    assert [row["Failover"] for row in found.values()] == ["moves without its local data"] * 2


async def test_deploy_prints_changed_rows_and_new_services_if_any_has_data(project):
    async def names(flags="", **services):
        write(project, **services)
        return [line.split()[0] for line in lines(await project.deploy(f"{flags} shop"))[1:]]

    assert await names(cache="image: x") == []
    db = f"{DB}, volumes: ['static:/data']"
    assert await names(db=db, web=WEB) == ["db", "web"]
    assert await names(db=f"{db}, environment: [A=1]", web=WEB.replace("me/web", "me/web:2")) == []
    assert await names(db=db, web=f"{WEB}, volumes: [/uploads]") == ["web"]
    assert await names("-q", db=f"{db}, {PREFER}", web=WEB) == []


@pytest.mark.parametrize("source", PROJECTS, ids=lambda path: path.name)
async def test_a_first_deploy_has_no_needless_warning_and_no_long_line(project, source, monkeypatch):
    async def provide(self, client, desired):
        """Stand in for the builds."""
        images = {short: f"acme/{short}" for image in desired.images for short in image.services}
        services = [
            dataclasses.replace(service, spec=with_image(service.spec, images[service.short]))
            if service.short in images
            else service
            for service in desired.services
        ]
        return dataclasses.replace(desired, services=services)

    monkeypatch.setattr(StackImages, "provide", provide)
    shutil.copytree(source, project.directory, dirs_exist_ok=True)
    project.write(re.sub("x-command: .*", "environment: SITE", (source / "compose.yaml").read_text()))
    project.shell.environ |= {"SITE": "shop.example.com", "PWD": str(project.directory)}
    project.shell.environ |= {"S3_ENDPOINT": "s3.example.com", "S3_BUCKET": "backups"}
    for name in re.findall(r"(pitr_\w+): \{external: true\}", (source / "compose.yaml").read_text()):
        await project.api.admin.secrets.create(SecretSpec(name=name, data=b"secret"))
    if source.name in ("notes", "postgres-cluster"):
        await project.api.admin.secrets.create(SecretSpec(name="shop_db_password", data=b"secret"))
    if source.name == "postgres-cluster":
        node = project.api.store.view().get(NODES, "a")
        third = Node(id="c", state=node.state, description=replace(node.description, hostname="c"))
        await put(project.api.store, NODES, third)
    commit_all(project.directory)
    project.api.node_paths["a"] = {"/srv/db"}
    done = await project.run("stack deploy -d --build --resolve-image never shop")
    messages = [line for line in (done.out + done.err).splitlines() if line not in lines(done)]
    assert [line for line in messages if len(line) > 160] == []
    # The examples ask for a backup target and a certificate, which this swarm's admin has yet to set up.
    assert [line for line in messages if line.startswith("Warning") and "have an admin run" not in line] == []


async def test_volumes_from_is_refused_until_the_images_volume_has_a_name(project):
    command = "stack plan --resolve-image never shop"
    write(project, db=f"{DB}, {STATIC}", saver="image: saver, volumes_from: ['db:ro']")
    assert "the unnamed volume at /data: mount a named one there in db" in (await project.run(command, status=1)).err
    write(project, db=f"{DB}, volumes: ['static:/data']", saver="image: saver, volumes_from: ['db:ro']")
    await project.deploy()
    (mount,) = project.specs["shop_saver"].task.container.mounts
    assert (mount.source, mount.target, mount.read_only) == ("shop_static", "/data", True)


async def test_volumes_from_says_that_an_unreadable_images_volumes_are_not_shared(project):
    write(project, app=f"image: unreachable, {STATIC}", web="image: nginx, volumes_from: [app]")
    assert "web gets the volumes that app lists, but none of its image" in (await project.deploy()).err
