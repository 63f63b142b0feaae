"""What an adoption does about Docker's networks: the containers that share them, and settings with their addresses."""

import io
from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmpy.compose.convert import convert
from swarmpy.compose.docker_addresses import stale_address_warnings
from swarmpy.compose.files.load import load
from swarmpy.deploy.adopt_compose.peers import NetworkPeers
from swarmpy.deploy.request import MigrationOptions
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.node import Capability
from swarmpy.model.deploys.adoption import Adoption, ComposeProject, DockerNetwork, NetworkMember, OldContainer
from swarmpy.model.storage.services.shared_volumes import START_NODES_LABEL
from tests.support.projects import write_files
from tests.unit.swarmpy.cli.stack.test_adoption import container, services
from tests.unit.swarmpy.cli.stack.test_bind_mounts import shop  # noqa: F401  # a fixture
from tests.unit.swarmpy.cli.stack.test_colocation import TRAEFIK, WEB

NETWORKS = dict.fromkeys(("web", "bridge", "blog_default"), DockerNetwork()) | {"sql": DockerNetwork("zdb", True)}


def member(project, networks, image="app", **fields):
    paths = {"directory": f"/srv/{project}", "files": (f"/srv/{project}/compose.yaml",)}
    return NetworkMember(f"{project or 'lone'}-1", project, image, tuple(networks.split()), **(paths | fields))


BLOG, PROXY = member("blog", "web blog_default"), member("a-proxy", "web", ports=(443,))


def peers(*members, declared=()):
    return NetworkPeers(ComposeProject("blog", members=members, networks=NETWORKS), declared)


def refusal(*members, existing=(), declared=()):
    return list(
        peers(*members, declared=declared).refusal(MigrationOptions(arguments=("blog",)).command, ".", existing)
    )


def commands(lines):
    return [line.removeprefix("  swarmpy ") for line in lines if line.startswith("  swarmpy ")]


def test_all_connected_projects_move_with_the_database_first_and_the_proxy_last():
    shop_members = member("shop", "web"), member("shop", "sql")
    lines = refusal(BLOG, PROXY, *shop_members, member("zdb", "sql", "postgres:17", ports=(5432,)), existing=["web"])
    assert "from project a-proxy and project shop on Docker's network web," in lines[0]
    create, *steps = commands(lines)
    assert create == "network create --label=com.docker.stack.namespace=zdb --internal sql"
    assert [step.split()[-1] for step in steps] == ["zdb", "blog", "shop", "a-proxy"] * 2
    assert all("--prepare" in step for step in steps[:4])
    assert steps[5:] == [
        "stack deploy --adopt --yes --ignore-networks blog",
        "stack deploy --adopt --yes --ignore-networks -c ../shop/compose.yaml shop",
        "stack deploy --adopt --yes -c ../a-proxy/compose.yaml a-proxy",
    ]


@pytest.mark.parametrize(
    "members",
    [(BLOG,), (member("blog", "blog_default"), PROXY), (member("blog", "lan host"), member("shop", "lan host"))],
)
def test_a_project_without_peers_is_not_refused(members):
    assert not peers(*members, declared=["web"]).direct


def test_a_project_that_is_down_has_the_networks_of_its_file():
    steps = commands(refusal(PROXY, declared=["web", "other"]))
    assert (steps[0], steps[-1]) == (
        "network create web",
        "stack deploy --adopt --yes -c /srv/a-proxy/compose.yaml a-proxy",
    )


@pytest.mark.parametrize(
    ("members", "fix"),
    [
        ((BLOG, member("", "blog_default")), "container lone-1 has no project: run it with Compose"),
        ((BLOG, replace(PROXY, is_on_host=True)), "container a-proxy-1 is on the host's network"),
        ((member("blog", "bridge"), member("shop", "bridge")), "put the containers on a named network"),
    ],
)
def test_a_peer_that_cannot_move_gets_its_fix_in_place_of_commands(members, fix):
    lines = refusal(*members)
    assert (fix in lines[2], commands(lines), "--ignore-networks" in lines[-1]) == (True, [], True)


