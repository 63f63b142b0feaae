"""Stack files: parsing, merging, conversion and planning."""

from __future__ import annotations

import io
from collections.abc import Sequence
from pathlib import Path

import msgspec
import pytest

from swarmpy.compose.convert import convert
from swarmpy.compose.files import limits
from swarmpy.compose.files.interpolate import interpolate
from swarmpy.compose.files.load import load
from swarmpy.compose.files.tree import parse
from swarmpy.compose.order import StackService
from swarmpy.compose.plan import DeployAction, plan_deploy
from swarmpy.errors import SwarmError
from swarmpy.model.networking.endpoints import AppProtocol, Transport
from swarmpy.model.spec.service_spec import (
    ContainerSpec,
    EndpointSpec,
    Healthcheck,
    LogDriver,
    Placement,
    PortSpec,
    Resources,
    RestartPolicy,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    Ulimit,
    UpdateConfig,
)
from swarmpy.model.states import FailureAction, PlacementStrategy, RestartCondition, Runtime, UpdateOrder
from swarmpy.model.workload.service import Service

EVERYTHING = """
x-swarmpy: {runtime: process}
version: "3.8"
name: shop
services:
  web:
    entrypoint: python3 -u
    command: ["web.py", "--port", 8000]
    environment: {MODE: fast, DEBUG: true, N: 3, FROM_OUTSIDE: , EMPTY: ""}
    env_file: web.env
    labels: [a=1, b]
    working_dir: /srv
    user: www:www
    group_add: [audio, 44]
    stop_signal: SIGINT
    stop_grace_period: 1m30s
    oom_score_adj: -500
    logging: {driver: json-file, options: {max-size: 1m, max-file: 3}}
    ulimits: {nproc: 100, nofile: {soft: 10, hard: 20}}
    ports:
      - 8080:8000
      - {target: 9000, published: "9090", protocol: http, mode: ingress, name: api}
      - {target: 7000, app_protocol: http, published: 7000, host_ip: 10.0.0.5, x-proxy-protocol: v1}
      - 127.0.0.1:5000:5000/udp
    expose: ["6000", "8000"]
    healthcheck: {test: curl -f localhost, interval: 5s, timeout: 1s, retries: 2, start_period: 3s}
    x-swarmpy:
      drain_timeout: 20s
      readiness: {test: [HTTP, ":8000/ready"]}
    deploy:
      replicas: 4
      labels: {team: shop}
      endpoint_mode: vip
      update_config: {parallelism: 0, delay: 1s, failure_action: continue, monitor: 2s, max_failure_ratio: 0.5,
                      order: start-first}
      rollback_config: {order: start-first}
      restart_policy: {condition: on-failure, delay: 0s, max_attempts: 3, window: 1m}
      resources:
        limits: {cpus: "0.5", memory: 64M, pids: 10}
        reservations:
          cpus: 0.25
          memory: 32M
          generic_resources: [{discrete_resource_spec: {kind: gpu, value: 2}}]
      placement:
        constraints: [node.labels.zone==a]
        preferences: [{spread: node.labels.rack}]
        max_replicas_per_node: 2
"""


def services(text: str, *, stack: str = "shop", directory: Path = Path()) -> list[StackService]:
    return convert(parse(text, "c.yaml"), stack, directory=directory, environ={"FROM_OUTSIDE": "yes"}).services


def faults(text: str) -> str:
    with pytest.raises(SwarmError) as caught:
        services(text)
    return caught.value.message


def process(body: str) -> str:
    return f"services:\n  a:\n    x-swarmpy: {{runtime: process}}\n    command: sleep 1\n{body}"


