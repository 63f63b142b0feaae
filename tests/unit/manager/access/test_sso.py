"""Issuers, the verification of their JWTs, and sessions."""

import asyncio
import base64
import json
import ssl
from contextlib import aclosing

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from cryptography.hazmat.primitives.asymmetric import rsa
from joserfc import jwk, jwt
from msgspec.structs import replace

from swarmpy.api.v1 import sso_pb2, sso_pb2_grpc
from swarmpy.client.paths import sockets
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.access.audit import log as audit_log
from swarmpy.manager.access.sso import provider
from swarmpy.manager.access.sso.http import MAX_RESPONSE_BYTES, IssuerRequest, send_request
from swarmpy.manager.access.sso.identity import identify
from swarmpy.manager.access.sso.verification import import_keys
from swarmpy.manager.api.sso_sessions import MAX_SESSIONS_PER_IDENTITY
from swarmpy.manager.store.tables import SSO_ISSUERS, TOKENS
from swarmpy.model.access.sso import IssuerKind, IssuerSpec, SsoRule
from swarmpy.model.validate.sso import normalize_issuer
from swarmpy.rpc.dial import unix_channel
from swarmpy.security.pkce import challenge_of
from tests.support.clock import settle
from tests.support.edge import self_signed
from tests.support.oidc import AUDIENCE, URL, new_key
from tests.support.store import put
from tests.support.users import access_api, grant

REDIRECT = "http://localhost:1/callback"
JOB = {"repository": "acme/shop", "ref": "refs/heads/main"}
JOB_RULE = SsoRule(grant("operator", "shop"), claims=("ref=refs/heads/main", "repository=acme/*"))
CI = IssuerSpec("ci", URL, AUDIENCE, IssuerKind.CI, rules=(JOB_RULE,))
DEVS = SsoRule(grant("viewer", "shop"), group="devs")
PEOPLE = IssuerSpec("people", URL, AUDIENCE, rules=(DEVS,))


@pytest.fixture
async def api():
    async with access_api() as api:
        api.anonymous = api.connect("anonymous", scheme="")
        yield api


async def refused(code, text, call):
    with pytest.raises(SwarmError, match=text) as caught:
        await call
    assert caught.value.code is code


async def log_in(api, **claims):
    pending = await api.anonymous.sso.start_login(REDIRECT)
    code = api.issuer.authorize(pending.url, **{"groups": ["devs"], **claims})
    return await api.anonymous.sso.finish_login(REDIRECT, pending.verifier, code)


def encode(*parts):
    return ".".join(base64.urlsafe_b64encode(json.dumps(part).encode()).rstrip(b"=").decode() for part in parts)


async def test_a_job_gets_its_role_for_15_minutes(api):
    await api.admin.sso.add(CI)
    client = api.connect((await api.anonymous.sso.exchange(api.issuer.sign(**JOB))).text)
    me = await client.users.whoami()
    assert (me.user, me.grants) == ("sso:ci/anna", (JOB_RULE.grant,))
    await refused(Code.PERMISSION_DENIED, "admin role", client.sso.list())
    api.clock.shift_wall_clock(15 * 60)
    await refused(Code.UNAUTHENTICATED, "expired", client.users.whoami())


async def test_invalid_jwts_are_rejected_and_leave_no_record(api):
    await api.admin.sso.add(CI)
    issuer, now = api.issuer, int(api.clock.now())
    claims, (header, _, signature) = issuer.claims(**JOB), issuer.sign().split(".")
    public_key_as_secret = jwk.import_key(json.dumps(issuer.key.as_dict(private=False)), "oct")
    stranger = new_key("first")
    embedded = {"alg": "ES256", "jwk": stranger.as_dict(private=False), "jku": "https://other.test/keys"}
    for text, token in (
        ("not trusted", issuer.sign(**JOB, iss="https://other.test")),
        ("not trusted", issuer.sign(**JOB, iss=f"{URL}/")),
        ("audience is not", issuer.sign(**JOB, aud="other")),
        ("audience is not", issuer.sign(**JOB, aud=f"{AUDIENCE}2")),
        ("lacks", issuer.sign(**JOB, aud=None)),
        ("lacks", issuer.sign(**JOB, exp=None)),
        ("sub is not valid", issuer.sign(**JOB, sub=7)),
        ("expired", issuer.sign(**JOB, exp=now - 61)),
        ("clocks", issuer.sign(**JOB, nbf=now + 120)),
        ("not signed", encode({"alg": "none"}, claims) + "."),
        ("not signed", jwt.encode({"alg": "HS256", "kid": "first"}, claims, public_key_as_secret)),
        ("no key", issuer.sign(stranger, **JOB)),
        ("no key", jwt.encode(embedded, claims, stranger)),
        ("no key", f"{header}.{encode(claims)}.{signature}"),
        ("no key", f"{header}.{encode(claims)}."),
        ("malformed", "a.b"),
        ("malformed", encode(["alg"], 7, 7)),
        ("larger", "a" * 50_000),
    ):
        await refused(Code.UNAUTHENTICATED, text, api.anonymous.sso.exchange(token))
    assert not api.store.view().all(TOKENS)
    assert not audit_log.read(api.store.view()).records
    assert all(request.url.startswith(URL) for request in issuer.requests)


