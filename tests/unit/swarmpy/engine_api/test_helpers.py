"""Pure helpers of the Engine API server: IDs, queries, profiles and frames."""

from __future__ import annotations

import json
import random
from dataclasses import replace

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.client.log_lines import LogLine
from swarmpy.docker_json.events import FILTERS, matches_filters, node_event
from swarmpy.docker_json.filters import matches_name
from swarmpy.engine_api import container_ids, queries
from swarmpy.engine_api.errors import ApiError, translate_error
from swarmpy.engine_api.output import STDERR, LogQuery, frame
from swarmpy.engine_api.profiles import (
    UPDATE_SERVICE,
    RouteAccessLevel,
    SocketAccessProfile,
    allows,
)
from swarmpy.engine_api.registry_auth import parse_auth_header
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.reports.event import NodeEvent
from swarmpy.model.spec.container import Container, ContainerConfig
from swarmpy.model.spec.service_spec import TaskSpec
from swarmpy.reasons import Reason
from swarmpy.util.ids import new_id

NOW = 1_800_000_000.0
SPEC = {
    "Name": "web",
    "TaskTemplate": {"ContainerSpec": {"Image": "web:1", "Env": ["PASSWORD=x"]}, "ForceUpdate": 0},
    "Mode": {"Replicated": {"Replicas": 2}},
}


@given(st.integers(0, 2**32))
def test_id_round_trips_through_docker_form(seed: int) -> None:
    own_id = new_id(random.Random(seed).randbytes)
    theirs = container_ids.to_docker_id(own_id)
    assert len(theirs) == 64
    assert container_ids.from_docker_id(theirs) == own_id
    assert container_ids.match_prefix(theirs[:12], [own_id]) == [own_id]


def test_task_id_does_not_refer_to_its_container() -> None:
    of_service = Container(id="t1xyz", name="web.1.t1xyz", config=ContainerConfig(task=TaskSpec()), service_id="s1")
    found = {ref: container_ids.refers_to_task(ref, of_service) for ref in ("t1xyz", "t1x", "web.1.t1xyz", "0a1b")}
    assert found == {"t1xyz": True, "t1x": True, "web.1.t1xyz": False, "0a1b": False}
    assert not container_ids.refers_to_task("t1xyz", msgspec.structs.replace(of_service, service_id=""))


def test_id_lookalikes_are_not_converted() -> None:
    assert container_ids.from_docker_id("ab" * 32) is None
    assert container_ids.from_docker_id("web") is None
    assert container_ids.is_id_prefix("cafe")
    assert not container_ids.is_id_prefix("web")


@pytest.mark.parametrize("text", ['{"label": ["a=b", "c"]}', '{"label": {"a=b": true, "c": true, "d": false}}'])
def test_both_forms_of_filters(text: str) -> None:
    assert queries.parse_filters(text, ("label", "name")) == {"label": ("a=b", "c"), "name": ()}


@pytest.mark.parametrize("text", ["", "{}", "null"])
def test_no_filters(text: str) -> None:
    assert queries.parse_filters(text, ("label",)) == {"label": ()}


def test_name_filters_are_regular_expressions() -> None:
    found = {pattern: matches_name("proxy", ("a", pattern)) for pattern in ("^proxy$", "roxy", "^roxy")}
    assert found == {"^proxy$": True, "roxy": True, "^roxy": False}
    assert matches_name("proxy", ())
    with pytest.raises(SwarmError, match="invalid filter 'name=\\['"):
        matches_name("proxy", ("[",))


@pytest.mark.parametrize("text", ["[", "[1]", '{"label": 1}', '{"shape": ["round"]}'])
def test_invalid_filters_are_rejected(text: str) -> None:
    with pytest.raises(ApiError) as caught:
        queries.parse_filters(text, ("label",))
    assert caught.value.status == 400


@pytest.mark.parametrize(("text", "on"), [("True", True), ("1", True), ("0", False), ("None", False), ("", False)])
def test_boolean_parameters(text: str, on: bool) -> None:
    assert queries.parse_bool(text) is on


