"""Tests of the concurrency limit on large endpoint updates."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from swarmpy.manager.dispatcher import servicer
from swarmpy.manager.store.tables import SERVICES
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.service import Service
from swarmpy.rpc.dial import WINDOW_BYTES
from tests.support.clock import settle
from tests.support.cluster import run_control_loops
from tests.support.dispatcher_harness import run_dispatcher
from tests.support.store import put

NAME_BYTES = 1 << 20


async def test_large_update_waits_until_an_earlier_one_is_read_or_dropped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(servicer, "MAX_CONCURRENT_LARGE_UPDATES", 1)
    async with run_dispatcher(tmp_path, leads=False) as harness:
        for number in range(2 * WINDOW_BYTES // NAME_BYTES):
            await put(
                harness.store, SERVICES, Service(id=f"s{number}", spec=ServiceSpec(name=str(number) * NAME_BYTES))
            )
        async with run_control_loops(harness.dispatcher), harness.worker("n1") as slow:
            await slow.next("assignments")
            async with harness.worker("n2") as waiting:
                session = harness.dispatcher.get_session("n2")
                assert session is not None
                told = asyncio.create_task(waiting.next("endpoints"))
                await settle()
                assert session.endpoints_bytes(harness.dispatcher.endpoints) > WINDOW_BYTES, "none were taken for it"
                slow.call.cancel()
                assert len((await told).update) > WINDOW_BYTES
