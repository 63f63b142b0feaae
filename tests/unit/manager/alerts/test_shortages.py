"""The issues of nodes that are short of memory, disk space or inodes."""

import pytest

from swarmpy.model.reports.stats_report import DiskConsumer, DiskSample, ResourceSample, StatsReport
from tests.unit.manager.alerts.test_issues import NODE, find, service, task

MIB = 1 << 20
CONSUMERS = (DiskConsumer("web.1", MIB, 90_000), DiskConsumer("volume data of db.1", 900 * MIB, 20))


async def find_in(used_mib=0, total_mib=1000, **fields):
    tasks = {"t1": ResourceSample(memory_bytes=5 * MIB), "t2": ResourceSample(memory_bytes=600 * MIB)}
    machine = ResourceSample(memory_bytes=used_mib * MIB)
    report = StatsReport(machine=machine, memory_total_bytes=total_mib * MIB, tasks=tasks, **fields)
    return await find(NODE, service(2), task(), task("t2", 2), report=report)


@pytest.mark.parametrize(
    ("used_mib", "total_mib", "issues", "is_undecided"),
    [(790, 1000, 0, False), (840, 1000, 0, True), (860, 1000, 1, False), (60_000, 64_000, 0, False)],
)
async def test_memory_thresholds(used_mib, total_mib, issues, is_undecided):
    findings = await find_in(used_mib, total_mib)
    assert (len(findings.issues), "memory_usage/n1" in findings.undecided) == (issues, is_undecided)


async def test_a_shortage_of_memory_names_the_largest_tasks():
    (issue,) = (await find_in(900)).issues
    assert issue.summary == "node node1 has used 90% of its memory"
    assert issue.cause == "100MiB of 1000MiB is available; the largest tasks: web.2 (600MiB), web.1 (5MiB)"


async def test_an_eviction_is_reported_although_it_has_freed_the_memory():
    (issue,) = (await find_in(100, evicted_task="leak.1")).issues
    assert issue.cause.startswith("it has evicted leak.1; now 900MiB of")


async def test_a_full_disk_names_the_largest_tasks_and_volumes():
    (issue,) = (await find_in(disk=DiskSample("/", 90, 100, 0.5, CONSUMERS))).issues
    assert issue.cause.endswith("the largest: volume data of db.1 (900MiB), web.1 (1MiB)")


async def test_a_full_disk_names_the_removed_volumes_that_are_still_kept():
    removed = DiskConsumer("db.removed-until-20270115T080000Z", 1024, 1)
    (issue,) = (await find_in(disk=DiskSample("/", 90, 100, 0.5, CONSUMERS, (removed,)))).issues
    assert issue.cause.endswith(f"removed volumes that are still kept: {removed.name} (1KiB)")
    assert "`swarmpy volume rm --node node1 VOLUME`" in issue.fix


async def test_a_shortage_of_inodes_names_those_with_the_most_files():
    (issue,) = (await find_in(disk=DiskSample("/", 10, 100, 0.99, CONSUMERS))).issues
    assert (issue.summary, issue.severity) == ("node node1 has used 99% of its disk's inodes", "critical")
    assert issue.cause.endswith("the most files: web.1 (90,000), volume data of db.1 (20)")