def test_every_key_maps_to_its_field(tmp_path: Path) -> None:
    (tmp_path / "web.env").write_text("MODE=slow\nFILE=1\n")
    (found,) = services(EVERYTHING, directory=tmp_path)
    assert msgspec.structs.replace(found.spec, omitted=None) == ServiceSpec(
        name="shop_web",
        labels={"team": "shop", "com.docker.stack.namespace": "shop"},
        task=TaskSpec(
            runtime=Runtime.PROCESS,
            container=ContainerSpec(
                command=("python3", "-u"),
                args=("web.py", "--port", "8000"),
                env=("MODE=fast", "FILE=1", "DEBUG=true", "N=3", "FROM_OUTSIDE=yes", "EMPTY="),
                workdir="/srv",
                user="www:www",
                groups=("audio", "44"),
                labels={"a": "1", "b": ""},
                stop_signal="SIGINT",
                stop_grace_period_s=90.0,
                drain_timeout_s=20.0,
                healthcheck=Healthcheck(
                    test=("CMD-SHELL", "curl -f localhost"),
                    interval_s=5.0,
                    timeout_s=1.0,
                    retries=2,
                    start_period_s=3.0,
                ),
                readiness=Healthcheck(test=("HTTP", ":8000/ready"), interval_s=1.0),
                ulimits=(Ulimit(name="nproc", soft=100, hard=100), Ulimit(name="nofile", soft=10, hard=20)),
                oom_score_adj=-500,
            ),
            limits=Resources(nano_cpus=500_000_000, memory_bytes=64 * 1024**2, pids=10),
            reservations=Resources(nano_cpus=250_000_000, memory_bytes=32 * 1024**2, generic={"gpu": 2}),
            restart=RestartPolicy(condition=RestartCondition.ON_FAILURE, delay_s=0.0, max_attempts=3, window_s=60.0),
            placement=Placement(
                constraints=("node.labels.zone==a",), preferences=("spread=node.labels.rack",), max_replicas=2
            ),
            log_driver=LogDriver(name="json-file", options={"max-size": "1m", "max-file": "3"}),
        ),
        mode=ServiceMode(replicas=4),
        update=UpdateConfig(
            parallelism=0,
            delay_s=1.0,
            failure_action=FailureAction.CONTINUE,
            monitor_s=2.0,
            max_failure_ratio=0.5,
            order=UpdateOrder.START_FIRST,
        ),
        rollback=UpdateConfig(order=UpdateOrder.START_FIRST),
        endpoint=EndpointSpec(
            ports=(
                PortSpec(target=8000, published=8080),
                PortSpec(target=9000, published=9090, app_protocol=AppProtocol.HTTP, name="api"),
                PortSpec(
                    target=7000, published=7000, app_protocol=AppProtocol.HTTP, address="10.0.0.5", proxy_protocol=1
                ),
                PortSpec(target=5000, published=5000, transport=Transport.UDP, address="127.0.0.1"),
                PortSpec(target=6000, publish=False),
            ),
        ),
    )


@pytest.mark.parametrize(
    ("body", "sentence"),
    [
        ("    gpus: some\n", 'c.yaml:5: services.a.gpus: invalid number of GPUs "some": use all or a whole number'),
        ("    gpus: 9000\n", "c.yaml:5: services.a.gpus: cannot request 9000 GPUs: a container can have at most 1024"),
        ("    gpus: [{driver: amd}]\n", "services.a.gpus[0]: the device driver amd"),
        ("    imge: x\n", "c.yaml:5: services.a.imge is not a key of a Compose file; did you mean image?"),
        ("    image: x\n", "c.yaml:5: services.a.image: a process service has no image: remove it"),
        ("    labels: 3\n", "c.yaml:5: services.a.labels: must be a mapping, not a number"),
        ("    stop_grace_period: 10\n", "c.yaml:5: services.a.stop_grace_period: invalid duration '10'"),
        ("    ulimits: {nofile: {soft: 1}}\n", "services.a.ulimits: nofile needs both soft and hard"),
        ("    ports: [8000/icmp]\n", 'services.a.ports[0]: invalid protocol "icmp"'),
        ("    ports: [{published: 80}]\n", "services.a.ports[0]: a port needs a target"),
        ("    ports: [{target: 80, host_ip: box}]\n", "services.a.ports[0].address: 'box' is not an address"),
        ("    deploy: {replicas: two}\n", 'services.a.deploy.replicas: must be an integer, not "two"'),
        ("    deploy: [1]\n", "c.yaml:5: services.a.deploy must be a mapping"),
        ("    deploy: {update_config: {max_failure_ratio: 2}}\n", "must be a number from 0 to 1"),
        ("    deploy: {restart_policy: {condition: sometimes}}\n", "use one of any, on-failure, none"),
        ("    depends_on: {b: {condition: service_done}}\n", "service_done is not a valid condition for b"),
        (
            "    deploy: {placement: {constraints: [node.colour==red]}}\n",
            "services.a.deploy.placement.constraints[0]: unknown constraint key 'node.colour'",
        ),
        ("    healthcheck: {test: [CMD, curl, -H, Host: x]}\n", "c.yaml:5: services.a.healthcheck.test: must be"),
        ('    expose: [90]\n    ports: "80:80"\n', "c.yaml:6: services.a.ports: must be a list"),
        ("    deploy: {placement: {preferences: [zone]}}\n", "services.a.deploy.placement.preferences[0]: must be"),
        ("    healthcheck: {disable: maybe}\n", 'must be true or false, not "maybe"'),
        ("    environment: [=1]\n", 'c.yaml:5: services.a.environment: invalid environment variable "=1"'),
        ("    env_file: nope.env\n", "cannot read environment file nope.env: No such file or directory"),
        ("    x-swarmpy: {runtime: vm}\n", 'duplicate key "x-swarmpy" (first on line 3)'),
    ],
)
def test_errors_name_file_line_and_key(body: str, sentence: str) -> None:
    assert sentence in faults(process(body))


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("", "c.yaml:1: there are no services"),
        ("services: {}", "there are no services"),
        ("- a", "a Compose file must be a mapping"),
        ("services: [a]", "c.yaml:1: services must be a mapping, not a list"),
        ("services: {a: }", "it needs an image, or `x-swarmpy: {runtime: process}`"),
        ("services: {a: {x-swarmpy: {runtime: process}}}", "a process service needs a command"),
        ("services: {a: {image: x, volumes: [v]}}", 'services.a.volumes[0]: invalid mount "v": the path'),
        ("services: {a: {image: x, volumes: ['v:/v']}}", 'the volume "v" is not declared'),
        (
            "services: {a: {image: x}}\nvolumes: {v: {driver_opts: {a: b}}}",
            "v.driver_opts: 'a' is not an option",
        ),
        (
            "services: {a: {image: x}}\nsecrets: {s: {}}",
            "c.yaml:2: secrets.s: needs one of file, content, environment, x-command, or external: true",
        ),
    ],
)
def test_invalid_documents_are_rejected(text: str, sentence: str) -> None:
    assert sentence in faults(text)