async def test_a_job_must_meet_every_condition_and_logins_are_audited(api):
    await api.admin.sso.add(CI)
    await api.anonymous.sso.exchange(api.issuer.sign(**JOB))
    for change in ({"ref": "refs/heads/main2"}, {"repository": "acme-evil/shop"}, {"repository": None}):
        await refused(Code.PERMISSION_DENIED, "no role", api.anonymous.sso.exchange(api.issuer.sign(**JOB | change)))
    records = audit_log.read(api.store.view()).records
    assert {(one.user, one.call) for one in records} == {("sso:ci/anna", "Sso.Login")}
    assert [one.result for one in records] == ["ok", *["permission_denied"] * 3]


@pytest.mark.parametrize(
    "claims",
    [
        *((), ("ref=refs/heads/main",), ("aud=swarm", "environment=prod"), ("sub=repo:*",), ("repository=acme*",)),
        *(("a=*",), ("job_workflow_ref=acme/ci/*",), ("actor=anna",), ("sha=1f",), ("user_login=anna",)),
        *(("job_source=push",), ("a_future_claim=x",)),
    ],
)
def test_a_ci_rule_must_name_its_owner(claims):
    with pytest.raises(SwarmError, match="condition"):
        normalize_issuer(replace(CI, rules=(replace(JOB_RULE, claims=claims),)))


@pytest.mark.parametrize("claim", ["sub=repo:acme/*", "project_id=7", "oidc.circleci.com/project-id=7"])
def test_claims_that_name_an_owner(claim):
    assert normalize_issuer(replace(CI, rules=(replace(JOB_RULE, claims=(claim,)),))).rules


async def test_a_stored_rule_that_is_no_longer_accepted_blocks_no_other_change(api):
    old = replace(JOB_RULE, claims=("team=shop",))
    await api.admin.sso.add(CI)
    await put(
        api.store,
        SSO_ISSUERS,
        *(replace(one, spec=replace(CI, rules=(old,))) for one in api.store.view().all(SSO_ISSUERS)),
    )
    (issuer,) = await api.admin.sso.list()
    issuer = await api.admin.sso.update(issuer, replace(CI, rules=(old, JOB_RULE)))
    wider = replace(CI, rules=(replace(old, grant=grant("admin")),))
    await refused(Code.INVALID_ARGUMENT, "names your repository", api.admin.sso.update(issuer, wider))


@pytest.mark.parametrize(
    "change",
    [
        *({"url": url} for url in ("http://issuer.test", "http://127.0.0.1.test", "https://a:b@x.test", "https://[")),
        {"audience": ""},
        {"session_ttl_s": float("nan")},
        {"rules": (SsoRule(DEVS.grant),)},
    ],
)
def test_invalid_issuers_are_refused(change):
    with pytest.raises(SwarmError):
        normalize_issuer(replace(PEOPLE, **change))


async def test_an_issuer_that_cannot_work_is_not_added(api):
    await refused(Code.FAILED_PRECONDITION, f"calls itself '{URL}'", api.admin.sso.add(replace(CI, url=f"{URL}/")))
    await refused(Code.INVALID_ARGUMENT, "PEM", api.admin.sso.add(replace(CI, ca_pem="x")))
    api.issuer.discovery["token_endpoint"] = "http://127.0.0.1:1/token"
    await refused(Code.FAILED_PRECONDITION, "without HTTPS", api.admin.sso.add(PEOPLE))
    assert await api.admin.sso.list() == []


