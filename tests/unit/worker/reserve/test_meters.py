"""The accounting of memory and process IDs, on copies of the kernel's files."""

import pytest

from swarmpy.worker.reserve.meters import MemoryMeter, ProcessMeter
from swarmpy.worker.reserve.policy import ResourceReading

MEMINFO = "MemTotal: 1000 kB\nMemFree: 1 kB\nMemAvailable: 200 kB\nSwapTotal: 500 kB\nSwapFree: 100 kB\n"


def make_meter(kind, directory, files):
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    return kind(directory, str(directory), str(directory))


def test_memory_includes_swap_and_tmpfs_but_no_cache(tmp_path):
    stat = "anon 1\nfile 9000\nkernel 7100\nshmem 10\nactive_file 8000\nslab_reclaimable 7000\n"
    files = {"meminfo": MEMINFO, "memory.current": "99999", "memory.stat": stat, "memory.swap.current": "1000\n"}
    assert make_meter(MemoryMeter, tmp_path, files).read() == ResourceReading(1000 << 10, 300 << 10, 1111)


def test_a_task_does_not_grow_by_being_swapped(tmp_path):
    meter = make_meter(MemoryMeter, tmp_path, {"memory.current": "0"})
    for stat, swapped in (
        ("anon 400\n", 0),
        ("anon 100\nkernel 90\nzswap 90\nzswapped 300\n", 300),
        ("anon 400\nswapcached 300\n", 300),
    ):
        (tmp_path / "memory.stat").write_text(stat)
        (tmp_path / "memory.swap.current").write_text(str(swapped))
        assert meter.used_by(tmp_path) == 400


def test_memory_is_limited_only_when_a_burst_could_exhaust_it(tmp_path):
    meter = make_meter(MemoryMeter, tmp_path, {"memory.current": "0"})
    for limit, written in ((1 << 30, str(1 << 30)), (8 << 30, "max"), (None, "max")):
        meter.set_limit(limit)
        assert (tmp_path / "memory.high").read_text() == written


def with_swap(directory):
    """Return a meter for tasks that have 400 MiB in memory and 50 in swap, of which 500 are free."""
    files = {
        "meminfo": f"MemTotal: {1000 << 10} kB\nMemAvailable: {100 << 10} kB\n"
        f"SwapTotal: {550 << 10} kB\nSwapFree: {500 << 10} kB\n",
        "memory.stat": f"anon {400 << 20}\n",
        "memory.current": str(400 << 20),
        "memory.swap.current": str(50 << 20),
    }
    meter = make_meter(MemoryMeter, directory, files)
    meter.read()
    return meter


def test_tasks_are_swapped_out_for_their_own_growth_but_not_for_other_programs(tmp_path):
    meter = with_swap(tmp_path)
    for limit_mib, high_mib in ((1050, 500), (600, 432)):
        meter.set_limit(limit_mib << 20)
        assert int((tmp_path / "memory.high").read_text()) == high_mib << 20


def test_swap_is_not_available_to_tasks_that_cannot_be_swapped_out(tmp_path):
    meter = with_swap(tmp_path)
    meter.set_limit(1050 << 20)
    assert meter.read().available == 600 << 20
    (tmp_path / "memory.current").write_text(str(520 << 20))
    assert meter.read().available == 100 << 20


PROCESSES = {"sys/kernel/pid_max": "32768\n", "sys/kernel/threads-max": "8000\n", "loadavg": "0.1 0.2 0.3 2/300 77\n"}


def test_process_ids_end_at_the_lower_of_the_kernels_limits(tmp_path):
    files = PROCESSES | {"pids.current": "40\n", "fs/cgroup/pids.max": "max\n"}
    assert make_meter(ProcessMeter, tmp_path, files).read() == ResourceReading(8000, 7700, 40)


@pytest.mark.parametrize("root", ["fs/cgroup", "fs/cgroup/pids"])
def test_process_ids_end_at_the_limit_of_the_nodes_container(tmp_path, root):
    files = PROCESSES | {"pids.current": "40\n", f"{root}/pids.max": "2048\n", f"{root}/pids.current": "148\n"}
    assert make_meter(ProcessMeter, tmp_path, files).read() == ResourceReading(2048, 1900, 40)
