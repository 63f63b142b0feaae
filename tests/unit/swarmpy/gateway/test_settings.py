"""The user port's settings on both sides: the cluster's spec, and the client's hosts and token."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.client.contexts import ContextStore, parse_context
from swarmpy.client.user_context import UserPortContext, parse_hosts
from swarmpy.errors import SwarmError
from swarmpy.model.access.settings import AccessSpec
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.validate.cluster import validate_cluster_spec

SECRET = "SWMUSR-1-secret"


@pytest.mark.parametrize(
    ("access", "problem"),
    [
        (AccessSpec(2376, ("swarm.example.com", "10.0.0.1", "::1")), ""),
        (AccessSpec(2377), "port for nodes"),
        (AccessSpec(443), "port for routes"),
        (AccessSpec(65536), "out of range"),
        (AccessSpec(2376, ("manager.abc.swarmpy",)), "node certificates"),
        (AccessSpec(2376, ("*.example.com",)), "is invalid"),
        (AccessSpec(2376, ("a",) * 33), "too many"),
    ],
)
def test_validation(access, problem):
    problems = validate_cluster_spec(ClusterSpec(access=access))
    assert [problem in one.message for one in problems] == ([True] if problem else [])


def test_hosts_get_the_default_port():
    assert list(map(str, parse_hosts("tcp://a.example, b:1,[::1],a.example", "x"))) == [
        "a.example:2376",
        "b:1",
        "[::1]:2376",
    ]


@pytest.mark.parametrize("text", ["", "a,", "ssh://a", "a:0", "a/b", SECRET, f"user:{SECRET}@a", "a," * 9 + "a"])
def test_bad_hosts_are_rejected_without_quoting_a_token(text):
    with pytest.raises(SwarmError, match="SWARMPY_HOST") as raised:
        parse_hosts(text, "SWARMPY_HOST")
    assert SECRET not in raised.value.message


def test_the_host_variable_overrides_everything_but_flags(tmp_path):
    environ = {"HOME": str(tmp_path), "SWARMPY_HOST": "a", "SWARMPY_CONTEXT": "prod", "SWARMPY_STATE_DIR": "/s"}
    store, prod = ContextStore(environ), parse_context("prod", "tcp://b,c:1", token_file="/token")
    store.create(prod)
    assert (store.select().url, store.select("prod"), store.select(None, Path("/s"))) == ("tcp://a:2376", prod, None)


def test_a_contexts_token_file_overrides_the_environment(tmp_path):
    (tmp_path / "token").write_text("from file")
    plain, with_file = UserPortContext("a", ()), UserPortContext("b", (), str(tmp_path / "token"))
    assert plain.read_token({"SWARMPY_TOKEN": SECRET}) == SECRET
    assert plain.read_token({"SWARMPY_TOKEN_FILE": with_file.token_file}) == "from file"
    assert with_file.read_token({"SWARMPY_TOKEN": SECRET}) == "from file"


@pytest.mark.parametrize(
    ("environ", "message"),
    [
        ({}, "needs a token"),
        ({"SWARMPY_TOKEN": SECRET, "SWARMPY_TOKEN_FILE": "/token"}, "unset one"),
        ({"SWARMPY_TOKEN_FILE": SECRET}, "no such file"),
    ],
)
def test_token_errors_do_not_quote_it(environ, message):
    with pytest.raises(SwarmError, match=message) as raised:
        UserPortContext("a", ()).read_token(environ)
    assert SECRET not in raised.value.message
