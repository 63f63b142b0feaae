"""Tests of deleting unused versions of secrets and configs."""

from __future__ import annotations

from swarmpy.manager.orchestrator.payloads import SecretAndConfigDataReaper
from swarmpy.manager.store.tables import CONFIGS, PAYLOADS, SERVICES
from swarmpy.model.spec.config import Config
from swarmpy.model.spec.payloads import Payload
from swarmpy.model.spec.service_spec import ContainerSpec, FileReference, ServiceSpec, TaskSpec
from swarmpy.model.workload.service import Service
from tests.support.clock import FakeClock, settle
from tests.support.cluster import run_control_loops
from tests.support.store import put, running_store


async def test_old_payload_is_deleted_with_the_last_service_that_uses_it() -> None:
    container = ContainerSpec(image="web", configs=(FileReference(source="a", payload="a.1"),))
    spec = ServiceSpec(name="web", task=TaskSpec(container=container))
    clock = FakeClock()
    async with running_store() as store:
        await put(store, SERVICES, Service(id="s", spec=spec))
        await put(store, CONFIGS, Config(id="a", number=3))
        for number in (1, 2):
            await put(store, PAYLOADS, Payload(id=f"a.{number}", data=b"old"))
        async with run_control_loops(SecretAndConfigDataReaper(store, clock)):
            await settle()
            assert [row.id for row in store.view().all(PAYLOADS)] == ["a.1"]
            await store.update(lambda tx: tx.delete(SERVICES, "s"))
            await clock.advance(1.0)
            await settle()
            assert not store.view().all(PAYLOADS)
