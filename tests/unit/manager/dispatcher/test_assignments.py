"""Tests of the cache of service version messages."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest

from swarmpy.manager.dispatcher.assignments import MAX_TEMPLATE_CACHE_BYTES, TaskTemplateCache
from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES, TOKENS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.users import Grant, Role, Token
from swarmpy.model.networking.endpoints import PublishMode, ServicePort
from swarmpy.model.spec.service_spec import STACK_LABEL, TaskSpec
from swarmpy.model.workload.service import Endpoint, Service, ServiceVersion
from tests.support.api import web_spec
from tests.support.clock import settle
from tests.support.dispatcher_harness import run_dispatcher
from tests.support.steps import count_steps
from tests.support.store import put, running_store


def version(number: int, name: str = "web") -> ServiceVersion:
    return ServiceVersion(id=f"web.{number}", service_id="web", number=number, name=name, task=TaskSpec())


@pytest.fixture
async def view() -> AsyncIterator[StoreView]:
    async with running_store() as store:
        grants = (Grant(Role.DEPLOYER, ("shop-*",)), Grant(Role.OPERATOR, ("*",)))
        await put(store, TOKENS, Token(id="t", name="ci", grants=grants))
        yield store.view()


@pytest.mark.parametrize(("stack", "expected"), [("shop-eu", True), ("blog", False), ("", False)])
async def test_workers_learn_whether_the_stack_has_a_deployer(view: StoreView, stack: str, expected: bool) -> None:
    row = msgspec.structs.replace(version(1), labels={STACK_LABEL: stack})
    assert TaskTemplateCache().get(view, row).message.has_deployer is expected


async def test_a_cached_version_costs_no_conversion(view: StoreView) -> None:
    templates, row = TaskTemplateCache(), version(1)
    first_steps = count_steps(lambda: templates.get(view, row), limit=10**6)
    count_steps(lambda: templates.get(view, row), limit=first_steps // 5)
    assert templates.get(view, row).message.name == "web"


async def test_a_changed_row_replaces_its_cached_message(view: StoreView) -> None:
    templates, row = TaskTemplateCache(), version(1)
    assert templates.get(view, row).message.name == "web"
    assert templates.get(view, msgspec.structs.replace(row, name="shop")).message.name == "shop"


async def test_cache_size_is_bounded(view: StoreView) -> None:
    templates, first = TaskTemplateCache(), version(1)
    message = templates.get(view, first).message
    for number in range(2, 5):
        templates.get(view, version(number, "x" * (MAX_TEMPLATE_CACHE_BYTES // 2)))
    assert templates.get(view, first).message is not message


async def test_removed_version_is_evicted(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path) as harness:
        (row,) = harness.store.view().all(SERVICE_VERSIONS)
        message = harness.dispatcher.templates.get(harness.store.view(), row).message
        await harness.store.update(lambda tx: tx.delete(SERVICE_VERSIONS, row.id))
        await settle()
        assert harness.dispatcher.templates.get(harness.store.view(), row).message is not message


async def test_a_host_mode_port_is_sent_with_its_current_list() -> None:
    port = ServicePort(80, 81, mode=PublishMode.HOST)
    templates, row = TaskTemplateCache(), msgspec.structs.replace(version(1), ports=(port, ServicePort(90)))
    async with running_store() as store:
        service = Service(id="web", spec=web_spec())
        for allow in (("private",), ("198.51.100.7/32",), ()):
            endpoint = Endpoint(ports=(msgspec.structs.replace(port, allow=allow),))
            await put(
                store,
                SERVICES,
                msgspec.structs.replace(store.view().get(SERVICES, "web") or service, endpoint=endpoint),
            )
            assert [tuple(sent.allow) for sent in templates.get(store.view(), row).message.ports] == [allow, ()]