async def test_anonymous_callers_can_only_log_in(api):
    for call in (api.anonymous.sso.list(), api.anonymous.sso.add(CI), api.anonymous.users.whoami()):
        await refused(Code.UNAUTHENTICATED, "needs a token", call)


async def test_keys_rotate_and_unknown_keys_cause_a_bounded_number_of_fetches(api):
    await api.admin.sso.add(CI)
    issuer, exchange = api.issuer, api.anonymous.sso.exchange
    issuer.other_keys = [{"kty": "oct", "k": "AAAA"}, {"kty": "RSA"}, {"kty": "future"}]
    old = issuer.sign(**JOB)
    await exchange(old)
    issuer.requests.clear()
    issuer.key = new_key("second")
    for _ in range(5):
        await refused(Code.UNAUTHENTICATED, "no key", exchange(issuer.sign(**JOB)))
    assert issuer.requests == []
    await api.clock.advance(provider.MIN_REFRESH_INTERVAL_S)
    await asyncio.gather(*(exchange(issuer.sign(**JOB)) for _ in range(5)))
    await refused(Code.UNAUTHENTICATED, "no key", exchange(old))
    assert len(issuer.requests) == 2  # the configuration and the keys


async def test_cached_keys_outlast_a_short_outage_only(api):
    await api.admin.sso.add(CI)
    await api.anonymous.sso.exchange(api.issuer.sign(**JOB))
    api.issuer.is_down = True
    await api.clock.advance(provider.MAX_AGE_S)
    await api.anonymous.sso.exchange(api.issuer.sign(**JOB))
    await api.clock.advance(provider.MAX_STALE_S)
    await refused(Code.UNAVAILABLE, "cannot connect", api.anonymous.sso.exchange(api.issuer.sign(**JOB)))


async def test_a_code_works_only_once_and_only_with_its_verifier(api):
    await api.admin.sso.add(PEOPLE)
    sso = api.anonymous.sso
    victim, thief = await sso.start_login(REDIRECT), await sso.start_login(REDIRECT)
    assert f"code_challenge={challenge_of(victim.verifier)}&code_challenge_method=S256" in victim.url
    code = api.issuer.authorize(victim.url, groups=["devs"])
    await refused(Code.UNAUTHENTICATED, "nonce", sso.finish_login(REDIRECT, thief.verifier, code))
    await refused(Code.UNAUTHENTICATED, "invalid_grant", sso.finish_login(REDIRECT, victim.verifier, code))
    await refused(Code.UNAUTHENTICATED, "nonce", log_in(api, nonce=None))
    await refused(Code.UNAUTHENTICATED, "issuer is not", log_in(api, iss="https://other.test"))
    await refused(Code.UNAUTHENTICATED, "another client", log_in(api, aud=[AUDIENCE, "other"], azp="other"))
    await refused(Code.UNAUTHENTICATED, "not trusted", sso.exchange(api.issuer.sign(groups=["devs"])))


async def test_an_election_during_a_login_does_not_redeem_the_code_again(api):
    class Electing:
        """Has no leader for the first two attempts to store the session."""

        leader_addr, attempts = "", 0

        @property
        def is_leader(self):
            self.attempts += 1
            return self.attempts > 2

    await api.admin.sso.add(PEOPLE)
    api.forwarder.consensus = election = Electing()
    me = await api.connect((await log_in(api)).text).users.whoami()
    assert (me.user, election.attempts) == ("sso:anna", 3)
    assert "request_id" not in sso_pb2.SsoLoginRequest.DESCRIPTOR.fields_by_name, "it would be forwarded and repeated"


def test_the_challenge_matches_the_example_of_rfc_7636():
    assert challenge_of("dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk") == "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM"


async def test_the_variations_of_real_providers_are_accepted(api):
    await api.admin.sso.add(PEOPLE)
    now = int(api.clock.now())
    many_groups = [f"group-{number:030}" for number in range(500)]
    for claims in ({"groups": "devs"}, {"aud": ["x", AUDIENCE]}, {"nbf": now + 5}, {"groups": [*many_groups, "devs"]}):
        token = (await log_in(api, **claims)).token
        assert (token.grants, token.expires_at) == ((DEVS.grant,), api.clock.now() + 8 * 3600)  # not the ID token's
    await refused(Code.PERMISSION_DENIED, "lists no groups in the claim groups", log_in(api, groups=None))
    await refused(Code.PERMISSION_DENIED, "its groups .'devs2'", log_in(api, groups="devs2"))


