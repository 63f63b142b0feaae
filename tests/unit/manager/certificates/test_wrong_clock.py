"""Certificates of routes after the leader's clock was far ahead."""

from __future__ import annotations

import pytest
from cryptography import x509
from msgspec.structs import replace

from swarmpy.manager.certificates.errors import IssuanceError
from swarmpy.manager.certificates.schedule import DAY_S
from swarmpy.manager.store.tables import ISSUER_KEYS
from swarmpy.model.networking.certificate import INTERNAL_ROOT
from swarmpy.model.networking.route import TlsMode
from swarmpy.security.x509 import valid_from
from tests.support.certificates import certificate_for_key
from tests.unit.manager.certificates.test_loop import HOST, ROUTE, rig  # noqa: F401  # a fixture

# ruff: noqa: F811  # the imported fixture

INTERNAL = replace(ROUTE, tls=TlsMode.INTERNAL)


def root_of(rig):
    return rig.store.view().get(ISSUER_KEYS, INTERNAL_ROOT)


@pytest.mark.parametrize("days", [70, 4000])
async def test_internal_certificate_is_valid_after_the_clock_is_corrected(rig, days):
    async with rig.leading():
        await rig.wait(days * DAY_S)
        await rig.route(INTERNAL)
        await rig.wait(-days * DAY_S)
    assert max(valid_from(rig.row().chain_pem), valid_from(root_of(rig).cert_pem)) < rig.clock.now()
    assert (rig.status().state, rig.issues()) == ("valid", [])


async def test_certificate_from_the_future_is_reported_until_it_is_replaced(rig):
    async with rig.leading():
        await rig.wait(4000 * DAY_S)
        await rig.route(INTERNAL)
    rig.clock.shift_wall_clock(-4000 * DAY_S)
    assert (rig.status().state, [issue.severity for issue in rig.issues()]) == ("not-yet-valid", ["critical"])


async def test_root_from_the_future_is_signed_again_with_its_key(rig):
    async with rig.leading():
        await rig.route(INTERNAL)
        leaf = rig.row().chain_pem
        future = certificate_for_key(rig.root, rig.root.key_pem, HOST, rig.clock.now() + 70 * DAY_S, DAY_S)
        await rig.store.update(lambda tx: tx.update(ISSUER_KEYS, replace(root_of(rig), cert_pem=future)))
        await rig.wait(0)
    assert valid_from(root_of(rig).cert_pem) < rig.clock.now()
    root = x509.load_pem_x509_certificate(root_of(rig).cert_pem)
    x509.load_pem_x509_certificate(leaf).verify_directly_issued_by(root)


async def test_back_off_from_the_future_is_ignored(rig):
    rig.failures = [IssuanceError("the clock is wrong", "", ends_order=True)]
    async with rig.leading():
        await rig.wait(3 * DAY_S)
        await rig.route(ROUTE)
        assert rig.status().state == "failed"
        await rig.wait(-3 * DAY_S)
    assert rig.status().state == "valid"
