"""Tests of root CA rotation, custom root validation and unlock keys."""

from __future__ import annotations

import datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import NameOID

from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.cluster import NextRoot, RootCA
from swarmpy.model.states import NodeRole
from swarmpy.security.external_root import validate_external_root
from swarmpy.security.issuer import current_issuer
from swarmpy.security.names import CertificateSubject
from swarmpy.security.unlock_key import new_unlock_key, unlock_key_bytes, unlock_key_id
from swarmpy.security.x509 import RootKey, check_issued, cross_sign, new_csr_pem, new_key_pem, new_root

NOW_S = 1_800_000_000.0
DAY_S = 86400.0
NODE = CertificateSubject("c1", "n1", NodeRole.WORKER)


def given(
    key: RootKey | None = None,
    *,
    ca: bool = True,
    path_length: int | None = None,
    days: float = 3650,
    signer: RootKey | None = None,
) -> tuple[str, str]:
    """Return a certificate and its key as a user may have made them."""
    key = key or ec.generate_private_key(ec.SECP384R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "Example Root")])
    begins = datetime.datetime.fromtimestamp(NOW_S - DAY_S, datetime.UTC)
    builder = x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(key.public_key())
    builder = builder.serial_number(7).not_valid_before(begins).not_valid_after(begins + datetime.timedelta(days=days))
    builder = builder.add_extension(x509.BasicConstraints(ca=ca, path_length=path_length), critical=True)
    cert_pem = builder.sign(signer or key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    private = (serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return cert_pem.decode(), key.private_bytes(*private).decode()


def test_cross_signed_certificates_verify_against_both_roots() -> None:
    old, key_pem = new_root("c1", now_s=NOW_S), new_key_pem()
    new = validate_external_root(*given(), now_s=NOW_S, lifetime_s=DAY_S)
    cross_pem = cross_sign(old, new.cert_pem).decode()
    following = NextRoot(
        cert_pem=new.cert_pem.decode(), key_pem=new.key_pem.decode(), digest="new", cross_pem=cross_pem
    )
    root_ca = RootCA(cert_pem=old.cert_pem.decode(), key_pem=old.key_pem.decode(), digest="old", next=following)
    issuer = current_issuer(root_ca)
    cert_pem = issuer.issue_certificate(new_csr_pem(key_pem), NODE, now_s=NOW_S, lifetime_s=DAY_S)
    assert issuer.digest == "new"
    check_issued(cert_pem, old.cert_pem, key_pem)
    check_issued(cert_pem, new.cert_pem, key_pem)
    with pytest.raises(SwarmError, match="not signed by the cluster's root"):
        check_issued(cert_pem, new_root("c1", now_s=NOW_S).cert_pem, key_pem)

    plain = current_issuer(root_ca, takes_chain=False)
    cert_pem = plain.issue_certificate(new_csr_pem(key_pem), NODE, now_s=NOW_S, lifetime_s=DAY_S)
    assert plain.digest == "old"
    check_issued(cert_pem, old.cert_pem, key_pem)


def refused(cert_pem: str, key_pem: str, *, lifetime_s: float = DAY_S) -> str:
    with pytest.raises(SwarmError) as caught:
        validate_external_root(cert_pem, key_pem, now_s=NOW_S, lifetime_s=lifetime_s)
    assert caught.value.code is Code.INVALID_ARGUMENT
    return caught.value.message


def test_unusable_custom_root_is_rejected_with_the_reason() -> None:
    cert_pem, key_pem = given()
    other = ec.generate_private_key(ec.SECP256R1())
    assert "needs both" in refused(cert_pem, "")
    assert "does not match" in refused(cert_pem, given()[1])
    assert "it is not PEM" in refused("nonsense", key_pem)
    assert "not a PEM private key" in refused(cert_pem, "nonsense")
    assert "contains 2 certificates" in refused(cert_pem * 2, key_pem)
    assert "not self-signed" in refused(*given(signer=other))
    assert "CA:FALSE" in refused(*given(ca=False))
    assert "pathlen:0" in refused(*given(path_length=0))
    assert "too short" in refused(*given(rsa.generate_private_key(65537, 1024)))
    assert "expires on" in refused(*given(days=3), lifetime_s=3 * DAY_S)
    validate_external_root(*given(path_length=1), now_s=NOW_S, lifetime_s=DAY_S)


def test_unlock_key_round_trips() -> None:
    key = new_unlock_key(lambda size: bytes(range(size)))
    assert key == "SWMKEY-1-AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8"
    assert unlock_key_bytes(f" {key}\n") == bytes(range(32))
    assert unlock_key_id("") == ""
    assert len(unlock_key_id(key)) == 16
    for wrong in ("", "SWMKEY-1-", key[:-1], key.removeprefix("SWMKEY-1-"), f"{key}AA", "SWMKEY-1-" + "!" * 43):
        with pytest.raises(SwarmError, match="the unlock key is malformed") as caught:
            unlock_key_bytes(wrong)
        assert caught.value.code is Code.INVALID_ARGUMENT
