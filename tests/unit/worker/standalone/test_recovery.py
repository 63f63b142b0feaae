"""Standalone containers across a restart: stopping them with the node, and recovering what a crashed worker left."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from scripts.cluster.simulated_worker import MemoryJournal
from swarmpy.model.spec.container import RestartKind, RestartRule
from swarmpy.worker.standalone import lifecycle
from swarmpy.worker.standalone.node_shutdown import stop_containers
from swarmpy.worker.standalone.recovery import has_node_restarted, save_boot_marker
from tests.support.clock import settle
from tests.support.container_api import container_api
from tests.unit.worker.standalone.test_lifecycle import record

KINDS = (RestartKind.NO, RestartKind.ON_FAILURE, RestartKind.UNLESS_STOPPED, RestartKind.ALWAYS)


@pytest.mark.parametrize("kind", KINDS)
async def test_container_stops_once_and_restarts_according_to_its_policy(tmp_path: Path, kind: RestartKind) -> None:
    begun, journal = lifecycle.with_next_run(record(RestartRule(kind)), by_user=True), MemoryJournal()
    async with container_api(tmp_path, begun, journal=journal) as node:
        await settle()
        assert await stop_containers(node.api) == ()
        await node.clock.advance(100.0)
        assert node.executor.calls == ["prepare c1", "start c1", "signal-15 c1", "release c1"]
        assert (node.manager.get("c1").exit_code, node.manager.get("c1").by_hand) == (-15, False)
    async with container_api(tmp_path, journal=journal, node_restarted=True) as node:
        await node.clock.advance(100.0)
        assert node.manager.get("c1").is_running is (kind is not RestartKind.NO)


async def test_paused_container_is_resumed_before_stopping(tmp_path: Path) -> None:
    async with container_api(tmp_path, lifecycle.with_next_run(record(), by_user=True)) as node:
        await settle()
        await node.api.pause("c1")
        assert await stop_containers(node.api) == ()
        assert (node.tasks.calls, node.executor.calls[-2:]) == (
            ["pause c1", "resume c1"],
            ["signal-15 c1", "release c1"],
        )


async def test_pending_restart_is_deferred_until_the_node_starts(tmp_path: Path) -> None:
    async with container_api(
        tmp_path, lifecycle.with_next_run(record(RestartRule(RestartKind.ALWAYS), in_a_row=3), by_user=False)
    ) as node:
        await settle()
        node.executor.exit("c1", 1)
        await settle()
        assert await stop_containers(node.api) == ()
        await node.clock.advance(100.0)
        assert node.executor.calls.count("start c1") == 1
        assert node.manager.get("c1").next_run_at


async def test_node_restart_is_still_detected_after_an_early_worker_crash(tmp_path: Path) -> None:
    ready = asyncio.Event()
    ready.set()
    assert not has_node_restarted(tmp_path, "boot 1"), "there was none before"
    await save_boot_marker(tmp_path, "boot 1", ready)
    assert not has_node_restarted(tmp_path, "boot 1")
    ready.clear()
    noting = asyncio.create_task(save_boot_marker(tmp_path, "boot 2", ready))
    await settle()
    assert has_node_restarted(tmp_path, "boot 2")
    assert has_node_restarted(tmp_path, "boot 2")
    ready.set()
    await noting
    assert not has_node_restarted(tmp_path, "boot 2")
