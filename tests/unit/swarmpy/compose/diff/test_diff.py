"""The diff of a deploy, expressed in Compose keys."""

from __future__ import annotations

from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmpy.compose.convert import convert
from swarmpy.compose.diff.diff import diff_specs, replaces_tasks
from swarmpy.compose.files.tree import parse
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec


def spec(body: str) -> ServiceSpec:
    volumes = "{v: , w: {driver_opts: {type: tmpfs, device: t}, labels: {a: b}}}"
    document = parse(f"services: {{a: {{image: x, {body}}}}}\nvolumes: {volumes}", "c.yaml")
    return convert(document, "s", directory=Path("/here"), environ={}).services[0].spec


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ("user: a", "user: b", "user: a -> b"),
        ("", "environment: {A: 1}", "environment.A: (none) -> 1"),
        ("command: sleep 1", "command: [sleep, '1 2']", "command: sleep 1 -> sleep '1 2'"),
        ("dns: [1.1.1.1, 8.8.8.8]", "dns: 9.9.9.9", "dns: - 1.1.1.1, - 8.8.8.8, + 9.9.9.9"),
        ("dns: [1.1.1.1, 8.8.8.8]", "dns: [8.8.8.8, 1.1.1.1]", "dns: - 1.1.1.1, - 8.8.8.8, + 8.8.8.8, + 1.1.1.1"),
        ("", "volumes: ['v:/data:ro']", "volumes: (none) -> s_v:/data:ro"),
        ("tmpfs: /t", "tmpfs: '/t:mode=700'", "volumes: /t -> /t (mode=700)"),
        ("volumes: ['v:/data']", "volumes: ['w:/data']", "volumes: s_v:/data -> s_w:/data (type=tmpfs, device=t, a=b)"),
        ("mem_limit: 64m", "mem_limit: 1g", "deploy.resources.limits.memory: 64MiB -> 1GiB"),
        ("cpus: 0.5", "", "deploy.resources.limits.cpus: 0.5 -> (none)"),
        ("stop_grace_period: 90s", "", "stop_grace_period: 1m30s -> 10s"),
        ("logging: {options: {max-size: 1m}}", "", "logging.options.max-size: 1m -> (none)"),
        ("restart: 'no'", "", "deploy.restart_policy.condition: none -> any"),
        ("networks: [default]", "network_mode: host", "networks: s_default -> host"),
        ("", "networks: {default: {aliases: [b, c]}}", "networks: s_default -> s_default as b and c"),
    ],
)
def test_changes_are_reported_by_compose_key(old: str, new: str, said: str) -> None:
    assert [str(change) for change in diff_specs(spec(old), spec(new), {})] == [said]


@pytest.mark.parametrize(
    "body",
    [
        "environment: {DB_PASSWORD: VALUE}",
        "command: redis-server --requirepass VALUE",
        "entrypoint: [run, VALUE]",
        "healthcheck: {test: mysqladmin ping -pVALUE}",
        "logging: {driver: syslog, options: {tag: VALUE}}",
        "x-swarmpy: {before_update: {command: migrate VALUE}}",
        "volumes: ['v:/data'], x-swarmpy: {backup: {dump: dump VALUE, restore: restore VALUE}}",
    ],
)
def test_values_that_may_be_passwords_can_be_hidden(body: str) -> None:
    old, new = (spec(body.replace("VALUE", value)) for value in ("secret1", "secret2"))
    shown = " ".join(map(str, diff_specs(old, new, {}, hide_values=True)))
    assert ("<hidden> -> <hidden>" in shown, "secret" in shown) == (True, False)


def test_hiding_values_keeps_the_rest_of_a_mount() -> None:
    changes = diff_specs(spec("user: a"), spec("user: b, volumes: ['w:/data']"), {}, hide_values=True)
    assert list(map(str, changes)) == [
        "user: a -> b",
        "volumes: (none) -> s_w:/data (type=<hidden>, device=<hidden>, a=b)",
    ]


def test_docker_normalization_is_not_a_change() -> None:
    by_docker = spec("user: a, container_name: b")
    container = replace(by_docker.task.container, labels={STACK_LABEL: "s"}, image="docker.io/library/x:latest")
    by_docker = replace(by_docker, task=replace(by_docker.task, container=container))
    assert [change.key for change in diff_specs(by_docker, spec("user: b, container_name: b"), {})] == ["user"]


@pytest.mark.parametrize(
    ("body", "replaced"),
    [
        ("user: b", True),
        ("ports: ['80:80']", True),
        ("deploy: {labels: {a: b}}", False),
        ("deploy: {replicas: 5}", False),
        ("deploy: {placement: {constraints: [node.role==worker]}}", False),
    ],
)
def test_only_task_template_changes_replace_tasks(body: str, replaced: bool) -> None:
    assert replaces_tasks(spec(""), spec(body)) is replaced
