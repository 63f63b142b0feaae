"""Hosts entries and environment variables for linked containers."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from swarmpy.model.networking.network import BRIDGE
from swarmpy.model.spec.service_spec import NetworkAttachment
from swarmpy.worker.executor.container.links import env_for_link
from tests.support.container_tasks import task
from tests.support.executor_harness import ExecutorHarness


def test_port_variables_match_docker() -> None:
    assert env_for_link("my-db", "172.17.0.2", ("9187/tcp", "53/udp"), ("PATH=/bin", "USER=a=b")) == {
        "MY_DB_PORT": "udp://172.17.0.2:53",
        "MY_DB_PORT_53_UDP": "udp://172.17.0.2:53",
        "MY_DB_PORT_53_UDP_ADDR": "172.17.0.2",
        "MY_DB_PORT_53_UDP_PORT": "53",
        "MY_DB_PORT_53_UDP_PROTO": "udp",
        "MY_DB_PORT_9187_TCP": "tcp://172.17.0.2:9187",
        "MY_DB_PORT_9187_TCP_ADDR": "172.17.0.2",
        "MY_DB_PORT_9187_TCP_PORT": "9187",
        "MY_DB_PORT_9187_TCP_PROTO": "tcp",
        "MY_DB_ENV_USER": "a=b",
    }


async def test_link_adds_a_hosts_entry_and_variables(harness: ExecutorHarness) -> None:
    """GitLab's runner waits for the services of a job by these."""
    await harness.executor.prepare(task("one"), ())
    linked = NetworkAttachment(target=BRIDGE, links=("one:db", "one:its-name"))
    two = task("two")
    template = replace(two.version.task, networks=(linked,))
    await harness.executor.prepare(replace(two, version=replace(two.version, task=template)), ())
    spec: Any = harness.containerd.records["two"].spec
    env = spec["process"]["env"]
    assert f"DB_NAME=/{two.name}/db" in env
    assert not [entry for entry in env if entry.startswith("ITS_NAME")]
