"""Users and tokens: authentication, expiry, revocation and bad input."""

import asyncio
from contextlib import aclosing

import pytest
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.interceptor import CONTACT_INTERVAL_S, MAX_CUT_OFF_S
from swarmpy.manager.access.token_reaper import INTERVAL_S, KEEP_EXPIRED_S, TRUST_CLOCK_AFTER_S, TokenReaper
from swarmpy.manager.store.tables import NODES, TOKENS
from swarmpy.model.access.users import Grant, Role, Token, TokenKind
from swarmpy.model.cluster.node import Node
from swarmpy.model.states import NodeState
from swarmpy.security.user_tokens import CERTIFICATE_SCHEME, parse_user_token
from tests.support.api import expect_error, web_spec
from tests.support.clock import settle
from tests.support.store import put
from tests.support.users import grant, in_stack

VIEWER = grant("viewer", "shop")


async def test_only_the_hash_of_a_token_is_stored_and_no_response_has_it(api):
    created = await api.admin.tokens.create("ci", grants=[VIEWER])
    parsed = parse_user_token(created.text)
    assert parsed.secret.encode() not in b"".join(api.store.snapshot())
    assert parsed.secret not in repr(created) + repr(parsed)
    identity = await api.connect(created.text).users.whoami()
    assert (identity.user, identity.grants, identity.token.created_by) == ("token:ci", (VIEWER,), "local")
    assert {one.digest for one in (created.token, identity.token, *await api.admin.tokens.list())} == {""}


async def test_the_socket_without_a_credential_is_the_local_admin(api):
    identity = await api.admin.users.whoami()
    assert (identity.user, identity.grants, identity.token) == ("local", (Grant(role=Role.ADMIN),), None)


@pytest.mark.parametrize(
    "credential", ["", "anonymous", "token:", "certificate:", f"token:SWMUSR-1-{'0' * 50}-{'a' * 25}"]
)
async def test_an_empty_malformed_or_unknown_credential_is_refused(api, credential):
    error = await expect_error(api.connect(credential, scheme="").users.whoami())
    assert error.code is Code.UNAUTHENTICATED
    assert "a" * 25 not in error.message


async def test_a_stored_hash_is_not_a_credential(api):
    digest = parse_user_token((await api.admin.tokens.create("ci", grants=[VIEWER])).text).digest
    for client in (api.connect(digest), api.connect(digest, scheme=CERTIFICATE_SCHEME)):
        assert (await expect_error(client.users.whoami())).code is Code.UNAUTHENTICATED


async def test_expiry_ends_an_idle_stream_and_later_calls(api):
    """Nomad's event stream outlived its token's expiry (hashicorp/nomad#15013)."""
    client = await api.user(VIEWER, name="ci", ttl_s=60)
    async with aclosing(client.watch()) as changes:
        await anext(changes)
        await api.clock.advance(60)
        assert (await expect_error(anext(changes))).message == "token ci has expired: ask an admin for a new one"
    assert (await expect_error(client.services.list())).code is Code.UNAUTHENTICATED


async def test_revoking_a_token_ends_only_its_own_streams(api):
    revoked, kept = await api.user(VIEWER, name="ci"), await api.user(VIEWER)
    async with aclosing(revoked.watch()) as ended, aclosing(kept.watch()) as continued:
        await anext(ended), await anext(continued)
        await api.admin.tokens.revoke("ci")
        assert (await expect_error(anext(ended))).code is Code.UNAUTHENTICATED
        await api.admin.services.create(in_stack("shop", web_spec()))
        assert len((await anext(continued)).changes) == 1


async def test_a_manager_that_stays_cut_off_ends_the_streams_of_users(api):
    """It would never learn that their tokens were revoked."""

    async def fail():
        raise SwarmError(Code.UNAVAILABLE, "no leader")

    async def set_node_state(state):
        await put(api.store, NODES, replace(api.store.view().get(NODES, "n1") or Node(id="n1"), state=state))

    client, succeed = await api.user(VIEWER), api.on_read_barrier
    await set_node_state(NodeState.READY)
    async with aclosing(client.watch_detailed_events()) as events, aclosing(api.admin.watch_detailed_events()) as local:
        await anext(events), await anext(local)
        for barrier in (fail, succeed, fail, succeed):
            api.on_read_barrier = barrier
            await api.clock.advance(MAX_CUT_OFF_S - CONTACT_INTERVAL_S)
        await set_node_state(NodeState.DOWN)
        await anext(events), await anext(local)
        api.on_read_barrier = fail
        await api.clock.advance(MAX_CUT_OFF_S)
        await set_node_state(NodeState.READY)
        assert "cannot reach a leader" in (await expect_error(anext(events))).message
        assert [event.action for event in (await anext(local))[0]] == ["up"]


async def test_a_change_of_roles_applies_to_existing_tokens_and_restarts_watches(api):
    await api.admin.services.create(in_stack("shop", web_spec()))
    alice = await api.admin.users.create("alice", [VIEWER])
    client = api.connect((await api.admin.tokens.create("laptop", user="alice")).text)
    async with aclosing(client.watch()) as changes:
        await anext(changes)
        await api.admin.users.update(alice, [grant("viewer", "blog")])
        assert (await expect_error(anext(changes))).code is Code.COMPACTED
    assert await client.services.list() == []
    assert (await expect_error(api.admin.users.update(alice, []))).code is Code.OUT_OF_SEQUENCE


