"""Tests of request ids, which make retries idempotent on every manager."""

from __future__ import annotations

import asyncio

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.store import codec
from swarmpy.manager.store.state import MAX_RESULTS, RequestResultCache
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.spec.service_spec import Healthcheck, ServiceSpec
from swarmpy.model.workload.service import Service
from tests.support.clock import settle
from tests.support.store import FakeProposer, running_store


def create(tx: Transaction) -> Service:
    return tx.create(SERVICES, Service(id="1", spec=ServiceSpec(name="web")))


async def test_a_retry_returns_the_first_result() -> None:
    async with running_store() as store:
        first = await store.update(create, request_id="r")
        assert await store.update(create, request_id="r") == first
        assert store.revision == 1


@pytest.mark.parametrize("result", [None, "an id", 7, ["a", 1], {"id": "x"}])
async def test_plain_results_are_kept_even_without_changes(result: object) -> None:
    async with running_store() as store:
        assert await store.update(lambda _: result, request_id="r") == result
        assert await store.update(lambda _: "another", request_id="r") == result


async def test_result_that_cannot_be_stored_is_rejected() -> None:
    async with running_store() as store:

        def change(tx: Transaction) -> Healthcheck:
            create(tx)
            return Healthcheck()

        with pytest.raises(TypeError, match="Healthcheck"):
            await store.update(change, request_id="r")
        assert await store.update(lambda tx: len(tx.all(SERVICES))) == 0


async def test_a_retry_joins_the_request_in_flight() -> None:
    log = FakeProposer(hold=True)
    async with running_store(log) as store, asyncio.TaskGroup() as group:
        calls = [group.create_task(store.update(create, request_id="r")) for _ in range(3)]
        await settle()
        calls[0].cancel()
        await settle()
        log.release()
        await settle()
        assert calls[1].result() == calls[2].result() == store.view().get(SERVICES, "1")


async def test_after_a_failure_the_request_may_run_again() -> None:
    log = FakeProposer(hold=True)
    async with running_store(log) as store:
        first = asyncio.ensure_future(store.update(create, request_id="r"))
        await settle()
        log.fail()
        with pytest.raises(SwarmError):
            await first
        log.release()
        assert (await store.update(create, request_id="r")).version == 1


async def test_a_request_committed_after_its_failure_is_not_run_again() -> None:
    log = FakeProposer(hold=True)
    async with running_store(log) as store:
        first = asyncio.ensure_future(store.update(create, request_id="r"))
        await settle()
        lost = log.fail()
        with pytest.raises(SwarmError):
            await first
        log.append(lost)
        assert await store.update(create, request_id="r") == store.view().get(SERVICES, "1")


async def test_results_are_replicated_by_log_and_snapshot() -> None:
    log = FakeProposer()
    async with running_store(log) as store:
        first = await store.update(create, request_id="r")
        restored = Store(FakeProposer())
        await restored.restore(store.snapshot())
    follower = Store(FakeProposer())
    log.attach(follower.apply)
    for other in (follower, restored):
        assert await other.update(create, request_id="r") == first
        assert not other.view().all(TASKS)


async def test_row_result_is_stored_by_id_and_returned_in_its_current_state() -> None:
    def update(tx: Transaction) -> Service:
        found = tx.get(SERVICES, "1")
        assert found is not None
        return tx.update(
            SERVICES, msgspec.structs.replace(found, spec=ServiceSpec(name="web", labels={"a": "b" * 9999}))
        )

    async with running_store() as store:
        await store.update(create, request_id="first")
        updated = await store.update(update, request_id="second")
        assert await store.update(create, request_id="first") == updated
        assert max(len(result) for _, result in store._state.requests.dump()) < 100
        await store.update(lambda tx: tx.delete(SERVICES, "1"))
        with pytest.raises(SwarmError, match="service 1 has since been removed") as caught:
            await store.update(create, request_id="first")
        assert caught.value.code is Code.NOT_FOUND


def test_a_result_that_an_early_release_stored_as_a_whole_row_is_read() -> None:
    service = Service(id="1", spec=ServiceSpec(name="web"))
    assert codec.decode_result(msgspec.msgpack.encode((SERVICES.number, service))) == service


def test_oldest_results_are_evicted_first() -> None:
    requests = RequestResultCache()
    for number in range(MAX_RESULTS + 2):
        requests.add(str(number), b"")
    assert requests.get("1") is None
    assert requests.get("2") == b""
    assert len(requests.dump()) == MAX_RESULTS


@given(st.lists(st.tuples(st.integers(0, 9), st.integers(0, 100)), max_size=20))
def test_results_are_bounded_in_bytes(results: list[tuple[int, int]]) -> None:
    requests = RequestResultCache(max_bytes=100)
    for request, size in results:
        requests.add(str(request), bytes(size))
        kept = requests.dump()
        assert kept[-1] == (str(request), bytes(size))
        assert sum(len(result) for _, result in kept) <= 100
