"""Service versions as messages, kept for all nodes."""

from __future__ import annotations

from pathlib import Path

import msgspec

from swarmpy.manager.dispatcher.templates import KEPT_BYTES, Templates
from swarmpy.manager.store.tables import SERVICE_VERSIONS
from swarmpy.model.service import ServiceVersion
from swarmpy.model.spec import TaskSpec
from tests.support.clock import settle
from tests.support.dispatching import dispatching


def version(number: int, name: str = "web") -> ServiceVersion:
    return ServiceVersion(id=f"web.{number}", service_id="web", number=number, name=name, task=TaskSpec())


def test_a_message_serves_until_its_row_is_another() -> None:
    templates, row = Templates(), version(1)
    assert templates.of(row).message is templates.of(row).message
    assert templates.of(msgspec.structs.replace(row, name="shop")).message.name == "shop"


def test_only_so_much_is_kept() -> None:
    templates, first = Templates(), version(1)
    message = templates.of(first).message
    for number in range(2, 5):
        templates.of(version(number, "x" * (KEPT_BYTES // 2)))
    assert templates.of(first).message is not message


async def test_a_version_that_is_removed_is_not_kept(tmp_path: Path) -> None:
    async with dispatching(tmp_path) as desk:
        (row,) = desk.store.view().all(SERVICE_VERSIONS)
        message = desk.dispatcher.templates.of(row).message
        await desk.store.update(lambda tx: tx.delete(SERVICE_VERSIONS, row.id))
        await settle()
        assert desk.dispatcher.templates.of(row).message is not message
