"""A deploy neither undoes nor drops anything on a guess, and each edit that a refusal prints works."""

import re
import tomllib

import pytest
from msgspec.structs import replace

from swarmpy.deploy.image_resolver import ServiceImageResolver
from swarmpy.manager.alerts.services import _check_permissions
from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.model import features
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.states import NodeState
from tests.support.api import set_feature_level
from tests.support.store import put
from tests.support.users import prove_good

TUN = "devices: [/dev/net/tun, /dev/fuse]"
DATA = "volumes: [data:/data]"


async def allow(project, *capabilities):
    node = project.api.store.view().get(NODES, "a") or Node(id="a", state=NodeState.READY)
    await put(project.api.store, NODES, replace(node, description=NodeDescription("a", capabilities=capabilities)))


@pytest.fixture(autouse=True)
async def node(project):
    await allow(project)


async def deploy(project, flags="--resolve-image never", status=0, **services):
    members = "".join(f"  {name}: {{image: me/app, {keys}}}\n" for name, keys in services.items())
    project.write(f"services:\n{members}volumes: {{data: }}")
    done = await project.run(f"stack deploy -d {flags} shop", status)
    while not status and (await project.api.admin.deploys.list("shop"))[0].is_active:
        for name in project.specs:
            await prove_good(project.api, name)
    return done


def stored(project):
    (service,) = project.api.store.view().all(SERVICES)
    return service


async def as_from_last_release(project):
    service = stored(project)
    spec = replace(service.spec, omitted=replace(service.spec.omitted, file_defaults=None))
    await put(project.api.store, SERVICES, replace(service, spec=spec))


def replicas(project):
    return {name.removeprefix("shop_"): spec.mode.replicas for name, spec in project.specs.items()}


async def test_only_a_count_that_the_file_states_is_changed_back(project):
    services = {"web": "deploy: {replicas: 3}", "worker": "", "batch": ""}
    await deploy(project, **services)
    await project.run("service scale -d shop_web=6 shop_worker=2 shop_batch=0")
    done = await deploy(project, **services)
    assert replicas(project) == {"web": 3, "worker": 2, "batch": 0}
    assert "Note: this deploy scales shop_web from 6 to the file's 3" in done.err
    assert "Note: shop_batch stays at 0 replicas" in done.err and "shop_worker" not in done.err
    await project.run("stack plan --resolve-image never shop")


@pytest.mark.parametrize(
    ("before", "after"), [("deploy: {replicas: 3}", ""), ("scale: 3", ""), ("", "x-swarmpy: {at_most_one: true}")]
)
async def test_a_count_returns_to_one_if_its_key_is_removed_or_it_no_longer_fits(project, before, after):
    await deploy(project, web=before)
    await project.run("service scale -d shop_web=3")
    assert "scales shop_web from 3 to the file's 1" in (await deploy(project, web=after)).err
    assert replicas(project) == {"web": 1}


async def test_the_rules_begin_at_finalization_and_update_no_service(project):
    await set_feature_level(project.api, features.LAST_LEVEL)
    await deploy(project, web="ports: ['80:80'], deploy: {replicas: 2}")
    assert not stored(project).spec.has_file_defaults
    await set_feature_level(project.api, features.LEVEL)
    assert "is up to date" in (await deploy(project, web="ports: ['80:80'], deploy: {replicas: 2}")).out


@pytest.mark.parametrize("keys", [TUN, "privileged: true", "pid: host", f"privileged: true, {TUN}"])
@pytest.mark.parametrize("is_new", [True, False])
async def test_a_privilege_that_no_node_allows_is_refused_and_the_printed_line_allows_it(project, keys, is_new):
    if not is_new:
        await deploy(project, vpn="")
    revision = project.api.store.revision
    error = (await deploy(project, status=1, vpn=keys)).err
    assert project.api.store.revision == revision
    assert f"services.vpn.{keys.partition(':')[0]}: no node allows" in error
    setting = tomllib.loads(re.search("`(allow-[^`]*)`", error)[1])
    devices = (f"device:{path}" for path in setting.get("allow-devices", ()))
    await allow(project, *devices, *["privileged"] * setting.get("allow-privileged", False))
    assert "no node allows" not in (await deploy(project, vpn=keys)).err
    assert not list(_check_permissions(stored(project)))


async def test_a_file_for_docker_swarm_goes_without_its_devices(project):
    done = await deploy(project, vpn=f"{TUN}, deploy: {{replicas: 1}}")
    assert "so the containers run without it" in done.err
    assert not stored(project).spec.task.container.isolation.devices
    assert not list(_check_permissions(stored(project)))


@pytest.mark.parametrize("was_allowed", [True, False])
async def test_an_existing_case_is_an_issue_and_blocks_no_fix(project, was_allowed):
    await allow(project, "privileged")
    await deploy(project, vpn=TUN if was_allowed else "")
    if not was_allowed:
        await as_from_last_release(project)
    await allow(project)
    for number in "12":
        assert "run without it" in (await deploy(project, vpn=f"{TUN}, environment: [FIX={number}]")).err
    (issue,) = _check_permissions(stored(project))
    assert 'allow-devices = ["/dev/net/tun", "/dev/fuse"]' in issue.fix
    await deploy(project, status=1, vpn=f"{TUN}, privileged: true")
    await deploy(project, vpn="")
    assert not list(_check_permissions(stored(project)))


@pytest.fixture
def push(monkeypatch):
    """Return a function that moves every tag to a digest made of one letter."""

    async def no_index(*_):
        return {}

    def move(letter):
        async def resolve(_, tag, auth):
            return tag if "@" in tag else f"me/app:latest@sha256:{letter * 64}"

        monkeypatch.setattr(ServiceImageResolver, "_query_registry", resolve)

    monkeypatch.setattr(ServiceImageResolver, "_query_manifests", no_index)
    monkeypatch.setattr(ServiceImageResolver, "_query_volumes", no_index)
    return move


@pytest.mark.parametrize(("policy", "expected"), [("always", "c"), ("missing", "b")])
async def test_a_service_that_has_followed_its_tag_must_state_a_policy(project, push, policy, expected):
    for letter in "ab":
        push(letter)
        await deploy(project, "", web=f"{DATA}, pull_policy: always", worker="")
    await deploy(project, "", web=f"{DATA}, deploy: {{labels: [a=b]}}", worker="")
    push("c")
    before = project.specs
    error = (await deploy(project, "", status=1, web=DATA, worker="")).err
    assert project.specs == before and "services.web.image: the tag has moved" in error
    assert f"`pull_policy: {policy}`" in error
    await deploy(project, "", web=f"{DATA}, pull_policy: {policy}", worker="")
    assert {image[-1] for image in project.images.values()} == {expected}


async def test_a_move_on_request_does_not_count_as_following(project, push):
    for letter, flags in ("a", ""), ("b", "--resolve-image always"), ("c", ""):
        push(letter)
        done = await deploy(project, flags, web=DATA)
    assert project.images["shop_web"][-1] == "b" and "a newer me/app:latest exists" in done.err
