"""Service keys of `docker compose up` and their Swarm equivalents."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.compose.convert import ConvertedStack, convert
from swarmpy.compose.files.tree import parse
from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import Resources, RestartPolicy
from swarmpy.model.states import RestartCondition


def read(body: str) -> ConvertedStack:
    """Return a stack `s` of one service `a` with an image and `body`, and of a service `b`."""
    text = f"services: {{a: {{image: x, {body}}}, b: {{image: y}}}}"
    return convert(parse(text, "c.yaml"), "s", directory=Path(), environ={})


@pytest.mark.parametrize(
    ("restart", "policy"),
    [
        ("no", RestartPolicy(condition=RestartCondition.NONE)),
        ("always", RestartPolicy()),
        ("unless-stopped", RestartPolicy()),
        ("on-failure", RestartPolicy(condition=RestartCondition.ON_FAILURE)),
        ("on-failure:3", RestartPolicy(condition=RestartCondition.ON_FAILURE, max_attempts=3)),
        ("always, deploy: {restart_policy: {condition: none}}", RestartPolicy(condition=RestartCondition.NONE)),
    ],
)
def test_restart_is_the_policy_unless_deploy_has_one(restart: str, policy: RestartPolicy) -> None:
    assert read(f"restart: {restart}").services[0].spec.task.restart == policy


def test_limits_and_scale_map_to_deploy_keys() -> None:
    found = read("mem_limit: 64m, cpus: 0.5, pids_limit: 9, mem_reservation: 8m, scale: 3, deploy: {replicas: 3}")
    spec = found.services[0].spec
    assert spec.task.limits == Resources(nano_cpus=500_000_000, memory_bytes=64 << 20, pids=9)
    assert (spec.task.reservations.memory_bytes, spec.mode.replicas) == (8 << 20, 3)
    assert found.remarks == ()


@pytest.mark.parametrize("body", ["pids_limit: -1", "deploy: {resources: {limits: {pids: -1}}}"])
def test_minus_one_is_no_limit(body: str) -> None:
    assert read(body).services[0].spec.task.limits == Resources()


@pytest.mark.parametrize(
    ("body", "env"),
    [
        ("gpus: all", ("NVIDIA_VISIBLE_DEVICES=all",)),
        ("gpus: [{driver: nvidia, count: 2}]", ("NVIDIA_VISIBLE_DEVICES=0,1",)),
        (
            "deploy: {resources: {reservations: {devices: [{device_ids: ['3'], capabilities: [gpu, video]}]}}}",
            ("NVIDIA_VISIBLE_DEVICES=3", "NVIDIA_DRIVER_CAPABILITIES=video"),
        ),
        ("runtime: nvidia, environment: [NVIDIA_VISIBLE_DEVICES=1]", ("NVIDIA_VISIBLE_DEVICES=1",)),
    ],
)
def test_gpus_select_the_gpu_runtime(body: str, env: tuple[str, ...]) -> None:
    container = read(body).services[0].spec.task.container
    assert (container.env, container.isolation.runtime) == (env, "nvidia")


def test_ignored_keys_warn() -> None:
    found = read("build: ., pull_policy: build, container_name: box, links: [b, 'b:b']")
    assert [remark.partition(" ")[2].split(" ")[0] for remark in found.remarks] == [
        "services.a.build",
        "services.a.pull_policy",
    ]
    assert found.services[0].spec.task.networks[0].aliases == ("a", "box")


@pytest.mark.parametrize(
    ("body", "sentence"),
    [
        ("scale: 2, deploy: {replicas: 3}", "services.a.scale: conflicts with deploy.replicas: remove one of them"),
        ("cpus: many", "services.a.cpus: invalid number of CPUs"),
    ],
)
def test_invalid_shorthands_are_rejected(body: str, sentence: str) -> None:
    with pytest.raises(SwarmError) as caught:
        read(body)
    assert sentence in caught.value.message


def test_only_service_healthy_waits_for_health() -> None:
    after = read("depends_on: {b: {condition: service_healthy}}").services[0]
    assert (after.after, after.after_healthy) == (("b",), ("b",))
    assert read("depends_on: [b]").services[0].after_healthy == ()


def test_quotes_in_env_files_are_removed(tmp_path: Path) -> None:
    (tmp_path / "web.env").write_text('KEY="a b"\nOTHER=\'c\'\nPLAIN=d"e\n')
    document = parse("services: {a: {image: x, env_file: web.env}}", "c.yaml")
    env = convert(document, "s", directory=tmp_path, environ={}).services[0].spec.task.container.env
    assert env == ("KEY=a b", "OTHER=c", 'PLAIN=d"e')
