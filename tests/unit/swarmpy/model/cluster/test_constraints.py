"""Placement constraints: the grammar, and which nodes meet them."""

from __future__ import annotations

import pytest

from swarmpy.errors import SwarmError
from swarmpy.model.cluster.constraints import map_service_names, matches, normalize_constraint, parse, spread_key
from swarmpy.model.cluster.node import Node, NodeDescription, NodeSpec, Platform
from swarmpy.model.states import NodeRole

NODE = Node(
    id="abc",
    addr="10.1.2.3",
    spec=NodeSpec(role=NodeRole.MANAGER, labels={"zone": "East", "cpu": "8", "odd": "a*b|c"}),
    description=NodeDescription(
        hostname="One", platform=Platform(os="linux", arch="x86_64"), engine_labels={"disk": "ssd"}
    ),
)


@pytest.mark.parametrize(
    ("text", "met"),
    [
        ("node.id==abc", True),
        ("node.id != abc", False),
        ("node.hostname==one", True),
        ("node.role==manager", True),
        ("node.role == worker", False),
        ("node.platform.os==Linux", True),
        ("node.platform.arch!=arm64", True),
        ("node.labels.zone==east", True),
        ("node.Labels.zone==east", True),
        ("Node.Role==manager", True),
        ("node.labels.zone!=EAST", False),
        ("node.labels.rack==1", False),
        ("node.labels.rack!=1", True),
        ("engine.labels.disk==ssd", True),
        ("node.ip==10.1.2.3", True),
        ("node.ip==10.1.0.0/16", True),
        ("node.ip!=10.2.0.0/16", True),
        ("node.ip==fd00::/8", False),
        ("node.ip==10.2.0.0/16|10.1.0.0/16", True),
        ("node.hostname==o*", True),
        ("node.hostname==*x|two", False),
        ("node.labels.zone==west|east", True),
        ("node.labels.zone!=west|ea*", False),
        ("node.labels.rack!=*", True),
        ("node.labels.cpu>=8", True),
        ("node.labels.cpu<8", False),
        ("node.labels.cpu > 7.5", True),
        ("node.labels.zone>1", False),
        ("node.labels.odd==a*b|c", True),
        ("node.labels.odd==a\\*b\\|c", True),
        ("node.labels.odd==a\\*", False),
        ("service==db", True),
    ],
)
def test_matching(text: str, met: bool) -> None:
    assert matches(parse(text), NODE) is met


def test_only_labels_are_compared_and_only_with_numbers() -> None:
    for text in ("node.role>1", "node.labels.cpu>=many"):
        with pytest.raises(SwarmError, match="compares a label with a number"):
            parse(text)


def test_service_names_in_constraints_are_mapped() -> None:
    assert map_service_names("service == db|cache", "s_{}".format) == "service==s_db|s_cache"
    assert map_service_names("node.role==worker", "s_{}".format) == "node.role==worker"


def test_a_preference_names_a_label() -> None:
    assert spread_key("spread=node.Labels.zone") == "node.labels.zone"
    assert spread_key("spread=node.ID") == "", "they are spread over nodes anyway"
    for text in ("node.labels.zone", "spread=node.role", "spread=node.labels."):
        with pytest.raises(SwarmError, match=r"write spread=node.labels.NAME"):
            spread_key(text)


def test_constraint_key_case_is_normalized() -> None:
    assert normalize_constraint("Node.Labels.Zone == East") == "node.labels.Zone == East"
    assert normalize_constraint("node.nothing==1") == "node.nothing==1"


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("node.id=abc", "KEY==VALUE"),
        ("", "KEY==VALUE"),
        ("node.rol==worker", "did you mean 'node.role'"),
        ("zzz==1", "the keys are node.id"),
        ("node.labels.==1", "name is missing"),
        ("node.id==", "is not a valid value"),
        ("node.ip==10.0.0.300", "neither an IP address nor a network"),
    ],
)
def test_invalid_constraints_are_rejected(text: str, sentence: str) -> None:
    with pytest.raises(SwarmError, match=sentence):
        parse(text)


def test_a_constraint_prints_as_it_is_written() -> None:
    assert str(parse("node.labels.zone == east")) == "node.labels.zone==east"