def test_tabs_separate_but_do_not_indent() -> None:
    text = 'a:\tone\ttwo\t# more\nb: [x,\ty]\t\n\t\nc: "q\tz"\t\nd:\t\n  - e\n'
    assert parse(text, "c").to_python() == {"a": "one\ttwo", "b": ["x", "y"], "c": "q\tz", "d": ["e"]}
    assert parse('{\n\t"a": [\n\t\t"b"\n\t]\n}\n', "c").to_python() == {"a": ["b"]}
    for text in ("a:\n\tb: c\n", "a:\n  b: c\n\td: e\n"):
        with pytest.raises(SwarmError, match="not valid YAML"):
            parse(text, "c")


def test_constraints_get_the_stack_prefix_for_its_services() -> None:
    text = """
services:
  db: {image: x}
  web:
    image: x
    deploy: {placement: {constraints: [service==db, service!=other, "node.labels.a==b|c"]}}
    x-swarmpy: {placement_strategy: binpack}
"""
    placement = convert(parse(text, "c"), "s", directory=Path("/"), environ={}).services[1].spec.task.placement
    assert placement.constraints == ("service==s_db", "service!=other", "node.labels.a==b|c")
    assert placement.strategy is PlacementStrategy.BINPACK


def test_a_disabled_healthcheck_is_none() -> None:
    (found,) = services(process("    healthcheck: {disable: true}\n"))
    assert found.spec.task.container.healthcheck == Healthcheck(test=("NONE",))


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("a: 22:22", {"a": "22:22"}),
        ("a: yes", {"a": "yes"}),
        ("a: 0123", {"a": 123}),
        ("a: 0o17", {"a": "0o17"}),
        ("a: [1.5, 1e3, true, null, ~, 'x']", {"a": [1.5, 1000.0, True, None, None, "x"]}),
        ("b: &b {x: 1, y: 2}\na: {<<: *b, y: 3}", {"b": {"x": 1, "y": 2}, "a": {"x": 1, "y": 3}}),
        (
            "b: &b {x: 1}\nc: &c {x: 2, z: 3}\na: {<<: [*b, *c]}",
            {"b": {"x": 1}, "c": {"x": 2, "z": 3}, "a": {"x": 1, "z": 3}},
        ),
    ],
)
def test_scalars_and_merge_keys(text: str, value: object) -> None:
    assert parse(text, "f").to_python() == value


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("a: 1\n b: 2", "f:2: not valid YAML"),
        ("a: *nope", "f:1: not valid YAML: alias *nope is undefined"),
        ("a: &a [*a]", "an alias refers to a value that contains it"),
        ("a: 1\na: 2", 'f:2: duplicate key "a" (first on line 1)'),
        ("? [x]\n: 1", "f:1: a key must be a string"),
        ("a: {<<: 3}", "<< needs a mapping"),
        ("a: !!binary aGk=", "f:1: the tag !!binary is not supported"),
        ("a: !!int x", 'f:1: "x" is not a valid !!int'),
        ("a:\n  - 1\n  - !secret x", "f:3: the tag !secret is not supported"),
        ("a: !vault {b: 1}", "f:1: the tag !vault is not supported"),
        ("a: !!set {b, c}", "f:1: the tag !!set is not supported"),
        ("a: !Ref [b]", "f:1: the tag !Ref is not supported"),
        ("a: [!reset b]", "f:1: !reset can only be used on the value of a key, not on a list item"),
        ("a: \x00", "not valid YAML"),
        ("[" * 1000 + "]" * 1000, "f:1: its values are nested too deep"),
    ],
)
def test_unparsable_documents_are_rejected(text: str, sentence: str) -> None:
    with pytest.raises(SwarmError) as caught:
        parse(text, "f")
    assert sentence in caught.value.message


