"""A deploy follows `docker compose up` for restarts and ignored keys, and keeps the volumes that 0.5.0 added."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.model import features
from swarmpy.model.states import Defaults, RestartCondition
from swarmpy.model.storage.image_volumes import for_one_replica, with_image_volumes

OPTIONS = "-c - s"
DATA = "/var/lib/db/data"


@pytest.fixture(autouse=True)
def safe_swarm(cluster):
    set_defaults(cluster, Defaults.SAFE)
    cluster.image_volumes.update({"db:latest": [DATA], "db:2": ["/var/lib/db"]})


def set_defaults(cluster, defaults):
    cluster.put(replace(cluster.cluster, spec=replace(cluster.cluster.spec, defaults=defaults)))


def deploy(manager, cluster, service):
    manager.stdin = f"{{services: {{a: {{{service}}}}}, volumes: {{mine: }}}}"
    result = manager(f"swarmpy stack deploy -d {OPTIONS}")
    assert result.status == 0, result.err
    (found,) = cluster.services.values()
    return found.spec.task


def volumes(task):
    return {mount.target: mount.source for mount in task.container.mounts}


@pytest.mark.parametrize(
    ("keys", "condition"),
    [
        ("command: migrate", RestartCondition.ON_FAILURE),
        ("mem_limit: 64m", RestartCondition.ON_FAILURE),
        ("x-swarmpy: {volume_affinity: none}", RestartCondition.ON_FAILURE),
        ("healthcheck: {disable: true}", RestartCondition.ON_FAILURE),
        ("x-swarmpy: {readiness: {test: 'true'}}", RestartCondition.ANY),
        ("x-swarmpy: {routes: ['a.test:80,tls=off']}", RestartCondition.ANY),
        ("cpus: 1, x-swarmpy: {autoscaling: {min: 1, max: 3, cpu: 70%}}", RestartCondition.ANY),
        ("restart: always", RestartCondition.ANY),
        ("restart: 'no'", RestartCondition.NONE),
        ("ports: ['80:80']", RestartCondition.ANY),
        ("expose: [80]", RestartCondition.ANY),
        ("healthcheck: {test: 'true'}", RestartCondition.ANY),
        ("deploy: {replicas: 1}", RestartCondition.ANY),
    ],
)
def test_service_that_may_run_once_is_not_restarted_after_success(manager, cluster, keys, condition):
    assert deploy(manager, cluster, f"image: x, {keys}").restart.condition is condition
    assert manager(f"swarmpy stack plan {OPTIONS}").status == 0


@pytest.mark.parametrize(
    ("keys", "defaults", "expected"),
    [
        ("deploy: {labels: [a=b]}", Defaults.SAFE, True),
        ("ports: ['80:80']", Defaults.SAFE, True),
        ("ports: ['80:80']", Defaults.DOCKER, False),
        ("ports: ['80:80'], restart: always", Defaults.SAFE, False),
        ("deploy: {mode: replicated-job}", Defaults.SAFE, False),
    ],
)
def test_a_new_service_with_other_keys_is_marked_for_its_trial(manager, cluster, keys, defaults, expected):
    set_defaults(cluster, defaults)
    deploy(manager, cluster, f"image: x, {keys}")
    assert [service.spec.file_defaults.lacks_restart_policy for service in cluster.services.values()] == [expected]
    assert manager(f"swarmpy stack plan {OPTIONS}").status == 0


@pytest.mark.parametrize("defaults", [Defaults.SAFE, Defaults.DOCKER])
def test_a_deployed_service_keeps_its_legacy_volumes(manager, cluster, defaults):
    set_defaults(cluster, defaults)
    assert volumes(deploy(manager, cluster, "image: db, volumes: [/logs/data/]")) == {"/logs/data/": ""}
    (service,) = cluster.services.values()
    task = for_one_replica(with_image_volumes(service.spec, ["/logs/data", DATA]).task, 1)
    cluster.put(replace(service, spec=replace(service.spec, task=task)))
    legacy = {"/logs/data/": "s_a-data-395f1eea", DATA: "s_a-data-65f05c3f"}
    assert volumes(task) == legacy
    assert manager(f"swarmpy stack plan {OPTIONS}").status == 0
    assert volumes(deploy(manager, cluster, "image: 'db:2', volumes: [/logs/data/]")) == legacy


def test_switching_to_safe_defaults_changes_no_deployed_service(manager, cluster):
    set_defaults(cluster, Defaults.DOCKER)
    before = deploy(manager, cluster, "image: db, volumes: [/logs]")
    assert (before.restart.condition, volumes(before)) == (RestartCondition.ANY, {"/logs": ""})
    set_defaults(cluster, Defaults.SAFE)
    assert deploy(manager, cluster, "image: db, volumes: [/logs]") == before


@pytest.mark.parametrize(
    ("a", "b", "error"),
    [
        ("network_mode: 'service:b'", "", "services.a.network_mode: services cannot share a network namespace"),
        (
            "networks: {default: {ipv4_address: 10.5.0.2}}",
            "environment: ['DB=10.5.0.2:5432']",
            "remove it, and replace 10.5.0.2 with a in the settings of b",
        ),
    ],
)
def test_ignored_key_that_the_stack_depends_on_is_rejected_for_new_services(manager, cluster, a, b, error):
    manager.stdin = f"services: {{a: {{image: x, {a}}}, b: {{image: x, {b}}}}}"
    command = f"swarmpy stack deploy -d {OPTIONS}"
    refused = manager(command)
    assert (refused.status, error in refused.err, cluster.services) == (1, True, {})
    text, manager.stdin = manager.stdin, "services: {a: {image: x}, b: {image: x}}"
    assert manager(command).status == 0
    manager.stdin = text
    assert manager(command).status == 0


def test_fixed_address_that_no_service_uses_is_only_ignored(manager, cluster):
    deploy(manager, cluster, "image: x, command: ping 10.5.0.20, networks: {default: {ipv4_address: 10.5.0.2}}")
    assert len(cluster.services) == 1


MAILU = """
services:
  resolver: {image: x, networks: {default: {ipv4_address: 10.5.0.254}}}
  admin: {image: x, dns: [10.5.0.254]}
networks: {default: {driver: bridge, ipam: {config: [{subnet: 10.5.0.0/24}]}}}
"""


def test_fixed_address_is_reserved_for_its_service(manager, cluster):
    manager.stdin = MAILU
    for _ in range(2):
        done = manager(f"swarmpy stack deploy -d --strict {OPTIONS}")
        assert (done.status, "Warning" in done.err) == (0, False), done.err
    (network,) = cluster.networks.values()
    assert network.spec.fixed_vip("s_resolver") == "10.5.0.254"


@pytest.mark.parametrize("is_upgrading", [False, True])
def test_fixed_address_needs_a_new_network_and_upgraded_managers(manager, cluster, is_upgrading):
    if is_upgrading:
        cluster.put(replace(cluster.cluster, feature_level=features.LAST_LEVEL))
    else:
        manager("swarmpy network create --subnet 10.5.0.0/24 s_default")
    manager.stdin = MAILU
    done = manager(f"swarmpy stack deploy -d {OPTIONS}")
    assert (done.status, "remove 10.5.0.254 from the dns of admin" in done.err, cluster.services) == (1, True, {})


def test_trusting_a_fixed_address_warns(manager):
    manager.stdin = MAILU.replace("dns: [", "environment: [TRUSTED_PROXIES=")
    assert "to trust those, name 10.5.0.0/24" in manager(f"swarmpy stack deploy -d {OPTIONS}").err
