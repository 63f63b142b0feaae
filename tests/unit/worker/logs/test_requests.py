"""The limits of the request logs."""

import os

import pytest

from swarmpy.model.logs.requests import KeptRequest, RequestKind
from swarmpy.model.logs.search import LoggedRoute
from swarmpy.model.logs.settings import LogSettings
from swarmpy.worker.logs import requests
from swarmpy.worker.logs.file import LogOptions
from swarmpy.worker.logs.requests import RequestLogStore
from swarmpy.worker.logs.stored_file import list_oldest_first
from tests.support.clock import FakeClock

FAILED = LoggedRoute("r1", "shop.test", "s1", "shop_web", "shop", "n1")
SLOW = FAILED.with_kind(RequestKind.SLOW)
REQUEST = KeptRequest(502, "GET", "shop.test", "/a=b", 3, None, "shop.test", "", "192.0.2.7")


@pytest.fixture
def store(tmp_path, monkeypatch):
    monkeypatch.setattr(requests, "LOG_OPTIONS", LogOptions(max_size_bytes=1000, max_files=3))
    return RequestLogStore(tmp_path / "requests", LogSettings, FakeClock())


def sizes(store, route):
    return [path.stat().st_size for path in list_oldest_first(store.directory(route))]


def test_a_line_can_be_parsed_again():
    for request in (REQUEST, REQUEST._replace(status=0, headers_ms=0, task_id="t1", client="")):
        assert KeptRequest.parse(request.format()) == request


async def test_each_log_has_its_own_limit(store):
    await store.append({FAILED: [(1.0, REQUEST)]})
    for _ in range(50):
        await store.append({SLOW: [(2.0, REQUEST)]})
    assert (len(sizes(store, FAILED)), len(sizes(store, SLOW)), max(sizes(store, SLOW)) <= 1000) == (1, 3, True)


async def test_over_the_budget_the_largest_log_shrinks(store, monkeypatch):
    monkeypatch.setattr(requests, "BUDGET_BYTES", 2 * requests.MIN_LOG_BYTES)
    await store.append({FAILED: [(1.0, REQUEST)]})
    for _ in range(50):
        await store.append({SLOW: [(2.0, REQUEST)]})
    await store.tidy()
    assert (len(sizes(store, FAILED)), len(sizes(store, SLOW))) == (1, 1)


async def test_a_log_expires_and_starts_again(store):
    await store.append({FAILED: [(1.0, REQUEST)]})
    for path in list_oldest_first(store.directory(FAILED)):
        os.utime(path, (0, FakeClock().now() - LogSettings().retention_s))
    await store.tidy()
    assert await store.routes() == []
    await store.append({FAILED: [(2.0, REQUEST)]})
    assert await store.routes() == [FAILED]


async def test_nothing_is_kept_without_retention(tmp_path):
    store = RequestLogStore(tmp_path / "requests", lambda: LogSettings(retention_s=0), FakeClock())
    await store.append({FAILED: [(1.0, REQUEST)]})
    assert await store.routes() == []