@pytest.mark.parametrize("claims", [{"realm.roles": ["devs"]}, {"realm": {"roles": ["devs", {}]}}])
def test_the_groups_claim_may_be_nested(claims):
    assert identify(replace(PEOPLE, groups_claim="realm.roles"), {"sub": "a", **claims}).rules == (DEVS,)


@pytest.mark.parametrize(("verified", "name"), [(True, "a@x.test"), ("true", "a@x.test"), (False, "7?"), (None, "7?")])
def test_an_unverified_email_gives_no_name_and_no_role(verified, name):
    spec = replace(PEOPLE, rules=(SsoRule(DEVS.grant, claims=("email=a@x.test",)),))
    identity = identify(spec, {"sub": "7\n", "email": "a@x.test", "email_verified": verified})
    assert (identity.name, bool(identity.rules)) == (name, "@" in name)


async def test_user_info_completes_the_id_token_of_the_same_person(api):
    api.issuer.discovery["userinfo_endpoint"] = f"{URL}/userinfo"
    await api.admin.sso.add(replace(PEOPLE, rules=(DEVS, SsoRule(grant("admin"), claims=("email=a@x.test",)))))
    address = {"email": "a@x.test", "groups": None}
    await refused(Code.PERMISSION_DENIED, "'a@x.test' was ignored, because .* verified", log_in(api, **address))
    assert (await log_in(api, **address, xms_edov=True)).token.name == "a@x.test"
    await refused(Code.PERMISSION_DENIED, "ignored", log_in(api, **address, xms_edov=True, email_verified=False))
    for user_info in (
        {"sub": "bob", "email": "a@x.test", "email_verified": True, "groups": ["devs"]},
        {"sub": "anna", "email": "other@x.test", "email_verified": True},
        {"sub": "anna", "email_verified": True},
    ):
        api.issuer.user_info = user_info
        await refused(Code.PERMISSION_DENIED, "no role", log_in(api, **address))
    api.issuer.user_info = {"sub": "anna", "email": "a@x.test"}
    await refused(Code.PERMISSION_DENIED, "no role", log_in(api, groups=None, email_verified=True))
    api.issuer.user_info = {"sub": "anna", "email": "a@x.test", "email_verified": True, "groups": ["devs"]}
    token = (await log_in(api, groups=None)).token
    assert (token.name, len(token.grants)) == ("a@x.test", 2)


async def test_the_client_secret_is_encrypted_and_goes_only_to_the_provider(api):
    added = await api.admin.sso.add(PEOPLE, client_secret="hunter:2")
    (stored,) = api.store.view().all(SSO_ISSUERS)
    assert stored.sealed_secret
    assert "hunter" not in repr(stored)
    assert not any(one.sealed_secret for one in (added, *await api.admin.sso.list()))
    updated = await api.admin.sso.update(added, replace(PEOPLE, scopes=("groups",)))
    await log_in(api)
    assert base64.b64decode(api.issuer.requests[-1].authorization.split()[1]) == b"swarm:hunter%3A2"
    await refused(
        Code.INVALID_ARGUMENT, "cannot change", api.admin.sso.update(updated, replace(PEOPLE, url=f"{URL}/x"))
    )
    await api.admin.sso.update(updated, PEOPLE, client_secret="")
    await log_in(api)
    assert (api.issuer.requests[-1].authorization, api.issuer.requests[-1].form["client_id"]) == ("", AUDIENCE)


async def test_changed_rules_apply_to_open_sessions_and_end_their_streams(api):
    issuer = await api.admin.sso.add(PEOPLE)
    client = api.connect((await log_in(api)).text)
    moved = replace(DEVS, grant=grant("viewer", "blog"))
    issuer = await api.admin.sso.update(issuer, replace(PEOPLE, rules=(moved, SsoRule(grant("admin"), group="ops"))))
    assert (await client.users.whoami()).grants == (await client.tokens.list())[0].grants == (moved.grant,)
    async with aclosing(client.watch()) as stream:
        await anext(stream)
        await api.admin.sso.remove(issuer.name)
        await refused(Code.UNAUTHENTICATED, "has ended", anext(stream))
    await api.admin.sso.add(PEOPLE)
    await refused(Code.UNAUTHENTICATED, "has ended", client.users.whoami())


