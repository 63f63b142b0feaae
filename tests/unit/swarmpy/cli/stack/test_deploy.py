"""`stack deploy`: dependency order, file arguments and warnings."""

from __future__ import annotations

from pathlib import Path

from tests.support.control import FakeCluster, by_hand
from tests.unit.swarmpy.cli.conftest import Shell

STACK = """
x-swarmpy: {runtime: process}
services:
  web: {command: serve, depends_on: {db: {condition: service_healthy}}, deploy: {update_config: {monitor: 1ms}}}
  db: {command: store, deploy: {update_config: {monitor: 1ms}}}
"""
TOO_LARGE = "deploy: {resources: {reservations: {memory: 64g}}}"


def test_service_is_created_after_its_dependency_is_healthy(manager: Shell) -> None:
    manager.stdin = STACK
    done = manager("swarmpy stack deploy -c - s")
    assert done.status == 0, done.err
    assert done.out.splitlines()[:2] == ["Creating service s_db", "Creating service s_web"]


def test_compose_files_can_be_comma_separated(shell: Shell, tmp_path: Path) -> None:
    one, two = tmp_path / "a,b.yaml", tmp_path / "c.yaml"
    one.write_text("services: {web: {image: a}}")
    two.write_text("services: {web: {image: b}}")
    assert shell(f"swarmpy stack config -c '{one}'").out.split() == ["services:", "web:", "image:", "a"]
    assert shell(f"swarmpy stack config -c {two},{two}").out.split() == ["services:", "web:", "image:", "b"]


def test_inaccessible_compose_file_is_reported(shell: Shell) -> None:
    assert "cannot read stack file" in shell(f"swarmpy stack config -c {'a' * 300}").err


def test_disallowed_setting_warning_is_merged_across_services(manager: Shell) -> None:
    manager.stdin = "services:\n" + "".join(
        f"  {name}: {{image: x, privileged: true, deploy: {{replicas: 1}}}}\n" for name in "abc"
    )
    done = manager("swarmpy stack plan -c - s")
    said = [line for line in done.err.splitlines() if "no node allows" in line]
    assert len(said) == 1 and said[0].startswith("Warning: s_a, s_b and s_c: no node allows privileged"), done.err


def test_identical_manager_warnings_are_merged(manager: Shell) -> None:
    manager.stdin = "services:\n" + "".join(f"  {name}: {{image: x, {TOO_LARGE}}}\n" for name in "abc")
    done = manager("swarmpy stack deploy -d -q --resolve-image never -c - s")
    (warning,) = (line for line in done.err.splitlines() if "large enough" in line)
    assert warning.startswith("Warning: s_a, s_b and s_c: no node is large enough")


def test_warnings_are_printed_while_the_deploy_waits_for_a_dependency(manager: Shell, cluster: FakeCluster) -> None:
    cluster.settle = by_hand
    web = "{image: x, depends_on: {db: {condition: service_healthy}}}"
    manager.stdin = f"services: {{db: {{image: x, {TOO_LARGE}}}, web: {web}}}"
    *_, warning, note = manager("swarmpy stack deploy -d -q --resolve-image never -c - s").err.splitlines()
    assert warning.startswith("Warning: s_db: no node is large enough")
    assert note.startswith("Note: the deploy waits for s_db, which s_web depends on. The managers continue the deploy")
