from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from swarmpy.docker_json.identifiers import to_docker_id
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.node import Capability
from swarmpy.model.spec.service_spec import Resources
from swarmpy.worker.executor.cgroup_manager import CgroupManager
from swarmpy.worker.executor.cgroups import (
    CgroupHierarchy,
    CgroupSetting,
    find_hierarchies,
    limit_settings,
    parse_oom_kills,
    required_capabilities,
)
from tests.support.clock import FakeClock

V1 = """\
25 20 0:21 / /sys/fs/cgroup/cpu,cpuacct rw,relatime - cgroup cgroup rw,cpu,cpuacct
26 20 0:22 / /sys/fs/cgroup/memory rw,relatime - cgroup cgroup rw,memory
27 20 0:23 / /sys/fs/cgroup/systemd rw - cgroup cgroup rw,name=systemd
"""
V2 = "30 20 0:26 / /sys/fs/cgroup rw,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate\n"
ALL = Resources(memory_bytes=64 << 20, nano_cpus=1_500_000_000, pids=20)


def test_the_hierarchy_is_chosen_for_each_controller() -> None:
    cpu, memory = Path("/sys/fs/cgroup/cpu,cpuacct"), Path("/sys/fs/cgroup/memory")
    assert find_hierarchies(V1, lambda _: "") == {"cpu": CgroupHierarchy(cpu, 1), "memory": CgroupHierarchy(memory, 1)}
    top = Path("/sys/fs/cgroup")
    assert find_hierarchies(V2, lambda _: "cpuset cpu io memory pids") == {
        name: CgroupHierarchy(top, 2) for name in ("cpu", "memory", "pids")
    }
    assert find_hierarchies(V1 + V2, lambda _: "pids") == {
        "cpu": CgroupHierarchy(cpu, 1),
        "memory": CgroupHierarchy(memory, 1),
        "pids": CgroupHierarchy(top, 2),
    }
    assert find_hierarchies("1 2 0:3 / / rw - ext4 /dev/sda rw\n", lambda _: "") == {}


def test_hierarchy_hidden_by_another_mount_is_skipped() -> None:
    hidden, top = Path("/old"), Path("/sys/fs/cgroup")

    def controllers(mount: Path) -> str:
        if mount == hidden:
            raise FileNotFoundError(mount)
        return "pids"

    mountinfo = f"29 20 0:26 / {hidden} rw - cgroup2 cgroup2 rw\n{V2}"
    assert find_hierarchies(mountinfo, controllers) == {"pids": CgroupHierarchy(top, 2)}


async def test_inaccessible_hierarchies_do_not_block_tasks(tmp_path: Path) -> None:
    """Other programs mount their own, below directories that are closed to who is not root."""
    closed = tmp_path / "closed"
    closed.mkdir(mode=0)
    with as_nobody():
        cgroups = CgroupManager(
            {"memory": CgroupHierarchy(closed / "cgroup", 1)}, "node", FakeClock(), others=(closed / "other",)
        )
        assert Capability.LIMIT_MEMORY in cgroups.missing
        assert cgroups.oom_limit("t1") == 0
        await cgroups.remove("t1")
        await cgroups.sweep(lambda _: False)


@contextmanager
def as_nobody() -> Iterator[None]:
    """Do without root's rights for a moment, if there are any."""
    is_root = os.geteuid() == 0
    if is_root:
        os.seteuid(65534)
    try:
        yield
    finally:
        if is_root:
            os.seteuid(0)


def test_limit_settings_for_cgroup_v1_and_v2() -> None:
    first = {name: CgroupHierarchy(Path("/x"), 1) for name in ("cpu", "memory", "pids")}
    assert limit_settings(ALL, first) == [
        CgroupSetting("memory", "memory.limit_in_bytes", "67108864"),
        CgroupSetting("memory", "memory.memsw.limit_in_bytes", "67108864", optional=True),
        CgroupSetting("cpu", "cpu.cfs_period_us", "100000"),
        CgroupSetting("cpu", "cpu.cfs_quota_us", "150000"),
        CgroupSetting("pids", "pids.max", "20"),
    ]
    second = {name: CgroupHierarchy(Path("/x"), 2) for name in first}
    assert limit_settings(ALL, second) == [
        CgroupSetting("memory", "memory.max", "67108864"),
        CgroupSetting("memory", "memory.swap.max", "0", optional=True),
        CgroupSetting("cpu", "cpu.max", "150000 100000"),
        CgroupSetting("pids", "pids.max", "20"),
    ]
    assert limit_settings(Resources(), first) == []


def test_limits_map_to_required_capabilities() -> None:
    assert required_capabilities(ALL) == (Capability.LIMIT_MEMORY, Capability.LIMIT_CPU, Capability.LIMIT_PIDS)
    assert required_capabilities(Resources(pids=1)) == (Capability.LIMIT_PIDS,)


def test_out_of_memory_kills_are_counted() -> None:
    assert parse_oom_kills("oom_kill_disable 0\nunder_oom 0\noom_kill 2\n") == 2
    assert parse_oom_kills("low 0\nmax 9\noom 1\noom_kill 1\noom_group_kill 0\n") == 1
    assert parse_oom_kills("oom_kill_disable 0\n") == 0


@pytest.fixture
def top(tmp_path: Path) -> Path:
    """A directory that looks like a version 2 hierarchy as far as its files are concerned."""
    (tmp_path / "cgroup.subtree_control").write_text("")
    return tmp_path


