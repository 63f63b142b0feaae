"""A leader with a full log, among real Raft members on an in-memory network."""

from __future__ import annotations

import asyncio

import pytest

from swarmpy.errors import SwarmError
from swarmpy.manager.leadership.full_log import FullLogMonitor
from swarmpy.manager.raft.types import LogPosition
from swarmpy.model.reports.stats_report import DiskSample, StatsReport
from tests.support.manager_links import managers


async def run_with_full_disks(group, *member_ids, reported_percent=100, reporting=(1, 2, 3)):
    for member_id in member_ids:
        disk = group.net[member_id].disk
        disk.capacity_bytes = disk.used_bytes
    while not isinstance(group.net[1].propose(bytes(1000))[0], SwarmError):
        pass
    used = {number: reported_percent if number in member_ids else 50 for number in reporting}
    reports = {str(number): StatsReport(disk=DiskSample("/", size << 30, 100 << 30)) for number, size in used.items()}
    async with asyncio.TaskGroup() as tasks:
        monitor = tasks.create_task(FullLogMonitor(group.store, group, group.clock, lambda: reports).run())
        await group.wait(5)
        monitor.cancel()


async def test_another_manager_takes_over_and_accepts_writes():
    async with managers(3) as group:
        await run_with_full_disks(group, 1)
        assert isinstance(group.net.leader().propose(bytes(1000))[0], LogPosition)
        group.net[1].node.read(waiter := object())
        await group.wait(5)
        assert "run the command on another manager" in group.net[1].outcomes[waiter].message


@pytest.mark.parametrize(("count", "stopped"), [(1, ()), (2, ()), (3, (3,))])
async def test_a_leader_that_the_quorum_needs_stays_and_serves_reads(count, stopped):
    async with managers(count) as group:
        for member_id in stopped:
            group.net[member_id].stop()
        await run_with_full_disks(group, 1)
        assert not group.transfers
        assert await group.serves_reads(1)


@pytest.mark.parametrize("full", [(1, 2), (1, 2, 3)])
async def test_reads_are_still_served_if_most_disks_are_full(full):
    async with managers(3) as group:
        await run_with_full_disks(group, *full)
        assert await group.serves_reads(1)


async def test_a_log_that_is_full_on_a_disk_with_space_causes_no_transfer():
    async with managers(3) as group:
        await run_with_full_disks(group, 1, reported_percent=50)
        assert not group.transfers


@pytest.mark.parametrize("reporting", [(2, 3), (1, 2)])
async def test_a_missing_disk_report_causes_no_transfer(reporting):
    async with managers(3) as group:
        await run_with_full_disks(group, 1, reporting=reporting)
        assert not group.transfers


async def test_a_demoted_manager_does_not_take_over():
    async with managers(3) as group:
        await group.demote(2)
        await run_with_full_disks(group, 1)
        assert group.transfers == [3]