async def test_an_identity_has_a_bounded_number_of_sessions(api):
    await api.admin.sso.add(PEOPLE)
    same_name = {"email": "a@x.test", "email_verified": True}
    other, first = await log_in(api, sub="bob", **same_name), await log_in(api, **same_name)
    for _ in range(limit := MAX_SESSIONS_PER_IDENTITY[IssuerKind.BROWSER]):
        await log_in(api, **same_name)
    stored = {token.id for token in api.store.view().all(TOKENS)}
    assert (len(stored), other.token.id in stored, first.token.id in stored) == (limit + 1, True, False)


async def test_requests_follow_no_redirect_and_read_a_bounded_response():
    async def handle(request):
        if request.path == "/large":
            return web.Response(body=bytes(MAX_RESPONSE_BYTES + 1))
        raise web.HTTPFound("/large")

    app = web.Application()
    app.router.add_get("/{name}", handle)
    async with TestServer(app) as server:
        assert (await send_request({}, IssuerRequest(str(server.make_url("/moved")), "")))[0] == 302
        await refused(Code.UNAVAILABLE, "larger", send_request({}, IssuerRequest(str(server.make_url("/large")), "")))


async def test_a_private_ca_is_trusted_only_if_it_is_given(tmp_path):
    certificate, context = self_signed("localhost"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    (tmp_path / "server.pem").write_bytes(certificate.chain_pem + certificate.key_pem)
    context.load_cert_chain(tmp_path / "server.pem")
    server = TestServer(web.Application())
    await server.start_server(ssl=context)
    async with server:
        url = f"https://localhost:{server.port}/"
        assert (await send_request({}, IssuerRequest(url, certificate.chain_pem.decode())))[0] == 404
        await refused(Code.UNAVAILABLE, "not trusted", send_request({}, IssuerRequest(url, "")))


async def test_a_retried_login_returns_its_session_without_redeeming_the_code_again(api):
    await api.admin.sso.add(PEOPLE)
    pending = await api.anonymous.sso.start_login(REDIRECT)
    code = api.issuer.authorize(pending.url, groups=["devs"])
    request = sso_pb2.SsoLoginRequest(digest="0" * 64, code=code, verifier=pending.verifier, redirect_uri=REDIRECT)
    async with unix_channel(sockets(api.state_dir).control) as channel:
        log_in = sso_pb2_grpc.SsoStub(channel).Login
        assert await log_in(request) == await log_in(request)
    assert len(api.store.view().all(TOKENS)) == 1


async def test_a_caller_who_hangs_up_does_not_abort_the_fetch_that_others_need(api):
    responding = asyncio.Event()

    async def slow_issuer(request):
        await responding.wait()
        return await api.issuer(request)

    client = provider.ProviderClient(CI, slow_issuer, api.clock)
    impatient = asyncio.create_task(client.metadata())
    await settle()
    impatient.cancel()
    await settle()
    responding.set()
    assert (await client.metadata()).keys
    assert len(api.issuer.requests) == 2


@pytest.mark.parametrize(("bits", "count"), [(1024, 0), (2048, 1)])
def test_short_rsa_keys_are_not_trusted(bits, count):
    modulus = rsa.generate_private_key(65537, bits).public_key().public_numbers().n.to_bytes(bits // 8)
    entry = {"kty": "RSA", "e": "AQAB", "n": base64.urlsafe_b64encode(modulus).rstrip(b"=").decode()}
    assert len(import_keys([entry, {"kty": "RSA", "n": 7}])) == count


@pytest.mark.parametrize(("verifier", "uri"), [("", REDIRECT), ("v" * 129, REDIRECT), ("v" * 43, "http://a.test/")])
async def test_a_login_without_pkce_or_a_safe_redirect_does_not_reach_the_provider(api, verifier, uri):
    await api.admin.sso.add(PEOPLE)
    api.issuer.requests.clear()
    await refused(Code.INVALID_ARGUMENT, "PKCE", api.anonymous.sso.finish_login(uri, verifier, "code"))
    assert api.issuer.requests == []
