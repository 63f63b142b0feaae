"""What `stack deploy` refuses before it builds or changes anything."""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.client.swarm_images import SwarmImages
from swarmpy.deploy import image_check, review
from swarmpy.deploy.image_resolver import ServiceImageResolver
from swarmpy.errors import Code, SwarmError, not_found
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.model import features
from swarmpy.model.access.users import Grant, Role
from swarmpy.model.cluster.node import Capability, Node, NodeDescription
from swarmpy.model.spec.service_spec import Resources
from tests.support.store import put

OTHER = """\
services:
  web: {image: web, ports: ["8080:80"], x-swarmpy: {routes: [{host: a.example, port: 80, tls: "off"}]}}
  eu_db: {image: db}
networks:
  default: {ipam: {config: [{subnet: 10.99.0.0/24}]}}
configs:
  conf: {name: shared, content: theirs}
"""
CONFLICTING = """\
services:
  web:
    build: .
    ports:
      - 9000:90
      - 8080:80
    x-swarmpy:
      routes:
        - {host: a.example, port: 80, tls: "off"}
    secrets: [key]
    networks: [lan, proxy]
  db:
    image: db
    deploy:
      placement:
        constraints: [node.role == manger]
networks:
  lan:
    ipam: {config: [{subnet: 10.99.0.0/25}]}
  proxy: {external: true}
secrets:
  key: {external: true}
configs:
  conf: {name: shared, content: ours}
"""


async def test_all_problems_are_reported_at_once_with_their_lines(project):
    project.write(OTHER)
    await project.deploy("shop")
    project.write(CONFLICTING)
    project.write("FROM scratch", "Dockerfile")
    revision = project.api.store.revision
    done = await project.deploy("--build shop_eu", status=1)
    expected = [
        "6: services.web.ports[1]: port 8080/tcp is already published by service shop_web",
        "9: services.web.x-swarmpy.routes[0]: a.example is already routed to service shop_web",
        "12: services.db: service shop_eu_db belongs to stack shop",
        "16: services.db.deploy.placement.constraints[0]: no node can meet node.role==manger",
        "19: networks.lan.ipam.config: subnet 10.99.0.0/25 overlaps",
        "20: networks.proxy.external: network proxy is declared as external but does not exist",
        "22: secrets.key.external: secret key is declared as external but does not exist",
        "24: configs.conf.name: config shared belongs to stack shop",
    ]
    heading, *lines = done.err.splitlines()
    assert heading == "Error: stack shop_eu cannot be deployed, so nothing was changed:"
    lines = [line.removeprefix("  compose.yaml:") for line in lines]
    assert [line[: len(start)] for line, start in zip(lines, expected, strict=True)] == expected
    assert (done.out, project.api.store.revision) == ("", revision)


async def test_a_port_may_move_within_the_stack_but_not_from_a_service_that_stays(project):
    project.write('services: {old: {image: a, ports: ["80:80"]}, other: {image: a}}')
    await project.deploy()
    project.write('services: {old: {image: a}, other: {image: a, ports: ["80:80"]}}')
    assert "already published by service shop_old" in (await project.deploy("shop other", status=1)).err
    await project.deploy()
    project.write('services: {old: {image: a}, new: {image: a, ports: ["80:80"]}}')
    error = (await project.deploy(status=1)).err
    assert "shop_other is not among the file's enabled services" in error and "--prune" in error
    assert "Note" not in (await project.deploy("--prune shop")).err


async def test_stacks_may_declare_the_same_config_with_the_same_data(project):
    project.write("services: {web: {image: a}}\nconfigs: {conf: {name: shared, content: same}}")
    await project.deploy("one")
    await project.deploy("two")
    assert project.images.keys() == {"one_web", "two_web"}


async def test_a_new_mode_and_an_unbuilt_image_are_refused_first(project, monkeypatch):
    async def no_images(self, stack):
        return []

    monkeypatch.setattr(SwarmImages, "available", no_images)  # the harness does not serve swarm images
    project.write("services: {web: {image: a}}")
    await project.deploy()
    project.write("services:\n  first: {build: .}\n  web: {image: a, deploy: {mode: global}}")
    error = (await project.deploy(status=1)).err
    assert ":2: services.first.build: no image has been built for first: add --build" in error
    assert ":3: services.web.deploy.mode: the mode of service shop_web is replicated" in error
    assert project.images.keys() == {"shop_web"}


