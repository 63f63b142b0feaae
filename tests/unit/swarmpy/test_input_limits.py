"""Oversized and malformed input gets a clear error: in JSON, in the Engine API, in node.toml and in flags."""

from __future__ import annotations

import base64
import json
from urllib.parse import quote

import msgspec
import pytest
from aiohttp.test_utils import TestClient

from swarmpy.client import Client
from swarmpy.daemon.node_file import NAME, parse_node_file, read_node_file
from swarmpy.engine_api.call import JSON, EngineState
from swarmpy.engine_api.registry_auth import parse_auth_header
from swarmpy.engine_api.server import make_app
from swarmpy.errors import SwarmError
from swarmpy.parsing.file_references import parse_file_reference
from swarmpy.parsing.gpus import parse_gpus
from swarmpy.util import lenient_json, template
from tests.unit.swarmpy.engine_api.test_swarm_objects import Server

DEEP = "[" * 100_000
REQUESTS = {
    "unclosed brackets": ("POST /services/create", DEEP, "more than 64 levels"),
    "65 levels": ("POST /services/create", '{"a":' * 65 + "1" + "}" * 65, "more than 64 levels"),
    "many values": ("POST /services/create", f"[{'0,' * 1_000_001}0]", "more than 500000 values"),
    "long number": ("POST /services/create", "9" * 5000, "a number of 5000 digits"),
    "surrogate": ("POST /services/create", r'{"EndpointSpec": {"Ports": [{"Protocol": "\ud800"}]}}', r"\ud800"),
    "many ports": ("POST /services/create", json.dumps({"EndpointSpec": {"Ports": [{}] * 1001}}), "at most 1000"),
    "port ranges": (
        "POST /containers/create",
        json.dumps({"Image": "a", "HostConfig": {"PortBindings": {"1-40000/tcp": [{}] * 3}}}),
        "at most 65535",
    ),
    "deep filter": (f"GET /services?filters={quote(DEEP)}", "", "invalid filter"),
    "many filters": ("GET /services?filters=" + quote(f'{{"id":[{"1," * 10_000}1]}}'), "", "the limit is 10000"),
    "long version": (f"GET /v1.{'9' * 5000}/info", "", "invalid version"),
}


@pytest.mark.parametrize("name", REQUESTS)
async def test_the_engine_api_responds_with_400(name, tmp_path):
    call, body, message = REQUESTS[name]
    async with (
        Client.connect(state_dir=tmp_path) as client,
        TestClient(Server(make_app(EngineState(client, tmp_path)))) as http,
        http.request(*call.split(), data=pieces(body), headers={"Content-Type": JSON}) as response,
    ):
        assert response.status == 400
        assert message in (await response.json())["message"]
        assert len(await response.read()) < 5000


async def pieces(text):
    yield text.encode()


def test_deep_json_from_other_sources():
    assert parse_auth_header(base64.b64encode(DEEP.encode()).decode()) is None
    with pytest.raises(msgspec.DecodeError):
        lenient_json.decode(DEEP.encode(), dict)


NODE_FILES = {
    "unclosed brackets": (f"a = {DEEP}", "more than 32 levels"),
    "nested lists": (f"a = {'[' * 40}{']' * 40}", "more than 32 levels"),
    "dotted key": (f"{'a.' * 100_000}a = 1", "more than 32 levels"),
    "decimal number": (f"a = {'9' * 5000}", "more than 64 bits"),
    "hexadecimal number": (f"a = 0x{'f' * 5000}", "more than 64 bits"),
    "no-break space": ('[storage]\ndriver =\u00a0"native"', r"line 2, column 9\): there is a no-break space \(U\+00A0"),
    "curly quotes": ("[storage]\ndriver = \u201cnative\u201d", "left double quotation mark"),
}


@pytest.mark.parametrize("name", NODE_FILES)
def test_oversized_node_toml_is_rejected(name):
    text, message = NODE_FILES[name]
    with pytest.raises(SwarmError, match=message):
        parse_node_file(text)


def test_endless_node_toml_is_rejected(tmp_path):
    (tmp_path / NAME).symlink_to("/dev/zero")
    with pytest.raises(SwarmError, match="more than 262144 characters"):
        read_node_file(tmp_path)


@pytest.mark.parametrize("parse", [parse_file_reference, parse_gpus])
def test_line_break_in_a_flag_is_rejected(parse):
    with pytest.raises(SwarmError, match="not a single line"):
        parse("a=b\nc")


def test_label_function_on_a_non_row_is_rejected():
    with pytest.raises(SwarmError, match=r"no field \.Label"):
        template.parse('{{range .A}}{{.Label "a"}}{{end}}').render({"A": [1]})
