"""Tests of published port conflicts, and of the ports passed to tasks."""

from __future__ import annotations

import pytest

from swarmpy.errors import Code
from swarmpy.model.networking.endpoints import PublishMode, ServicePort, Transport
from swarmpy.model.spec.service_spec import PortSpec
from swarmpy.model.workload.template import target_ports
from tests.support.api import api, expect_error, web_spec

HOST = PublishMode.HOST
PLAIN = PortSpec(target=80, published=8080)


@pytest.mark.parametrize(
    ("first", "second", "words"),
    [
        (PLAIN, PortSpec(target=1, published=8080, address="10.0.0.5"), "port 8080/tcp is already published by"),
        (PLAIN, PortSpec(target=1, published=8080, mode=HOST), "port 8080/tcp is already published by service web"),
        (PortSpec(target=1, published=8080, mode=HOST), PLAIN, "is already published in host mode by service web"),
        (PLAIN, PortSpec(target=1, published=8080, mode=HOST, transport=Transport.UDP), ""),
        (PortSpec(target=1, published=8080, mode=HOST), PortSpec(target=1, published=8080, mode=HOST), ""),
        (
            PortSpec(target=1, published=8080, address="10.0.0.5"),
            PortSpec(target=1, published=8080, address="10.0.0.6"),
            "",
        ),
        (
            PortSpec(target=1, published=8080, address="10.0.0.5"),
            PortSpec(target=1, published=8080, address="0.0.0.0", mode=HOST),
            "port 8080/tcp is already published by service web",
        ),
    ],
)
async def test_two_services_cannot_publish_the_same_port(first: PortSpec, second: PortSpec, words: str) -> None:
    async with api() as made:
        await made.create(web_spec(ports=(first,)))
        other = made.create(web_spec("other", ports=(second,)))
        if words:
            error = await expect_error(other)
            assert (error.code, words in error.message) == (Code.ALREADY_EXISTS, True), error.message
        else:
            await other


def test_tasks_get_published_ports_only_in_host_mode() -> None:
    on_host = PortSpec(target=80, published=8080, mode=HOST, address="10.0.0.5")
    ports = (PortSpec(target=80, published=80), on_host, PortSpec(target=90, published=90, address="10.0.0.5"))
    expected = ServicePort(target=80, published=8080, mode=HOST, address="10.0.0.5")
    assert target_ports(web_spec(ports=ports)) == (expected, ServicePort(target=90))
    assert target_ports(web_spec(ports=ports[::-1])) == (expected, ServicePort(target=90))


def test_tasks_get_every_host_mode_port() -> None:
    on_host = [PortSpec(target=80, published=number, mode=HOST, name="a") for number in (81, 0, 80)]
    made = [ServicePort(target=80, published=number, mode=HOST) for number in (0, 80, 81)]
    asked = (PortSpec(target=80, published=8080), *on_host, PortSpec(target=80, transport=Transport.UDP, publish=False))
    assert target_ports(web_spec(ports=asked)) == (*made, ServicePort(target=80, transport=Transport.UDP))