async def test_tokens_of_a_removed_user_do_not_work_for_a_new_user_of_that_name(api):
    await api.admin.users.create("alice", [VIEWER])
    client = api.connect((await api.admin.tokens.create("laptop", user="alice")).text)
    await api.admin.users.remove("alice")
    await api.admin.users.create("alice", [grant("admin")])
    assert await api.admin.tokens.list() == []
    assert (await expect_error(client.users.whoami())).code is Code.UNAUTHENTICATED


async def test_a_token_needs_a_user_that_exists(api):
    """Nomad accepted tokens for policies that did not exist (hashicorp/nomad#14058)."""
    root = await api.admin.users.create("root", [grant("admin")])
    for ref in ("alice", root.id[:2]):
        assert (await expect_error(api.admin.tokens.create("laptop", user=ref))).message == f"no such user: {ref}"


async def test_a_lagging_manager_catches_up_before_it_refuses_a_token(api):
    client = await api.user(VIEWER)
    (token,) = api.store.view().all(TOKENS)
    await api.admin.tokens.revoke(token.id)
    api.on_read_barrier = lambda: put(api.store, TOKENS, token)
    assert (await client.users.whoami()).token.id == token.id


async def test_users_see_and_revoke_only_their_own_tokens(api):
    await api.user(VIEWER, name="other")
    await api.admin.users.create("alice")
    await api.admin.tokens.create("stolen", user="alice")
    client = api.connect((await api.admin.tokens.create("laptop", user="alice")).text)
    assert [token.name for token in await client.tokens.list()] == ["laptop", "stolen"]
    assert (await expect_error(client.tokens.revoke("other"))).message == "no such token: other"
    await client.tokens.revoke("stolen")
    await client.tokens.revoke("laptop")
    assert [token.name for token in await api.admin.tokens.list()] == ["other"]


async def test_a_name_is_free_again_when_its_token_has_expired(api):
    await api.user(VIEWER, name="ci", ttl_s=60)
    assert (await expect_error(api.user(VIEWER, name="CI"))).code is Code.ALREADY_EXISTS
    await api.clock.advance(60)
    await api.user(VIEWER, name="ci")
    assert [token.expires_at for token in await api.admin.tokens.list()] == [0]


@pytest.mark.parametrize(
    ("name", "options", "message"),
    [
        ("a:b", {"grants": [VIEWER]}, "invalid token name 'a:b'"),
        ("ci", {}, "either a user or a role"),
        ("ci", {"grants": [VIEWER], "user": "alice"}, "either a user or a role"),
        ("ci", {"grants": [VIEWER], "ttl_s": float("nan")}, "lifetime"),
        ("ci", {"grants": [VIEWER], "ttl_s": -1}, "lifetime"),
        ("ci", {"grants": [grant("viewer")]}, "the viewer role needs stacks"),
        ("ci", {"grants": [grant("viewer", "")]}, "invalid stack pattern ''"),
        ("ci", {"grants": [grant("viewer", "*-prod")]}, "invalid stack pattern '*-prod'"),
        ("ci", {"grants": [grant("admin", "shop")]}, "cannot be limited to stacks"),
        ("ci", {"grants": [replace(VIEWER, allow=("port=80",))]}, "takes no exceptions"),
        ("ci", {"grants": [grant("deployer", "shop", allow=["root"])]}, "unknown exception 'root'"),
        ("ci", {"grants": [grant("viewer", f"s{number}") for number in range(33)]}, "33 grants are too many"),
    ],
)
async def test_a_bad_token_is_not_created(api, name, options, message):
    error = await expect_error(api.admin.tokens.create(name, **options))
    assert (error.code, await api.admin.tokens.list()) == (Code.INVALID_ARGUMENT, [])
    assert message in error.message


async def test_no_user_can_be_mistaken_for_the_local_admin_or_a_token(api):
    for name in ("Local", "token:ci"):
        assert (await expect_error(api.admin.users.create(name))).code is Code.INVALID_ARGUMENT


async def test_the_limit_on_tokens_counts_pending_writes(api):
    await put(api.store, TOKENS, *(Token(id=name, name=name, digest=name) for name in "abc"))

    def change(tx):
        tx.delete(TOKENS, "a")
        tx.update(TOKENS, tx.get(TOKENS, "b"))
        for name in "de":
            tx.create(TOKENS, Token(id=name, name=name, digest=name))
        return tx.size(TOKENS), len(tx.all(TOKENS))

    assert await api.store.update(change) == (4, 4)


async def test_lists_have_every_page(api):
    await put(api.store, TOKENS, *(Token(id=f"t{n}", name=f"t{n}", digest=str(n)) for n in range(1001)))
    assert len(await api.admin.tokens.list()) == 1001


async def test_expired_tokens_are_deleted_after_a_while(api):
    api.clock.shift_wall_clock(2 * KEEP_EXPIRED_S)
    recently, long_ago = api.clock.now() - 7200, api.clock.now() - KEEP_EXPIRED_S
    rows = {"forever": 0, "recent": recently, "old": long_ago}
    tokens = [Token(id=name, name=name, digest=name, expires_at=at) for name, at in rows.items()]
    await put(api.store, TOKENS, *tokens, Token(id="s", name="s", kind=TokenKind.SESSION, expires_at=recently))
    reaper = asyncio.create_task(TokenReaper(api.store, api.clock).run())
    await settle()
    assert {token.id for token in api.store.view().all(TOKENS)} == set(rows), "the clock may be wrong"
    await api.clock.advance(TRUST_CLOCK_AFTER_S + INTERVAL_S)
    await settle()
    reaper.cancel()
    assert {token.id for token in api.store.view().all(TOKENS)} == {"forever", "recent"}
