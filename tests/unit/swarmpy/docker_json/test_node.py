"""Node documents of the Engine API."""

from __future__ import annotations

from swarmpy.docker_json.node import node_document
from swarmpy.model.cluster.node import Node, NodeDescription
from swarmpy.model.spec.service_spec import Resources


def test_named_generic_resources_are_listed() -> None:
    """Who reserves GPUs sees there which ones a node has."""
    described = NodeDescription(
        resources=Resources(generic={"gpu": 2, "seat": 4}), capabilities=("process", "resource:gpu=a", "resource:gpu=b")
    )
    shown = node_document(Node(id="n1", description=described))["Description"]["Resources"]["GenericResources"]
    assert shown == [
        {"DiscreteResourceSpec": {"Kind": "seat", "Value": 4}},
        {"NamedResourceSpec": {"Kind": "gpu", "Value": "a"}},
        {"NamedResourceSpec": {"Kind": "gpu", "Value": "b"}},
    ]