@pytest.mark.parametrize(("networks", "is_missing"), [("default", True), ("web", False)])
def test_a_shared_network_that_the_file_lacks_is_an_error(networks, is_missing):
    """`docker network connect` leaves no trace in the file."""
    text = f"{{db: {{image: a, networks: [{networks}]}}}}\nnetworks: {{web: {{external: true}}}}"
    own = replace(BLOG, name=container().name, networks=("web", "blog_default", "bridge"))
    members = (own, PROXY, member("", "bridge"))
    project = ComposeProject("blog", (container(),), members=members, networks=NETWORKS)
    errors = list(NetworkPeers(project, ()).missing_networks(services(text)))
    assert ["is on the shared network web" in error for error in errors] == [True] * is_missing


@pytest.mark.parametrize(
    ("keys", "files", "expected"),
    [
        ("environment: {TRUSTED: 172.16.0.0/12}", {}, "web names 172.16.0.0/12"),
        ("command: [--forwarded-allow-ips=172.18.0.1]", {}, "web names 172.18.0.1/32"),
        ("", {"./nginx.conf": "set_real_ip_from 172.18.0.0/16;"}, "./nginx.conf names 172.18.0.0/16"),
        ("", {"./nginx.conf": "proxy_pass http://172.17.0.1:8080;"}, "./nginx.conf names 172.17.0.1/32"),
        ("environment: {TRUSTED: '172.16.0.0/12,10.0.0.0/8'}", {}, ""),
        ("environment: {ALLOW: 0.0.0.0/0, DB: 172.31.0.9, VERSION: 1.300.0.1}", {}, ""),
        ("environment: {TRUSTED: 172.18.0.0/24}, networks: [fixed]", {}, ""),
    ],
)
def test_a_setting_with_dockers_addresses_is_named(keys, files, expected):
    text = (
        f"services: {{web: {{image: a, {keys}}}}}\nnetworks: {{fixed: {{ipam: {{config: [subnet: 172.18.0.0/24]}}}}}}"
    )
    stack = convert(load(["-"], {}, stdin=lambda: io.StringIO(text)).document, "s", directory=Path.cwd(), environ={})
    warnings = stale_address_warnings(stack, files, ["172.18.0.1", "172.18.0.4"], ClusterSpec())
    assert [warning.partition(",")[0] for warning in warnings] == [expected] * bool(expected)


async def test_only_a_first_deploy_mentions_dockers_addresses(shop):  # noqa: F811  # the imported fixture
    shop.write(extra="environment: {TRUSTED: 172.16.0.0/12}")
    assert "Note: web names 172.16.0.0/12, which is on Docker's networks, but tasks get" in await shop.run()
    assert "172.16" not in await shop.run()


async def test_an_adopted_proxy_and_its_site_need_no_constraint(shop):  # noqa: F811  # the imported fixture
    for name in "ab":
        await shop.add_node(f"{name}2", tuple(Capability))
    write_files(shop.root, {"compose.yaml": f"services: {{proxy: {{{TRAEFIK}}}, web: {{{WEB}}}, other: {{image: a}}}}"})
    assert "cannot serve shop_web from another node" in await shop.run(status=1)
    await shop.api.admin.adoptions.store(Adoption("shop", "shop", "b2", copied_at=1.0))
    assert "another node" not in await shop.run()
    routed = f"{WEB}, x-swarmpy: {{routes: ['shop.example:8000']}}"
    write_files(shop.root, {"compose.yaml": f"services: {{web: {{{routed}}}}}"})
    await shop.run()
    assert shop.service().spec.routes
    nodes = [shop.service(f"shop_{name}").spec.labels.get(START_NODES_LABEL) for name in ("proxy", "web", "other")]
    assert nodes == ["b2", "b2", None]


@pytest.mark.parametrize(("was_deployed", "expected"), [(False, ("web", "old-web-1", "old_web_2")), (True, ("web",))])
async def test_a_service_keeps_the_names_of_its_containers(shop, was_deployed, expected):  # noqa: F811  # a fixture
    shop.write()
    if was_deployed:  # by a release that kept no names
        await shop.run()
    containers = tuple(OldContainer(name, name) for name in ("old-web-1", "old_web_2", "old-web-admin-1"))
    await shop.api.admin.adoptions.store(Adoption("shop", "old", "a", containers=containers, copied_at=1.0))
    await shop.run()
    assert shop.service().spec.task.networks[0].aliases == expected
    assert "up to date" in await shop.run()