@pytest.mark.parametrize(
    ("text", "at"),
    [("", 0.0), ("1700000000.5", 1_700_000_000.5), ("10m", NOW - 600), ("2023-11-14T22:13:20+00:00", 1.7e9)],
)
def test_time_parameters(text: str, at: float) -> None:
    assert queries.parse_time(text, NOW) == at


def test_since_zero_means_all_stored_events() -> None:
    assert [queries.parse_since(text, NOW) for text in ("", "0", "5.5")] == [0.0, 1.0, 5.5]


@pytest.mark.parametrize(
    ("kind", "attributes"),
    [("container", {"image": "host:5000/box:1", "name": "web"}), ("image", {"name": "host:5000/box:1"})],
)
def test_image_event_filter_matches_with_and_without_tag(kind: str, attributes: dict[str, str]) -> None:
    event = node_event(NodeEvent(kind=kind, action="start", id="x", at=1.0, attributes=attributes))
    found = {}
    for image in ("host:5000/box:1", "host:5000/box", "box", "web"):
        found[image] = matches_filters(event, queries.parse_filters(json.dumps({"image": [image]}), FILTERS))
    assert found == {"host:5000/box:1": True, "host:5000/box": True, "box": False, "web": False}


def test_frame_has_stream_and_length() -> None:
    assert frame(STDERR, b"oh") == b"\x02\0\0\0\0\0\0\x02oh"


@pytest.mark.parametrize(
    ("error", "status", "beginning"),
    [
        (
            precondition("any text", Reason.NOT_IN_SWARM),
            503,
            "This node is not a swarm manager. Use",
        ),
        (
            precondition("any text", Reason.NOT_A_MANAGER),
            503,
            "This node is not a swarm manager. Worker",
        ),
        (SwarmError(Code.OUT_OF_SEQUENCE, "somebody else"), 500, "rpc error: code = Unknown desc = update out of seq"),
        (SwarmError(Code.NOT_FOUND, "No such container: x"), 404, "No such container: x"),
        (
            precondition("any text", Reason.LAST_MANAGER),
            400,
            "attempting to demote the last manager",
        ),
    ],
)
def test_errors_are_translated_to_docker_messages(error: SwarmError, status: int, beginning: str) -> None:
    told = translate_error(error)
    assert told.status == status
    assert told.message.startswith(beginning)


def test_credentials_with_and_without_padding() -> None:
    for header in ("eyJ1c2VybmFtZSI6ImEiLCJwYXNzd29yZCI6ImIifQ==", "eyJ1c2VybmFtZSI6ImEiLCJwYXNzd29yZCI6ImIifQ"):
        auth = parse_auth_header(header)
        assert auth is not None
        assert (auth.username, auth.password) == ("a", "b")
    assert parse_auth_header("e30=") is None
    assert parse_auth_header("no base64!") is None


def test_routes_allowed_by_each_profile() -> None:
    asked = [
        (RouteAccessLevel.INSPECT, "/services"),
        (RouteAccessLevel.READ, "/containers/{id}/logs"),
        (RouteAccessLevel.CHANGE, UPDATE_SERVICE),
        (RouteAccessLevel.CHANGE, "/containers/create"),
    ]
    found = {profile: [allows(profile, *one) for one in asked] for profile in SocketAccessProfile}
    assert found == {
        SocketAccessProfile.FULL: [True, True, True, True],
        SocketAccessProfile.READ: [True, False, False, False],
        SocketAccessProfile.SERVICES: [True, False, True, False],
        SocketAccessProfile.PROJECT: [False, True, False, True],
    }


def test_service_log_lines_have_newline_and_details() -> None:
    asked = LogQuery(stdout=True, stderr=True, follow=False, timestamps=True, details=True, tail=None, since=0, until=0)
    line = LogLine("t1", "n1", NOW, b"ready", stderr=True)
    text = (
        b"2027-01-15T08:00:00.000000000Z "
        b"com.docker.swarm.node.id=n1,com.docker.swarm.service.id=s1,com.docker.swarm.task.id=t1 ready\n"
    )
    assert asked.encode_line(line, "s1", tty=False) == frame(STDERR, text)
    assert asked.encode_line(line, "s1", tty=True) == text
    plain = msgspec.structs.replace(line, partial=True)
    assert replace(asked, timestamps=False, details=False).encode_line(plain, "s1", tty=True) == b"ready"
