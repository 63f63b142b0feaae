"""Detection of this node's platform, resources and capabilities, for its description to the managers."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path

import pytest

from swarmpy.model.cluster.node import Capability
from swarmpy.worker.machine.resources import (
    capability_bits,
    detect_machine,
    read_docker_resources,
)


@pytest.fixture
def proc(tmp_path: Path) -> Path:
    (tmp_path / "self").mkdir()
    (tmp_path / "sys/net/ipv4").mkdir(parents=True)
    (tmp_path / "sys/net/ipv4/ip_unprivileged_port_start").write_text("1024\n")
    (tmp_path / "meminfo").write_text("MemTotal:        2097152 kB\nMemFree:          400000 kB\n")
    return tmp_path


def test_capabilities_follow_the_effective_mask(proc: Path) -> None:
    (proc / "self/status").write_text("Name:\tx\nCapEff:\t000001ffffffffff\n")
    machine = detect_machine({}, proc=proc)
    assert machine.may_switch_user
    assert Capability.UPGRADE not in machine.capabilities  # the tests do not run from a release archive
    assert set(machine.missing) == {
        Capability.CONTAINER,
        Capability.NETWORK,
        Capability.ENCRYPTION,
        Capability.MACVLAN,
    }
    assert machine.resources.nano_cpus == len(os.sched_getaffinity(0)) * 10**9
    assert machine.resources.memory_bytes == 2 << 30


def test_missing_capabilities_have_reasons(proc: Path) -> None:
    (proc / "self/status").write_text("CapEff:\t0000000000000000\n")
    machine = detect_machine({Capability.LIMIT_CPU: "no cgroups"}, proc=proc)
    assert machine.missing[Capability.LIMIT_CPU] == "no cgroups"
    assert "does not run as root" in machine.missing[Capability.SWITCH_USER]
    assert "ports below 1024 cannot be bound" in machine.missing[Capability.LOW_PORTS]
    assert Capability.PROCESS in machine.capabilities


def test_low_ports_may_be_open_to_all(proc: Path) -> None:
    (proc / "self/status").write_text("CapEff:\t0000000000000000\n")
    (proc / "sys/net/ipv4/ip_unprivileged_port_start").write_text("0\n")
    assert Capability.LOW_PORTS not in detect_machine({}, proc=proc).missing


def test_description_lists_the_data_plane_and_permissions(proc: Path) -> None:
    (proc / "self/status").write_text("CapEff:\t0\n")
    machine = detect_machine({}, proc=proc)
    assert {"data-plane", "forward-auth"} <= set(machine.describe().capabilities)
    assert "privileged" not in machine.describe().capabilities
    assert "privileged" in replace(machine, permissions=("privileged",)).describe().capabilities
    assert capability_bits("nothing") == 0


def test_containers_run_unless_something_is_missing(proc: Path) -> None:
    (proc / "self/status").write_text("CapEff:\t0\n")
    assert Capability.CONTAINER in detect_machine({}, containers="", proc=proc).capabilities
    assert detect_machine({}, containers="no runc", proc=proc).missing[Capability.CONTAINER] == "no runc"


@pytest.mark.parametrize(
    ("text", "found"),
    [
        (
            '{"node-generic-resources": ["GPU=a", "GPU=b", "seat=4", "disk=fast"]}',
            {"GPU": ("a", "b"), "seat": 4, "disk": ("fast",)},
        ),
        ('{"node-generic-resources": null, "log-driver": "local"}', {}),
        ("", {}),
        ('{"node-generic-resources": ["GPU=a", "GPU=1,2"]}', {}),
        ("{", {}),
    ],
)
def test_generic_resources_are_read_from_daemon_json(tmp_path: Path, text: str, found: object) -> None:
    assert read_docker_resources(tmp_path) == {}
    (tmp_path / "daemon.json").write_text(text)
    assert read_docker_resources(tmp_path) == found


def test_the_capabilities_for_routes_follow_haproxy(proc: Path) -> None:
    (proc / "self/status").write_text("CapEff:\t0000000000000000\n")
    machine = detect_machine({}, proc=proc)
    assert machine.with_routes("").capabilities - machine.capabilities == {Capability.EDGE}
    assert machine.with_routes("no HAProxy").capabilities == machine.capabilities
    assert machine.with_routes("no HAProxy").missing[Capability.EDGE] == "no HAProxy"
