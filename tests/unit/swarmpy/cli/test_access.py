"""The flags of `swarmpy user` and `swarmpy token`. tests/e2e/test_roles.py runs the commands on a cluster."""

import asyncio
import io

import click
import pytest

from swarmpy.cli.access.grants import (
    GrantChange,
    allow_managers_if_needed,
    format_expiry,
    format_grants,
    parse_grants,
    parse_ttl_s,
)
from swarmpy.cli.access.user import without_grants
from swarmpy.cli.session import Session
from swarmpy.manager.store.tables import NODES
from swarmpy.model.access.users import Token
from swarmpy.model.cluster.node import Node, NodeSpec
from swarmpy.model.states import NodeRole
from tests.support.store import put
from tests.support.users import access_api

GRANTS = (
    *parse_grants("viewer", ["shop,blog"], GrantChange()),
    *parse_grants("deployer", ["shop"], GrantChange(["port=80,host=Shop.Example"])),
    *parse_grants("admin", [], GrantChange()),
)


@pytest.mark.parametrize(
    ("role", "patterns", "left"),
    [
        ("admin", (), "viewer on blog,shop; deployer on shop (allow port=80,host=shop.example)"),
        (None, ("shop",), "viewer on blog; admin"),
        ("deployer", ("shop", "blog"), "viewer on blog,shop; admin"),
        (None, (), "none"),
    ],
)
def test_revoking_removes_only_the_given_role_and_stacks(role, patterns, left):
    assert format_grants(without_grants(GRANTS, role, patterns)) == left


async def test_a_deployer_gets_the_managers_only_while_there_is_no_worker():
    async def complete(grants):
        err = io.StringIO()
        session = Session(out=io.StringIO(), err=err, environ={}, state_dir=api.state_dir)
        completed = [await asyncio.to_thread(allow_managers_if_needed, session, one) for one in grants]
        return completed, err.getvalue().count("adding `--allow managers`")

    async with access_api() as api:
        await put(api.store, NODES, Node(id="m1", spec=NodeSpec(role=NodeRole.MANAGER)))
        completed, warnings = await complete(GRANTS)
        assert ([one.allow for one in completed], warnings) == ([(), (*GRANTS[1].allow, "managers"), ()], 1)
        assert await complete(completed) == (completed, 0)
        await put(api.store, NODES, Node(id="w1", spec=NodeSpec(role=NodeRole.WORKER)))
        assert await complete(GRANTS) == (list(GRANTS), 0)


def test_stacks_without_a_role_are_a_usage_error():
    with pytest.raises(click.UsageError, match="need --role"):
        parse_grants(None, ["shop"], GrantChange())


def test_a_lifetime_may_be_days_or_never():
    assert [parse_ttl_s(text) for text in ("90d", "1h30m", "never")] == [90 * 86400, 5400, 0]


@pytest.mark.parametrize("text", ["0", "0d", "", "d", "90", "-1d", "1.5d", "9" * 30 + "d"])
def test_a_bad_lifetime_is_not_taken_for_never(text):
    with pytest.raises(click.UsageError, match="--ttl"):
        parse_ttl_s(text)


def test_expiry_is_shown_relative_to_now():
    shown = [format_expiry(Token(id="t", name="t", expires_at=at), 1e6) for at in (0, 1e6 + 7200, 1e6 - 7200)]
    assert shown == ["never", "in 2 hours", "expired 2 hours ago"]
