"""The memory that is available to a node, on copies of the kernel's files. Amounts are in MiB."""

import os

import pytest

from swarmpy.linux.syscalls import memfd_create
from swarmpy.worker.machine.memory import read_memory
from swarmpy.worker.reserve.meters import MemoryMeter
from swarmpy.worker.session.stats.machine import read_machine

MIB = 1 << 20
SWAPS = "Filename\t\t\t\tType\t\tSize\t\tUsed\t\tPriority\n"


def meminfo(total=1000, available=200, free=50, cache=100, swap_total=0, swap_free=0):
    rows = {"MemTotal": total, "MemFree": free, "MemAvailable": available, "Inactive(file)": cache}
    rows |= {"SwapTotal": swap_total, "SwapFree": swap_free}
    return "".join(f"{key}: {mib << 10} kB\n" for key, mib in rows.items())


def arcstats(size, minimum):
    return {"spl/kstat/zfs/arcstats": f"c_min  4  {minimum * MIB}\nsize   4  {size * MIB}\nl2_size  4  99\n"}


def stat(**rows):
    return "".join(f"{key} {mib * MIB}\n" for key, mib in rows.items())


@pytest.fixture
def read(tmp_path):
    """Return a function that writes files, and returns the total, the available memory and the free swap."""

    def write_and_read(files):
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(str(text))
        root = str(tmp_path)
        total, available, swap, _ = read_memory(root, root)
        machine, reading = read_machine(root, root), MemoryMeter(tmp_path, root, root).read()
        assert (machine.memory_total_bytes, machine.counters.memory_bytes) == (total, total - available)
        assert (reading.total, reading.available) == (total, available + swap)
        return total / MIB, available / MIB, swap / MIB

    return write_and_read


@pytest.fixture
def lxcfs(tmp_path):
    """Put meminfo on another file system than the rest of procfs."""
    descriptor = memfd_create("meminfo")
    (tmp_path / "meminfo").symlink_to(f"/proc/self/fd/{descriptor}")
    yield
    os.close(descriptor)


def test_the_cache_of_zfs_is_available_down_to_its_minimum(read):
    assert read({"meminfo": meminfo()} | arcstats(500, 100)) == (1000, 600, 0)
    assert read(arcstats(50, 100)) == (1000, 200, 0)


def test_a_cache_of_zfs_that_exceeds_the_used_memory_is_the_hosts(read):
    assert read({"meminfo": meminfo()} | arcstats(6000, 1000)) == (1000, 200, 0)


@pytest.mark.usefixtures("lxcfs")
def test_the_hosts_cache_of_zfs_is_not_available_in_lxc_even_if_it_is_small(read):
    assert read({"meminfo": meminfo(available=150)} | arcstats(500, 100)) == (1000, 150, 0)


@pytest.mark.usefixtures("lxcfs")
@pytest.mark.parametrize("reported", [50, 150, 550], ids=["without caches", "without the slab", "with shared memory"])
def test_what_is_available_in_lxc_does_not_depend_on_the_sum_of_lxcfs(read, reported):
    files = {"meminfo": meminfo(available=reported), "fs/cgroup/memory.stat": stat(shmem=400, slab_reclaimable=300)}
    assert read(files | {"fs/cgroup/memory.max": "max\n"}) == (1000, 450, 0)


def test_free_swap_that_has_underflowed_is_not_available(read):
    assert read({"meminfo": meminfo(swap_free=1 << 54)}) == (1000, 200, 0)


def test_swap_on_a_disk_is_available_and_zram_is_not(read):
    zram, disk = f"/dev/zram0   partition\t{900 << 10}\t\t{100 << 10}\t\t100\n", f"/zram1  file\t{500 << 10}\t0\t-2\n"
    assert read({"meminfo": meminfo(swap_total=900, swap_free=800), "swaps": SWAPS + zram}) == (1000, 200, 0)
    assert read({"meminfo": meminfo(swap_total=1400, swap_free=1300), "swaps": SWAPS + zram + disk}) == (1000, 200, 500)


CONTAINERS = {
    "v2": {
        "fs/cgroup/memory.max": 1000 * MIB,
        "fs/cgroup/memory.stat": stat(anon=500, shmem=190, kernel=60, slab_reclaimable=50, inactive_file=200),
        "fs/cgroup/memory.swap.max": 100 * MIB,
        "fs/cgroup/memory.swap.current": 30 * MIB,
    },
    "v1": {
        "fs/cgroup/memory/memory.limit_in_bytes": 1000 * MIB,
        "fs/cgroup/memory/memory.stat": stat(total_rss=500, total_shmem=200, total_inactive_file=200, total_swap=30),
        "fs/cgroup/memory/memory.memsw.limit_in_bytes": 1100 * MIB,
    },
}


@pytest.mark.parametrize("version", CONTAINERS)
def test_a_node_in_a_container_has_what_both_its_limit_and_the_host_leave(read, version):
    host = meminfo(total=16000, available=9000, cache=5000, swap_total=4000, swap_free=4000)
    assert read({"meminfo": host} | arcstats(6000, 1000) | CONTAINERS[version]) == (1000, 300, 70)
    assert read({"meminfo": meminfo(total=16000, available=120)} | arcstats(0, 0)) == (1000, 120, 0)


def test_a_limit_above_the_machines_memory_changes_nothing(read):
    assert read({"meminfo": meminfo(total=800, available=700)} | CONTAINERS["v1"]) == (800, 700, 0)
