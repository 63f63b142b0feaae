"""The flags of `swarmpy user` and `swarmpy token`. tests/e2e/test_roles.py runs the commands on a cluster."""

import click
import pytest

from swarmpy.cli.access.grants import format_expiry, format_grants, parse_grants, parse_ttl_s
from swarmpy.cli.access.user import without_grants
from swarmpy.model.access import Token

GRANTS = (
    *parse_grants("viewer", ["shop,blog"], []),
    *parse_grants("deployer", ["shop"], ["port=80,host=Shop.Example"]),
    *parse_grants("admin", [], []),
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


def test_stacks_without_a_role_are_a_usage_error():
    with pytest.raises(click.UsageError, match="need --role"):
        parse_grants(None, ["shop"], [])


def test_a_lifetime_may_be_days_or_never():
    assert [parse_ttl_s(text) for text in ("90d", "1h30m", "never")] == [90 * 86400, 5400, 0]


@pytest.mark.parametrize("text", ["0", "0d", "", "d", "90", "-1d", "1.5d", "9" * 30 + "d"])
def test_a_bad_lifetime_is_not_taken_for_never(text):
    with pytest.raises(click.UsageError, match="--ttl"):
        parse_ttl_s(text)


def test_expiry_is_shown_relative_to_now():
    shown = [format_expiry(Token(id="t", name="t", expires_at=at), 1e6) for at in (0, 1e6 + 7200, 1e6 - 7200)]
    assert shown == ["never", "in 2 hours", "expired 2 hours ago"]