def test_alias_expansion_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_VALUES", 10_000)  # where there may be more of them, it takes longer
    lines = ["a0: &a0 [x]"]
    lines += [f"a{n}: &a{n} [{', '.join([f'*a{n - 1}'] * 10)}]" for n in range(1, 9)]
    with pytest.raises(SwarmError, match=f"more than {limits.MAX_VALUES} values"):
        parse("\n".join(lines), "bomb.yaml")


def test_environment_overrides_dot_env(tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("A=from file\nB='quoted'\n")
    file = tmp_path / "c.yaml"
    file.write_text("x-a: ${A} ${B} ${C}\n")
    loaded = load([str(file)], {"A": "from outside"}, stdin=io.StringIO)
    assert loaded.document.to_python() == {"x-a": "from outside quoted "}
    said = f"{file}:1: the variable C is not set: defaulting to an empty string; use $$C to pass it to the container"
    assert ([str(remark) for remark in loaded.found], loaded.directory) == ([said], tmp_path)
    plain = load([str(file)], {}, stdin=io.StringIO, skip_interpolation=True)
    assert plain.document.to_python() == {"x-a": "${A} ${B} ${C}"}


def test_a_default_may_hold_braces() -> None:
    text = '${A:-{"a": {"b": "$B"}}}!'
    assert interpolate(text, {"A": "x"}) == "x!"
    assert interpolate(text, {"B": "}"}) == '{"a": {"b": "}"}}!'


def stack_service(short: str, *, after: Sequence[str] = (), replicas: int = 1) -> StackService:
    spec = ServiceSpec(name=f"s_{short}", mode=ServiceMode(replicas=replicas))
    return StackService(short, spec, tuple(after))


def test_plan_creates_updates_and_prunes() -> None:
    kept, changed, left = (Service(id=name, spec=ServiceSpec(name=f"s_{name}")) for name in ("kept", "changed", "left"))
    desired = [stack_service("new"), stack_service("kept"), stack_service("changed", replicas=2)]
    for prune in (False, True):
        steps = plan_deploy(desired, [kept, changed, left], prune=prune)
        removals = [(DeployAction.REMOVE, "s_left")] if prune else []
        assert [(step.action, step.name) for step in steps] == [
            *removals,
            (DeployAction.CREATE, "s_new"),
            (DeployAction.KEEP, "s_kept"),
            (DeployAction.UPDATE, "s_changed"),
        ]


def test_forced_update_is_not_reverted() -> None:
    spec = stack_service("web").spec
    forced = msgspec.structs.replace(spec, task=msgspec.structs.replace(spec.task, force_update=3))
    (step,) = plan_deploy([stack_service("web")], [Service(id="w", spec=forced)], prune=False)
    assert step.action is DeployAction.KEEP


def test_services_come_after_what_they_depend_on() -> None:
    desired = [stack_service("a", after=["b", "c"]), stack_service("b", after=["c"]), stack_service("c")]
    assert [step.name for step in plan_deploy(desired, [], prune=False)] == ["s_c", "s_b", "s_a"]
    with pytest.raises(SwarmError, match="dependency cycle between services: a, b"):
        plan_deploy([stack_service("a", after=["b"]), stack_service("b", after=["a"])], [], prune=False)
