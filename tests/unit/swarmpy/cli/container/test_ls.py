"""Filters and rows of `swarmpy ps`."""

from __future__ import annotations

import pytest

from swarmpy.cli.container.ls import container_row
from swarmpy.cli.output.filters import parse_filters
from swarmpy.docker_json.filters import (
    CONTAINER_FILTERS,
    matches_container,
)
from swarmpy.errors import SwarmError
from swarmpy.model.networking.endpoints import Transport
from swarmpy.model.spec.container import Container, ContainerConfig, PortBinding
from swarmpy.model.spec.service_spec import ContainerSpec, Mount, TaskSpec
from swarmpy.model.states import MountType

BOX = Container(
    id="box1",
    name="box",
    config=ContainerConfig(task=TaskSpec(container=ContainerSpec(image="box:1"))),
    created_at=10.0,
    ports=(PortBinding(target=53, port=5353, transport=Transport.UDP), PortBinding(target=80, port=8080)),
    mounts=(Mount(type=MountType.VOLUME, source="rows", target="/r"), Mount(type=MountType.TMPFS, target="/t")),
)


@pytest.mark.parametrize(
    ("text", "is_listed"),
    [
        ("publish=8080", True),
        ("publish=8000-8100", True),
        ("publish=8080/udp", False),
        ("publish=5353", True),
        ("publish=80", False),
        ("expose=80/tcp", True),
        ("expose=8080", False),
        ("before=younger", True),
        ("since=younger", False),
        ("since=older", True),
    ],
)
def test_filters_select_containers(text: str, is_listed: bool) -> None:
    assert (
        matches_container(BOX, parse_filters([text], CONTAINER_FILTERS), {"older": 5.0, "younger": 15.0}) is is_listed
    )


def test_invalid_port_filter_is_rejected() -> None:
    with pytest.raises(SwarmError, match='invalid port "http"'):
        matches_container(BOX, parse_filters(["publish=http"], CONTAINER_FILTERS), {})


def test_port_filter_distinguishes_protocols() -> None:
    wanted = {**dict.fromkeys(CONTAINER_FILTERS, ()), "publish": ("5353/tcp",)}
    assert not matches_container(BOX, wanted, {})
    assert matches_container(BOX, {**wanted, "publish": ("5353/udp",)}, {})


def test_volumes_are_counted() -> None:
    assert container_row(BOX, 12.0)["LocalVolumes"] == "1"
