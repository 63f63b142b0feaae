"""Events for swarm object changes."""

from __future__ import annotations

import msgspec
import pytest

from swarmpy.client.results import Change
from swarmpy.docker_json.events import cluster_event
from swarmpy.model.networking.network import Network, NetworkSpec
from swarmpy.model.spec.service_spec import ServiceMode, ServiceSpec
from swarmpy.model.workload.service import Service

NETWORK = Network(id="n1", spec=NetworkSpec(name="front"), created_at=1.0, updated_at=1.0)
SERVICE = Service(id="s1", spec=ServiceSpec(name="web"), created_at=1.0, updated_at=1.0)
SCALED = msgspec.structs.replace(SERVICE, spec=ServiceSpec(name="web", mode=ServiceMode(replicas=3)), updated_at=2.0)


@pytest.mark.parametrize(
    ("change", "before", "action"),
    [
        (Change(NETWORK), None, "create"),
        (Change(NETWORK), NETWORK, None),  # it has given an address
        (Change(NETWORK, removed=True), NETWORK, "remove"),
        (Change(SERVICE), None, "create"),
        (Change(SCALED), SERVICE, "update"),
    ],
)
def test_actions(change: Change, before: Service | Network | None, action: str | None) -> None:
    told = cluster_event(change, before, now=5.0)
    assert (told and told["Action"]) == action


def test_service_event_reports_changed_attributes() -> None:
    told = cluster_event(Change(SCALED), SERVICE, now=5.0)
    assert told is not None
    assert told["Actor"]["Attributes"] == {"name": "web", "replicas.old": "1", "replicas.new": "3"}