def test_a_node_without_controllers_refuses_limits_with_the_reason(top: Path) -> None:
    cgroups = CgroupManager({"pids": CgroupHierarchy(top, 2)}, "node", FakeClock())
    assert cgroups.capabilities == (Capability.LIMIT_PIDS,)
    with pytest.raises(SwarmError, match=r"cannot enforce limit-memory: no cgroup hierarchy .* memory controller"):
        cgroups.create("task", ALL)


def test_a_task_without_limits_is_counted_unless_an_older_release_started_it(top: Path) -> None:
    cgroups = CgroupManager({"pids": CgroupHierarchy(top, 2)}, "node", FakeClock())
    cgroups.create("task", Resources())
    assert cgroups.procs_files("task") == (str(top / "swarmpy/node/task/cgroup.procs"),)
    assert not (top / "swarmpy/node/task/pids.max").exists()
    assert cgroups.procs_files("older") == ()


def test_a_hierarchy_that_cannot_be_written_is_a_missing_capability(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    cgroups = CgroupManager({"pids": CgroupHierarchy(tmp_path / "file", 2)}, "node", FakeClock())
    assert "cannot create a cgroup in" in cgroups.missing[Capability.LIMIT_PIDS]


def test_a_task_joins_one_group_for_all_controllers_of_a_hierarchy(top: Path) -> None:
    at = {name: CgroupHierarchy(top, 2) for name in ("memory", "pids")}
    cgroups = CgroupManager(at, "node", FakeClock())
    limits = Resources(memory_bytes=1 << 20, pids=5)
    cgroups.create("task", limits)
    group = top / "swarmpy" / "node" / "task"
    assert cgroups.procs_files("task") == (str(group / "cgroup.procs"),)
    assert (group / "memory.max").read_text() == "1048576"
    assert (group / "pids.max").read_text() == "5"
    assert cgroups.oom_limit("task") == 0
    (group / "memory.events").write_text("oom_kill 1\n")
    assert cgroups.oom_limit("task") == 1 << 20
    assert cgroups.oom_limit("unknown") == 0


CONTAINER = "4zjrcd5bzjyb1m4vhi0slw5nd"


async def test_container_cgroup_is_named_by_its_docker_id(top: Path) -> None:
    cgroups = CgroupManager({"memory": CgroupHierarchy(top, 2)}, "node", FakeClock())
    name = to_docker_id(CONTAINER)
    assert cgroups.path(CONTAINER) == f"/swarmpy/node/{name}"
    assert cgroups.path("short") == "/swarmpy/node/short"
    node = top / "swarmpy" / "node"
    for group in (node / name, node / CONTAINER):  # the second as an earlier release has made it
        group.mkdir()
        (group / "memory.events").write_text("oom_kill 1\n")
        (group / "memory.max").write_text("4096")
        assert cgroups.oom_limit(CONTAINER) == 4096
        for file in group.iterdir():
            file.unlink()
        group.rmdir()


async def test_sweep_keeps_cgroups_of_known_tasks_under_either_name(top: Path) -> None:
    cgroups = CgroupManager({"memory": CgroupHierarchy(top, 2)}, "node", FakeClock())
    node = top / "swarmpy" / "node"
    removed: list[str] = []

    async def remove(group: Path) -> None:
        removed.append(group.name)

    cgroups._remove = remove  # type: ignore[method-assign]  # files of a real group go with it, ours do not
    other = "4zjrcd5bzjyb1m4vhi0slw5ne"
    for name in (CONTAINER, to_docker_id(CONTAINER), other, to_docker_id(other)):
        (node / name).mkdir()
    await cgroups.sweep(lambda task_id: task_id == CONTAINER)
    assert sorted(removed) == sorted((other, to_docker_id(other)))
    removed.clear()
    await cgroups.remove(CONTAINER)
    assert sorted(removed) == sorted((CONTAINER, to_docker_id(CONTAINER)))


def test_a_paused_task_is_thawed_when_it_is_killed(top: Path) -> None:
    state = top / "swarmpy" / "node" / "task" / "freezer.state"
    state.parent.mkdir(parents=True)
    state.write_text("FROZEN")
    CgroupManager({}, "node", FakeClock(), others=[top]).kill("task")
    assert state.read_text() == "THAWED"


async def test_child_cgroups_are_removed_with_the_task(top: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cgroups = CgroupManager({"pids": CgroupHierarchy(top, 2)}, "node", FakeClock())
    cgroups.create("task", Resources(pids=5))
    group, killed, rmdir = top / "swarmpy" / "node" / "task", list[int](), os.rmdir
    for number, place in enumerate((group, group / "one", group / "one" / "two")):
        place.mkdir(exist_ok=True)
        (place / "cgroup.procs").write_text(f"{number + 100}\n")

    def remove(place: str | Path) -> None:
        """The files of a cgroup go with it, and others in it do not."""
        assert len(killed) == 3
        for file in Path(place).glob("*"):
            file.unlink()
        rmdir(place)

    def kill(pid: int, _signal: int) -> None:
        """Who made the innermost group removes it as soon as nothing runs there."""
        killed.append(pid)
        if len(killed) == 3:
            remove(group / "one" / "two")

    monkeypatch.setattr(os, "kill", kill)
    monkeypatch.setattr(os, "rmdir", remove)
    await cgroups.remove("task")
    assert sorted(killed) == [100, 101, 102]
    assert not group.exists()
