"""Tests of the detection of supported cgroup limits."""

from __future__ import annotations

from pathlib import Path

from swarmpy.linux.cgroup_support import unsupported_limits


def make(root: Path, *files: str) -> Path:
    for file in files:
        (root / file).parent.mkdir(parents=True, exist_ok=True)
        (root / file).touch()
    return root


def test_supported_limits_on_cgroup_v1(tmp_path: Path) -> None:
    root = make(tmp_path, "cpu/cpu.shares", "cpuset/cpuset.cpus", "memory/memory.swappiness", "blkio/blkio.bfq.weight")
    assert {"cpu_shares", "cpus", "swappiness", "blkio_weight"}.isdisjoint(unsupported_limits(root))
    assert {"no_oom_kill", "swap_bytes"} <= unsupported_limits(root)


def test_supported_limits_on_cgroup_v2(tmp_path: Path) -> None:
    root = make(tmp_path, "cgroup.controllers", "system.slice/cpu.weight", "system.slice/memory.swap.max")
    assert {"cpu_shares", "swap_bytes"}.isdisjoint(unsupported_limits(root))
    assert {"swappiness", "no_oom_kill", "blkio_weight"} <= unsupported_limits(root)


def test_controllers_that_the_runtime_will_enable_are_supported(tmp_path: Path) -> None:
    root = make(tmp_path, "system.slice/cgroup.procs", "system.slice/cpu.weight")
    limits = {"cpus", "memory_nodes", "blkio_weight"}
    (root / "cgroup.controllers").write_text("cpuset cpu io memory pids\n")
    (root / "cgroup.subtree_control").write_text("cpu memory pids\n")
    assert limits.isdisjoint(unsupported_limits(root))
    (root / "cgroup.subtree_control").write_text("cpu io memory pids\n")  # yet there is no io.weight
    assert limits & unsupported_limits(root) == {"blkio_weight"}
    (root / "cgroup.controllers").write_text("cpu memory pids\n")
    assert limits <= unsupported_limits(root)
