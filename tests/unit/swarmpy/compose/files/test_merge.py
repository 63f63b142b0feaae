"""Merging of Compose files."""

from __future__ import annotations

import pytest

from swarmpy.compose.files.merge import merge
from swarmpy.compose.files.tree import parse
from swarmpy.errors import SwarmError


def merged(*texts: str) -> object:
    return merge(*(parse(text, f"f{number}") for number, text in enumerate(texts, 1))).to_python()


def service(*bodies: str) -> object:
    """Return what files make of a service `web` by its bodies."""
    document = merged(*(f"services: {{web: {{{body}}}}}" for body in bodies))
    assert isinstance(document, dict)
    return document["services"]["web"]


@pytest.mark.parametrize(
    ("base", "other", "result"),
    [
        ("a: 1", "a: 2", {"a": 2}),
        ("a: {x: 1, y: 1}", "a: {y: 2, z: 2}", {"a": {"x": 1, "y": 2, "z": 2}}),
        ("a: [1, 2]", "a: [2, 3]", {"a": [1, 2, 3]}),
        ("a: 1", "a:", {"a": 1}),
        ("a:", "a: [1]", {"a": [1]}),
    ],
)
def test_later_files_override_earlier_ones(base: str, other: str, result: object) -> None:
    assert merged(base, other) == result


@pytest.mark.parametrize(
    ("base", "other", "result"),
    [
        ("command: [a, b]", "command: c", {"command": "c"}),
        ("entrypoint: a", "entrypoint: [b]", {"entrypoint": ["b"]}),
        ("healthcheck: {test: [CMD, a]}", "healthcheck: {test: b}", {"healthcheck": {"test": "b"}}),
        (
            "x-swarmpy: {readiness: {test: [TCP, ':1']}}",
            "x-swarmpy: {readiness: {test: [TCP, ':2']}}",
            {"x-swarmpy": {"readiness": {"test": ["TCP", ":2"]}}},
        ),
        ("ports: ['80:1', '90:2/udp']", "ports: ['80:9']", {"ports": ["80:9", "90:2/udp"]}),
        ("ports: ['80:1']", "ports: [{published: 80, target: 5}]", {"ports": [{"published": 80, "target": 5}]}),
        ("ports: ['80-82:90-92']", "ports: ['81:1']", {"ports": ["80:90/tcp", "82:92/tcp", "81:1"]}),
        ("ports: ['80-81:9/udp,mode=host']", "ports: ['81:1/udp']", {"ports": ["80:9/udp,mode=host", "81:1/udp"]}),
        (
            "ports: ['80-81:9,allow=private']",
            "ports: ['81:1']",
            {"ports": ["80:9/tcp,allow=private", "81:1/tcp,allow=private"]},
        ),
        ("ports: ['81:1', '90:2']", "ports: ['80-82:80-82']", {"ports": ["90:2", "80-82:80-82"]}),
        (
            "ports: [{published: 80-81, target: 9, mode: host}]",
            "ports: [{published: 81, target: 1}]",
            {"ports": [{"published": 80, "target": 9, "mode": "host"}, {"published": 81, "target": 1}]},
        ),
        ("ports: ['127.0.0.1:80:1']", "ports: ['80:2']", {"ports": ["80:2"]}),
        ("ports: ['10.0.0.1:80:1']", "ports: ['10.0.0.2:80:1']", {"ports": ["10.0.0.1:80:1", "10.0.0.2:80:1"]}),
        ("devices: [/dev/a:/dev/x, /dev/c]", "devices: [/dev/b:/dev/x]", {"devices": ["/dev/b:/dev/x", "/dev/c"]}),
        ("devices: ['/dev/a:r']", "devices: [{source: /dev/a}]", {"devices": [{"source": "/dev/a"}]}),
        ("volumes: ['a:/x/']", "volumes: ['c:/x']", {"volumes": ["c:/x"]}),
        ("expose: [80]", "expose: ['80', 90]", {"expose": ["80", 90]}),
        ("volumes: ['a:/x', 'b:/y']", "volumes: ['c:/x']", {"volumes": ["c:/x", "b:/y"]}),
        ("tmpfs: [/run]", "tmpfs: ['/run:size=1m']", {"tmpfs": ["/run:size=1m"]}),
        ("secrets: [a]", "secrets: [{source: a, uid: 1}]", {"secrets": [{"source": "a", "uid": 1}]}),
        (
            "logging: {driver: local, options: {max-file: 2}}",
            "logging: {options: {max-size: 1m}}",
            {"logging": {"driver": "local", "options": {"max-file": 2, "max-size": "1m"}}},
        ),
        ("logging: {driver: local, options: {a: 1}}", "logging: {driver: none}", {"logging": {"driver": "none"}}),
    ],
)
def test_service_keys_with_special_merge_rules(base: str, other: str, result: object) -> None:
    assert service(base, other) == result


