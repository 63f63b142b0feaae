"""Service versions as messages, kept for all nodes."""

from __future__ import annotations

import msgspec

from swarmpy.manager.dispatcher.templates import KEPT_BYTES, Templates
from swarmpy.model.service import ServiceVersion
from swarmpy.model.spec import TaskSpec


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
