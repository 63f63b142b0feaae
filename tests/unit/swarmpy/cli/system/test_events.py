"""Filters and formats of `swarmpy events`."""

from __future__ import annotations

import pytest

from swarmpy.cli.output.filters import parse_filters
from swarmpy.docker_json.events import FILTERS, matches_filters, node_event
from swarmpy.model.reports.event import NodeEvent
from swarmpy.util import template

WELL = NodeEvent(
    "container", "health_status: healthy", "box1", attributes={"name": "box", "image": "web:1", "tier": "a"}
)


@pytest.mark.parametrize(
    ("filters", "is_shown"),
    [
        (["type=container", "event=health_status"], True),
        (["event=health_status: healthy", "image=web", "container=box"], True),
        (["event=health_status: unhealthy"], False),
        (["event=health"], False),
        (["type=network"], False),
        (["image=we"], False),
        (["image=web:1", "label=tier=a"], True),
        (["label=tier=b"], False),
    ],
)
def test_filters_select_events(filters: list[str], is_shown: bool) -> None:
    assert matches_filters(node_event(WELL), parse_filters(filters, FILTERS)) is is_shown


@pytest.mark.parametrize("kind", ["container", "network"])
def test_format_template_tolerates_missing_fields(kind: str) -> None:
    event = NodeEvent(kind, "create", "one", attributes={"name": "front"})
    parsed = template.parse("{{.ID}}{{.Status}}{{.From}} {{.Actor.Attributes.image}}{{.Actor.Attributes.name}}")
    assert parsed.render(node_event(event)) == f"{'onecreate' if kind == 'container' else ''} <no value>front"


@pytest.mark.parametrize(
    ("filters", "is_shown"), [(["service=web", "node=n1"], True), (["type=task"], True), (["service=db"], False)]
)
def test_task_events_match_their_service_and_node(filters: list[str], is_shown: bool) -> None:
    event = NodeEvent("task", "oom", "t", attributes={"service": "web", "service.id": "s1", "node.id": "n123"})
    assert matches_filters(node_event(event), parse_filters(filters, FILTERS)) is is_shown
