"""The checks of a deploy for services that must run on one node: those that share a volume, and proxies' backends."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.model.cluster.node import Capability
from swarmpy.model.states import Defaults
from swarmpy.model.storage.services.shared_volumes import GROUP_LABEL, START_NODES_LABEL

DEPLOY = "swarmpy stack deploy -d --resolve-image never -c - s"
SOCKET = 'volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]'
TRAEFIK = f'image: traefik:v3, command: [--providers.docker], ports: ["80:80"], {SOCKET}'
LABELS = '{traefik.http.routers.web.rule: "Host(`shop.example`)"}'
WEB = f'image: web, expose: ["8000"], labels: {LABELS}'
ON_N2 = "deploy: {placement: {constraints: [node.hostname==n2]}}"


def use_defaults(cluster, defaults):
    cluster.put(replace(cluster.cluster, spec=replace(cluster.cluster.spec, defaults=defaults)))


@pytest.fixture
def run(manager, cluster):
    """Return a function that deploys services, given their keys, to a swarm of three nodes with the safe defaults."""
    cluster.add_node("n2")
    cluster.add_node("n3")
    for node in list(cluster.nodes.values()):
        cluster.put(replace(node, description=replace(node.description, capabilities=tuple(Capability))))
    use_defaults(cluster, Defaults.SAFE)

    def deploy(command=DEPLOY, **services):
        lines = (f"  {name}: {{{keys}}}\n" for name, keys in services.items())
        manager.stdin = f"services:\n{''.join(lines)}volumes: {{media: {{}}}}\n"
        return manager(command)

    return deploy


def sharers(app="", nginx=""):
    return {"app": f"image: a, volumes: [media:/m], {app}", "nginx": f"image: n, volumes: ['media:/m:ro'], {nginx}"}


def labels(cluster, name):
    return next(one.spec.labels for one in cluster.services.values() if one.name == name)


def test_the_first_service_learns_of_its_group_and_the_nodes_that_suit_it(run, cluster):
    done = run(f"{DEPLOY} --strict", **sharers("deploy: {replicas: 3}", ON_N2))
    assert done.status == 0, done.err
    assert "Note: all 3 replicas of s_app run on one node, because s_app and s_nginx share volume s_media" in done.err
    (n2,) = (node.id for node in cluster.nodes.values() if node.name == "n2")
    assert (labels(cluster, "s_app")[GROUP_LABEL], labels(cluster, "s_app")[START_NODES_LABEL]) == ("s_media", n2)
    assert "Note" not in run(**sharers("deploy: {replicas: 3}", ON_N2)).err


def test_switching_the_defaults_changes_no_service(run, cluster):
    use_defaults(cluster, Defaults.DOCKER)
    run(**sharers(ON_N2, ON_N2))
    use_defaults(cluster, Defaults.SAFE)
    assert run("swarmpy stack plan --resolve-image never -c - s", **sharers(ON_N2, ON_N2)).status == 0


@pytest.mark.parametrize(
    ("app", "nginx", "warning"),
    [
        ("deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}", "", "its limit of 1 per node spreads its 2"),
        ("", "deploy: {replicas: 2}, ports: [{target: 80, published: 80, mode: host}]", "its host-mode port 80"),
        ("deploy: {replicas: 2, resources: {reservations: {memory: 3G}}}", "", "reserve more than any node has"),
        ("", "deploy: {mode: global}", "it is global"),
    ],
)
def test_a_group_that_cannot_share_a_node_is_a_warning_before_any_change(run, cluster, app, nginx, warning):
    for command in (DEPLOY, "swarmpy stack plan --resolve-image never -c - s"):
        refused = run(f"{command} --strict", **sharers(app, nginx))
        assert (refused.status, warning in refused.err, cluster.services) == (1, True, {}), refused.err
    done = run(**sharers(app, nginx))
    assert (done.status, warning in done.err) == (0, True)
    opt_out = "x-swarmpy: {volume_affinity: none}"
    assert run(f"{DEPLOY} --strict", **sharers(f"{opt_out}, {app}", f"{opt_out}, {nginx}")).status == 0


def test_two_services_whose_constraints_split_a_new_volume_are_refused(run, cluster):
    refused = run(**sharers(ON_N2, ON_N2.replace("n2", "n3")))
    assert (refused.status, cluster.services) == (1, {})
    assert "their constraints keep them on different nodes" in refused.err


def test_a_group_for_which_only_pairs_have_a_common_node_is_a_warning(run, cluster):
    avoids = [ON_N2.replace("==n2", f"!=n{number}") for number in (1, 2, 3)]
    services = sharers(*avoids[:2]) | {"worker": f"image: w, volumes: [media:/m], {avoids[2]}"}
    for command, status in ((f"{DEPLOY} --strict", 1), (DEPLOY, 0)):
        done = run(command, **services)
        assert (done.status, "no node suits both it and s_app" in done.err) == (status, True), done.err


@pytest.mark.parametrize(
    ("services", "route"),
    [
        ({"proxy": TRAEFIK, "web": WEB}, "shop.example:8000,tls=off"),
        ({"proxy": f"image: traefik, ports: ['443:443'], {SOCKET}", "web": WEB}, "shop.example:8000"),
        (
            {
                "proxy": "image: traefik, command: ['--providers.docker.endpoint=tcp://api:2375']",
                "api": f"image: socket-proxy, {SOCKET}",
                "web": WEB,
            },
            "shop.example:8000",
        ),
        (
            {
                "proxy": f"image: nginxproxy/nginx-proxy:1.6, {SOCKET}",
                "web": "image: web, environment: {VIRTUAL_HOST: shop.example, VIRTUAL_PORT: '3000'}",
            },
            "shop.example:3000",
        ),
        (
            {
                "proxy": f"image: lucaslorentz/caddy-docker-proxy, {SOCKET}",
                "web": "image: web, labels: {caddy: shop.example, caddy.reverse_proxy: '{{upstreams 81}}'}",
            },
            "shop.example:81",
        ),
    ],
)
def test_a_proxy_that_would_miss_its_backend_is_refused_with_edits_that_work(run, cluster, services, route):
    pin, routes = ON_N2.replace("n2", "n1"), f'x-swarmpy: {{routes: ["{route}"]}}'
    refused = run(**services)
    assert (refused.status, cluster.services) == (1, {})
    assert f"add `{pin}` to" in refused.err and f"to web: `{routes}`" in refused.err, refused.err
    assert run("swarmpy stack config -c -", web=f"image: web, {routes}").status == 0
    assert run(f"{DEPLOY} --strict", **{name: f"{keys}, {pin}" for name, keys in services.items()}).status == 0


@pytest.mark.parametrize(
    "services",
    [
        {"proxy": TRAEFIK.replace("providers.docker", "providers.swarm"), "web": WEB},
        {"proxy": TRAEFIK.replace("providers.docker", "providers.docker.swarmMode=true"), "web": WEB},
        {"proxy": f"image: traefik, {SOCKET}", "web": f"{WEB}, deploy: {{labels: {LABELS}}}"},
        {"proxy": TRAEFIK, "web": f"{WEB}, deploy: {{mode: global}}"},
        {"proxy": TRAEFIK, "web": f"{WEB}, deploy: {{placement: {{constraints: [service==s_proxy]}}}}"},
        {"proxy": TRAEFIK.replace("volumes: [", "volumes: [media:/m, "), "web": f"{WEB}, volumes: [media:/m]"},
        {"proxy": TRAEFIK, "web": "image: web, labels: {traefik.enable: 'false'}"},
        {"proxy": "image: traefik", "web": WEB},
    ],
)
def test_a_proxy_that_finds_its_backends_is_accepted(run, services):
    done = run(f"{DEPLOY} --strict", **services)
    assert done.status == 0, done.err


def test_one_node_needs_no_edit(manager):
    manager.stdin = f"services: {{proxy: {{{TRAEFIK}}}, web: {{{WEB}}}}}"
    assert manager(f"{DEPLOY} --strict").status == 0


@pytest.mark.parametrize(("proxy", "web"), [("deploy: {mode: global}", ""), ("", "deploy: {replicas: 3}")])
def test_a_proxy_that_may_find_its_backend_gets_a_warning(run, proxy, web):
    done = run(proxy=f"{TRAEFIK}, {proxy}", web=f"{WEB}, {web}")
    assert (done.status, "so it cannot serve s_web from another node" in done.err) == (0, True)


def test_the_backend_of_another_stacks_proxy_gets_a_warning(run):
    assert "Note: edge_proxy mounts Docker's socket" in run(DEPLOY.removesuffix("s") + "edge", proxy=TRAEFIK).err
    done = run(web=WEB)
    assert (done.status, "services.web: Traefik (edge_proxy) finds containers" in done.err) == (0, True)
