"""Tests of the API's checks of certificates in secrets, and of parsing them."""

from __future__ import annotations

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.api.routes import check_new_secret_data, check_routes
from swarmpy.model.networking.route import EdgeSpec, RouteSpec, TlsMode
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.security.server_certificates import issue_internal, new_internal_root, parse_bundle
from swarmpy.security.x509 import load_root_key, new_key_pem
from tests.support.certificates import certificate_for_key, set_routes, set_secret, set_settings
from tests.support.store import running_store

NOW = 1.8e9
ROOT = new_internal_root("c", NOW)
ISSUED = issue_internal(ROOT, "*.shop.test", NOW)
ROUTE = RouteSpec(host="www.shop.test", port=80, tls=TlsMode.SECRET, tls_secret="own")


def encode(key, encryption=None, layout=serialization.PrivateFormat.TraditionalOpenSSL):
    return key.private_bytes(serialization.Encoding.PEM, layout, encryption or serialization.NoEncryption())


@pytest.fixture
async def store():
    async with running_store() as store:
        await set_settings(store, EdgeSpec())
        await set_secret(store, "own", ISSUED.chain_pem + ISSUED.key_pem)
        yield store


def check(store, route, now=NOW):
    check_routes(store.view(), ServiceSpec(name="web", routes=(route,)), "s", now)


async def test_a_new_route_needs_a_current_certificate_for_all_its_names(store):
    check(store, ROUTE)
    with pytest.raises(SwarmError, match=r"secret own .* not valid for shop\.test, only for \*\.shop\.test"):
        check(store, replace(ROUTE, redirect_from=("shop.test",)))
    with pytest.raises(SwarmError, match="expired on 2027-04-15"):
        check(store, ROUTE, ISSUED.expires_at)
    with pytest.raises(SwarmError, match="not valid before"):
        check(store, ROUTE, NOW - 400 * 86400)


async def test_a_route_whose_certificate_has_expired_can_still_be_changed(store):
    await set_routes(store, ROUTE)
    check(store, replace(ROUTE, maintenance=True), ISSUED.expires_at)


async def test_new_data_is_checked_only_while_routes_use_the_secret(store):
    mismatched = ISSUED.chain_pem + new_key_pem()
    check_new_secret_data(store.view(), "own", mismatched, NOW)
    await set_routes(store, ROUTE)
    with pytest.raises(SwarmError, match="does not match"):
        check_new_secret_data(store.view(), "own", mismatched, NOW)


def test_a_bundle_is_reordered_and_loses_other_text():
    key_pem = encode(rsa.generate_private_key(65537, 2048))
    leaf = certificate_for_key(ROOT, key_pem, "a.test", NOW, 1000)
    parsed = parse_bundle(b"comment\n\n" + ROOT.cert_pem + key_pem + b"\n\nmore text\n" + leaf)
    assert parsed.chain_pem == leaf + ROOT.cert_pem
    assert load_root_key(parsed.key_pem).public_key() == load_root_key(key_pem).public_key()


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        (b"\xff\x00", "no valid PEM private key"),
        (ISSUED.key_pem, "no valid PEM certificate"),
        (ROOT.cert_pem + ROOT.key_pem, "no subject alternative names"),
        (encode(load_root_key(ISSUED.key_pem), serialization.BestAvailableEncryption(b"x")), "passphrase"),
        (encode(rsa.generate_private_key(65537, 1024)), "at least 2048 bits"),
        (ISSUED.key_pem + ISSUED.chain_pem * 40, "larger than 15,000 bytes"),
    ],
    ids=["binary", "only a key", "no names", "encrypted", "weak", "large"],
)
def test_an_unusable_bundle_is_rejected_with_its_cause(data, problem):
    with pytest.raises(SwarmError, match=problem):
        parse_bundle(data)
