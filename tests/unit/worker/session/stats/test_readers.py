"""Reading task and machine counters from fake procfs, sysfs and cgroup trees."""

from __future__ import annotations

import os

import pytest

from swarmpy.worker.machine.kernel_files import TICKS_PER_S
from swarmpy.worker.session.stats.counters import ResourceCounters
from swarmpy.worker.session.stats.machine import read_fullest_disk, read_machine
from swarmpy.worker.session.stats.tasks import SampledTask, TaskUsageReader


def write(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def net_dev(**interfaces):
    lines = (f"{name:>6}: {rx} 0 0 0 0 0 0 0 {tx} 0 0 0 0 0 0 0\n" for name, (rx, tx) in interfaces.items())
    return "header\nheader\n" + "".join(lines)


def process(pid, *, parent, session):
    """Return the files of a process that has used 1 s of CPU, as have its exited children, and 10 pages."""
    times = f"{TICKS_PER_S} 0 0 {TICKS_PER_S}"
    return {
        f"{pid}/stat": f"{pid} (a) b) S {parent} {pid} {session} 0 0 0 0 0 0 0 {times} 20 0 1 0 5 999 10 0 0\n",
        f"{pid}/io": "rchar: 99\nread_bytes: 3\nwrite_bytes: 4\ncancelled_write_bytes: 99\n",
    }


CGROUP_V1 = {
    "cpu/cpu.stat": "nr_periods 0\n",
    "cpuacct/cpuacct.usage": "2500000000\n",
    "memory/memory.usage_in_bytes": "1000\n",
    "memory/memory.stat": "inactive_file 1\ntotal_inactive_file 300\n",
    "blkio/blkio.throttle.io_service_bytes_recursive": "8:0 Read 5\n8:0 Write 7\n8:0 Total 12\n8:1 Read 1\nTotal 13\n",
}
CGROUP_V2 = {
    "unified/cpu.stat": "usage_usec 2500000\nuser_usec 1\n",
    "unified/memory.current": "1000\n",
    "unified/memory.stat": "active_file 1\ninactive_file 300\n",
    "unified/io.stat": "8:0 rbytes=5 wbytes=7 rios=1 dbytes=9\n8:1 rbytes=1 wbytes=0\n",
}


@pytest.mark.parametrize("files", [CGROUP_V1, CGROUP_V2], ids=["v1", "v2"])
def test_a_container_is_read_from_its_cgroups(tmp_path, files):
    write(tmp_path / "cgroup", files)
    write(tmp_path / "proc", {"7/net/dev": net_dev(lo=(99, 99), eth0=(10, 20), eth1=(1, 2))})
    directories = {"live": list((tmp_path / "cgroup").iterdir()), "gone": []}
    reader = TaskUsageReader(directories.__getitem__, str(tmp_path / "proc"))

    found = reader.read([SampledTask("live", 7, True, True), SampledTask("gone", 8, True, True)])

    assert found == {"live": ResourceCounters(2.5, 700, 11, 22, 6, 7)}


def test_disk_io_is_unknown_if_cgroup_v1_does_not_account_it(tmp_path):
    write(tmp_path, CGROUP_V1 | {"blkio/blkio.throttle.io_service_bytes_recursive": "Total 0\n"})
    reader = TaskUsageReader(lambda _: list(tmp_path.iterdir()), str(tmp_path))

    assert reader.read([SampledTask("live", 7, True, False)]) == {"live": ResourceCounters(2.5, 700)}


def test_a_process_task_includes_its_session_and_descendants(tmp_path):
    write(tmp_path, process(1, parent=0, session=1) | process(10, parent=1, session=10))
    write(tmp_path, process(11, parent=1, session=10) | process(12, parent=10, session=12))  # orphan; own session
    write(tmp_path, process(20, parent=21, session=20) | process(21, parent=20, session=21))  # a cycle of reused pids
    reader = TaskUsageReader(lambda _: (), str(tmp_path))
    tasks = [SampledTask("live", 10, False, False), SampledTask("gone", 30, False, False)]

    memory_bytes = 30 * os.sysconf("SC_PAGE_SIZE")
    assert reader.read(tasks) == {"live": ResourceCounters(6.0, memory_bytes, None, None, 9, 12)}
    (tmp_path / "11/io").unlink()  # as for a setuid program
    assert reader.read(tasks) == {"live": ResourceCounters(6.0, memory_bytes)}


def test_the_machine_counts_only_external_interfaces(tmp_path):
    files = {
        "proc/stat": f"cpu  {TICKS_PER_S} 0 {TICKS_PER_S} 999 999 0 0 999 0 0\ncpu0 0\ncpu1 0\nintr 5\n",
        "proc/meminfo": "MemTotal:  10 kB\nMemFree:  1 kB\nMemAvailable:  4 kB\n",
        "proc/vmstat": "pgpgin 1\npgpgout 2\n",
        "proc/net/dev": net_dev(lo=(99, 99), eth0=(10, 20), veth0=(1, 2)),
        "proc/net/route": "Iface Destination\nveth0 00000000\neth0 0000000A\n",
    }
    write(tmp_path, files)
    paths = str(tmp_path / "proc"), str(tmp_path / "sys")
    assert read_machine(*paths).counters.received_bytes == 1  # no network card: the default route

    write(tmp_path / "sys", dict.fromkeys(("class/net/eth0", "class/net/veth0", "devices/virtual/net/veth0"), ""))
    machine = read_machine(*paths)
    assert machine.counters == ResourceCounters(2.0, 6 * 1024, 10, 20, 1024, 2048)
    assert (machine.cpu_count, machine.memory_total_bytes) == (2, 10 * 1024)


def test_missing_directories_have_no_disk(tmp_path):
    assert read_fullest_disk([tmp_path / "missing"]) is None
    assert read_fullest_disk([tmp_path / "missing", tmp_path]).path == str(tmp_path)