@pytest.mark.parametrize(
    ("deploy", "message"),
    [
        ("placement: {constraints: [node.labels.disk==ssd]}", "swarmpy node update --label-add disk=ssd NODE"),
        ("resources: {reservations: {memory: 2g}}", "its largest node has 1"),
        ("resources: {reservations: {cpus: 3}}", "its largest node has 2 CPUs"),
        ("replicas: 3, placement: {max_replicas_per_node: 2}", "its nodes can run only 2"),
    ],
)
async def test_a_placement_that_other_nodes_could_meet_only_warns(project, deploy, message):
    size = Resources(nano_cpus=2 * 10**9, memory_bytes=2**30)
    await put(project.api.store, NODES, Node("n1", description=NodeDescription("n1", resources=size)))
    project.write(f"services:\n  web: {{image: a, deploy: {{{deploy}}}}}")
    first = (await project.deploy("--strict shop")).err.splitlines()[0]
    assert first.startswith("Warning: compose.yaml:2: services.web.deploy.") and message in first


async def test_contradictory_constraints_are_refused(project):
    project.write("services: {web: {image: a, deploy: {placement: {constraints: [node.id==a, node.id==b]}}}}")
    assert "no node can meet both node.id==a and node.id==b" in (await project.deploy(status=1)).err
    project.write("services: {web: {image: a, deploy: {placement: {constraints: [node.id==a, node.id==a|b]}}}}")
    await project.deploy()


async def test_a_silent_registry_does_not_delay_a_refusal(project, monkeypatch):
    monkeypatch.setattr(review, "LOOKUP_GRACE_S", 0.0)
    monkeypatch.setattr(ServiceImageResolver, "look_up", lambda *args: asyncio.Event().wait())
    project.write("services: {web: {image: a, secrets: [key]}}\nsecrets: {key: {external: true}}")
    assert "secret key is declared as external" in (await project.run("stack deploy shop", status=1)).err


def client_of(role, node_error):
    async def get(image):
        if node_error is not None:
            raise node_error

    async def whoami():
        return SimpleNamespace(grants=(Grant(role),))

    async def nodes():
        return [Node("n1", description=NodeDescription(capabilities=(Capability.CONTAINER,)))]

    return SimpleNamespace(
        has_node=False,
        users=SimpleNamespace(whoami=whoami),
        nodes=SimpleNamespace(list=nodes),
        on_node=lambda node_id: SimpleNamespace(images=SimpleNamespace(get=get)),
    )


ABSENT, DOWN = not_found("no such image"), SwarmError(Code.UNAVAILABLE, "the node is down")


@pytest.mark.parametrize(
    ("image", "code", "has_build", "role", "node_error", "is_missing"),
    [
        ("a/b:typo", Code.NOT_FOUND, False, Role.ADMIN, ABSENT, True),
        ("a/b:loaded", Code.NOT_FOUND, False, Role.ADMIN, None, False),
        ("a/b:typo", Code.NOT_FOUND, False, Role.ADMIN, DOWN, False),
        ("a/b:typo", Code.NOT_FOUND, False, Role.DEPLOYER, None, True),
        ("a/b", Code.UNAVAILABLE, True, Role.ADMIN, ABSENT, False),
        ("a/private", Code.UNAUTHENTICATED, False, Role.ADMIN, ABSENT, False),
        ("a/unbuilt", Code.UNAUTHENTICATED, True, Role.DEPLOYER, None, True),
        ("ngnix", Code.UNAUTHENTICATED, False, Role.ADMIN, ABSENT, True),
        ("loaded", Code.UNAUTHENTICATED, False, Role.DEPLOYER, None, False),
    ],
)
async def test_a_failed_lookup_refuses_only_an_image_that_no_node_can_get(
    image, code, has_build, role, node_error, is_missing
):
    client, error = client_of(role, node_error), SwarmError(code, "")
    assert await image_check.is_missing(client, image, error, has_build=has_build) is is_missing


@pytest.mark.parametrize("command", ["stack plan", "stack deploy --build", "stack deploy --adopt"])
async def test_a_swarm_of_an_earlier_release_is_refused_before_any_build(project, command):
    (cluster,) = project.api.store.view().all(CLUSTERS)
    await put(project.api.store, CLUSTERS, replace(cluster, feature_level=features.LAST_LEVEL - 1))
    project.write("services: {web: {build: .}}")
    project.write("FROM scratch", "Dockerfile")
    assert f"run a release before {features.LAST_RELEASE}" in (await project.run(f"{command} shop", 1)).err
