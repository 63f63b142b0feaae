"""The view of `swarmpy top`, and its arguments."""

from __future__ import annotations

from swarmpy.cli.top import render
from swarmpy.model.reports.stats import NodeStats, ServiceStats, Usage

BUSY = Usage(
    cpu_cores=1.0,
    memory_bytes=1 << 30,
    received_bytes_per_s=2048,
    sent_bytes_per_s=10,
    read_bytes_per_s=0,
    written_bytes_per_s=0,
    connections=3,
    requests_per_s=1234.5,
    errors_per_s=0.2,
    disk_used_bytes=50,
)
NODE = NodeStats(
    id="1", name="one", running_tasks=2, cpu_count=4, memory_total_bytes=4 << 30, disk_total_bytes=100, usage=BUSY
)
SILENT = NodeStats(id="2", name="two", running_tasks=1, unknown_reason="the node is down")
SERVICE = ServiceStats(id="3", name="web", running_tasks=3, measured_tasks=2, usage=BUSY)


def test_unknown_values_are_dashes_with_a_reason():
    assert [" ".join(line.split()) for line in render([NODE, SILENT], [SERVICE])] == [
        "Nodes: 2 Services: 1 Running tasks: 3",
        "two: the node is down",
        "",
        "NODE TASKS CPU % MEMORY DISK NET IN / OUT DISK READ / WRITE CONNS REQ/S ERR/S",
        "one 2 25.0% 1GiB / 4GiB 50.0% 2KiB/s / 10B/s 0B/s / 0B/s 3 1234 0.2",
        "two 1 - - - - - - - -",
        "",
        "SERVICE TASKS CPU % MEMORY NET IN / OUT DISK READ / WRITE CONNS REQ/S ERR/S",
        "web 3 (2 measured) 100.0% 1GiB 2KiB/s / 10B/s 0B/s / 0B/s 3 1234 0.2",
    ]


def test_a_large_cluster_fits_a_small_terminal():
    lines = render([NODE] * 300, [SERVICE] * 1000, width=79, height=24)

    assert (len(lines), lines[0]) == (24, "Nodes: 300 (6 shown)   Services: 1000 (13 shown)   Running tasks: 600")
    assert max(map(len, lines)) <= 79
    assert lines[2].endswith("ERR/S")


def test_a_container_argument_selects_dockers_top(shell):
    assert "ps options are not supported (aux)" in shell("swarmpy top web aux").err
    assert "--watch" in shell("swarmpy top --watch").err
