"""Caches that make repeated list requests cheap: service documents, task specs and container list entries."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from swarmpy.docker_json.container_summary import container_summary
from swarmpy.engine_api.caches import ContainerSummaryCache, ServiceDocumentCache, to_docker_container
from swarmpy.model.spec.container import Container, ContainerConfig, ContainerState, ContainerStatus
from swarmpy.model.spec.service_spec import ServiceSpec, TaskSpec
from swarmpy.model.workload.service import Service


def test_document_is_built_once_per_version() -> None:
    made: list[int] = []

    def make(service: Service, subnets: Mapping[str, str]) -> dict[str, Any]:
        made.append(service.version)
        return {"Spec": {"Name": service.name}, "Subnets": dict(subnets)}

    documents, first = ServiceDocumentCache(), Service(id="s1", spec=ServiceSpec(name="web"), version=1)
    second = msgspec.structs.replace(first, version=2, spec=ServiceSpec(name="shop"))
    for service, subnets in ((first, {}), (first, {}), (second, {}), (second, {"n1": "10.0.0.0/24"})):
        shown = msgspec.json.decode(msgspec.json.encode(documents.get(service, subnets, make)))
        assert shown == {"Spec": {"Name": service.name}, "Subnets": subnets}
    assert made == [1, 2, 2]


def test_cached_entry_equals_a_fresh_one() -> None:
    summaries = ContainerSummaryCache()
    state = ContainerState(status=ContainerStatus.RUNNING, started_at=1000.0, pid=7)
    one = Container(id="c1", name="web", config=ContainerConfig(task=TaskSpec()), state=state)
    changed = msgspec.structs.replace(one, name="other")
    for container, now in ((one, 1001.0), (one, 1100.0), (changed, 1100.0)):
        kept, new = summaries.get(container, now), to_docker_container(container_summary(container, now), container)
        assert msgspec.json.decode(msgspec.json.encode(kept)) == msgspec.json.decode(msgspec.json.encode(new))
        assert list(kept) == list(new)