@pytest.mark.parametrize(
    ("base", "other", "result"),
    [
        ("environment: [A=1, B]", "environment: {A: 2}", {"environment": {"A": 2, "B": None}}),
        ("environment: {A: 1, B: 1}", "environment: [A]", {"environment": {"A": None, "B": 1}}),
        ("labels: {a: 1}", "labels: [b=2]", {"labels": {"a": 1, "b": "2"}}),
        ("networks: [a, b]", "networks: {b: {aliases: [x]}}", {"networks": {"a": None, "b": {"aliases": ["x"]}}}),
        (
            "depends_on: {a: {condition: service_healthy}}",
            "depends_on: [b]",
            {"depends_on": {"a": {"condition": "service_healthy"}, "b": {"condition": "service_started"}}},
        ),
        ("extra_hosts: ['a:1.2.3.4']", "extra_hosts: {b: '::1'}", {"extra_hosts": ["a:1.2.3.4", "b:::1"]}),
        ("env_file: a", "env_file: [b, a]", {"env_file": ["a", "b", "a"]}),
        ("env_file: [a]", "env_file: {path: b}", {"env_file": ["a", {"path": "b"}]}),
        ("dns: 1.1.1.1", "dns: [8.8.8.8]", {"dns": ["1.1.1.1", "8.8.8.8"]}),
        ("dns_search: [a]", "dns_search: b", {"dns_search": ["a", "b"]}),
        ("tmpfs: /run", "tmpfs: /tmp", {"tmpfs": ["/run", "/tmp"]}),
        ("build: .", "build: {target: dev}", {"build": {"context": ".", "target": "dev"}}),
        (
            "ulimits: {nofile: 9, nproc: 1}",
            "ulimits: {nofile: {soft: 1, hard: 2}}",
            {"ulimits": {"nofile": {"soft": 1, "hard": 2}, "nproc": 1}},
        ),
    ],
)
def test_short_and_long_syntax_are_merged(base: str, other: str, result: object) -> None:
    assert service(base, other) == result


@pytest.mark.parametrize("name", ["test", "command", "ports", "labels", "networks", "deploy.labels"])
def test_user_defined_names_do_not_trigger_merge_rules(name: str) -> None:
    kinds = ("services", "volumes", "networks")
    base, other = (f"{{{', '.join(f'{kind}: {{{name}: {body}}}' for kind in kinds)}}}" for body in ("{x: 1}", "{y: 2}"))
    assert merged(base, other) == {kind: {name: {"x": 1, "y": 2}} for kind in kinds}


def test_type_mismatch_names_both_locations() -> None:
    with pytest.raises(SwarmError, match='f2:1: "a" is a list here and a mapping in f1:1: they cannot be merged'):
        merged("a: {x: 1}", "a: [1]")


@pytest.mark.parametrize(
    ("bodies", "result"),
    [
        (["ports: ['80:1']", "ports: !override ['90:2']"], {"ports": ["90:2"]}),
        (["environment: {A: 1}", "environment: !override {B: 2}"], {"environment": {"B": 2}}),
        (["build: {context: .}", "build: !override 5"], {"build": 5}),
        (["ports: ['80:1']", "ports: !override ['90:2']", "ports: ['70:3']"], {"ports": ["90:2", "70:3"]}),
        (["image: a, ports: ['80:1']", "ports: !reset []"], {"image": "a"}),
        (["image: a, healthcheck: {test: b}", "healthcheck: !reset null"], {"image": "a"}),
        (["environment: {A: 1, B: 2}", "environment: {A: !reset }"], {"environment": {"B": 2}}),
        (["ports: ['80:1']", "ports: !reset ['60:1']", "ports: ['70:3']"], {"ports": ["70:3"]}),
        (["image: a", "deploy: {labels: !reset {}}"], {"image": "a", "deploy": {}}),
        (["image: !override 'null', tty: !reset true"], {"image": "null"}),
    ],
)
def test_override_and_reset_tags(bodies: list[str], result: object) -> None:
    assert service(*bodies) == result


def test_alias_keeps_its_tag() -> None:
    assert merged("a: [1]\nb: [1]", "a: &x !override [2]\nb: *x") == {"a": [2], "b": [2]}
