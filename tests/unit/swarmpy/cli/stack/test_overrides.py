"""Later Compose files override earlier ones as in `docker stack deploy`, but never switch a volume silently."""

from __future__ import annotations

import pytest
import yaml

from swarmpy.compose.convert import convert
from swarmpy.compose.files.load import load
from swarmpy.compose.volume_switch import check_no_switch
from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.storage.volume import LocalVolume

DB = "services: {db: {image: x, volumes: ['data:/data']}}\n"
BIND = "{driver_opts: {type: none, o: bind, device: /dev-data}}"
DEPLOY = "swarmpy stack deploy -d --resolve-image never"


@pytest.fixture
def files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def write(*texts):
        for number, text in enumerate(texts, 1):
            (tmp_path / f"{number}.yml").write_text(text)
        return " ".join(f"-c {number}.yml" for number in range(1, len(texts) + 1))

    return write


@pytest.mark.parametrize(
    ("kind", "first", "second", "dropped"),
    [
        ("volumes", "{name: devdata}", "{external: true}", "name: devdata"),
        ("volumes", BIND, "{driver: local}", "driver_opts"),
        ("volumes", "{name: devdata}", "null", "name: devdata"),
        ("secrets", "{external: true}", "{content: x}", "external"),
        ("configs", "{external: true}", "{content: x}", "external"),
        ("networks", "{external: true}", "{driver: overlay}", "external"),
        ("networks", *(f"{{ipam: {{config: [{{subnet: 10.{n}.0.0/24}}]}}}}" for n in (81, 82)), "ipam"),
        ("volumes", "{name: a, labels: [k=v]}", "{name: b, labels: [k=v]}", None),
        ("volumes", "{external: true}", "{external: {name: b}}", None),
    ],
)
def test_a_repeated_declaration_replaces_the_earlier_one(shell, files, kind, first, second, dropped):
    named = files(f"services: {{a: {{image: x}}}}\n{kind}: {{data: {first}}}", f"{kind}: {{data: {second}}}")
    done = shell(f"swarmpy stack config {named}")
    assert yaml.safe_load(done.out)[kind] == {"data": yaml.safe_load(second)}
    if dropped:
        assert f"2.yml:1: {kind}.data replaces the declaration at 1.yml:2" in done.err
        assert f"Compose would keep {dropped}:" in done.err
    else:
        assert not done.err


def test_a_declaration_with_tags_is_merged_by_key(shell, files):
    named = files(f"{DB}volumes: {{data: {{name: a, labels: [k=v]}}}}", "volumes: {data: {labels: !reset []}}")
    done = shell(f"swarmpy stack config {named}")
    assert (yaml.safe_load(done.out)["volumes"], done.err) == ({"data": {"name": "a"}}, "")


def test_an_empty_value_keeps_the_earlier_one(shell, files):
    shell.environ["C"] = "caller"
    named = files(
        "services: {a: {image: x, user: u, command: [c], environment: {A: a, B: b, C: c, D: d}}}",
        "services: {a: {image: '', user: !override '', command: [], environment: [A, B=, C, D=new]}}",
    )
    done = shell(f"swarmpy stack config {named}")
    environment = {"A": "a", "B": "b", "C": "caller", "D": "new"}
    assert yaml.safe_load(done.out)["services"]["a"] == {
        "image": "x",
        "user": "",
        "command": ["c"],
        "environment": environment,
    }
    assert "services.a.environment.B is empty, so the earlier file's value is kept" in done.err


def mounts(cluster):
    return [mount for service in cluster.services.values() for mount in service.spec.task.container.mounts]


@pytest.mark.parametrize("command", [DEPLOY, "swarmpy stack plan --resolve-image never"])
@pytest.mark.parametrize(
    ("first", "later", "switch"),
    [
        ("{name: devdata}", ["{external: true}"], "from volume devdata to data,"),
        (BIND, ["{driver: local}"], "from volume s_data (/dev-data) to s_data,"),
        ("{name: devdata}", ["{labels: [a=b]}", "{labels: [a=c]}"], "from volume devdata to s_data,"),
    ],
)
def test_a_deployed_stack_is_not_switched_to_another_volume(manager, cluster, files, command, first, later, switch):
    base = f"{DB}volumes: {{data: {first}}}"
    assert manager(f"{DEPLOY} {files(base)} s").status == 0
    revision = cluster.revision
    done = manager(f"{command} {files(base, *(f'volumes: {{data: {one}}}' for one in later))} s")
    assert (done.status, cluster.revision) == (1, revision)
    assert switch in done.err and "`data: !override`" in done.err


@pytest.mark.parametrize(
    ("second", "source"), [("!override {external: true}", "data"), ("{external: true, name: devdata}", "devdata")]
)
def test_explicit_declaration_selects_the_volume(manager, cluster, files, second, source):
    base = f"{DB}volumes: {{data: {{name: devdata}}}}"
    manager(f"{DEPLOY} {files(base)} s")
    done = manager(f"{DEPLOY} {files(base, f'volumes: {{data: {second}}}')} s")
    assert (done.status, [mount.source for mount in mounts(cluster)]) == (0, [source])
    warning = "Warning: s_db: s_db.1 will no longer mount volume devdata on node n1, which has its data\n"
    assert done.err == ("" if source == "devdata" else warning)


def test_a_new_stack_gets_the_later_volume_and_keeps_it(manager, cluster, files):
    named = files(f"{DB}volumes: {{data: {{name: devdata}}}}", "volumes: {data: {external: true}}")
    assert [manager(f"{DEPLOY} {named} s").status for _ in range(2)] == [0, 0]
    assert [mount.source for mount in mounts(cluster)] == ["data"]


def test_a_volume_that_outlived_its_stack_is_not_abandoned(files):
    files(f"{DB}volumes: {{data: {{name: devdata}}}}", "volumes: {data: }")
    loaded = load(["1.yml", "2.yml"], {}, stdin=None)
    stack = convert(
        loaded.document, "s", directory=loaded.directory, environ={}, compose_volumes=loaded.compose_volumes
    )

    def check(owner):
        volume = LocalVolume(name="devdata", labels={STACK_LABEL: owner})
        check_no_switch("s", stack.ambiguous_volumes, [one.spec for one in stack.services], [], [volume])

    check("another")
    with pytest.raises(SwarmError, match="from volume devdata to s_data"):
        check("s")
