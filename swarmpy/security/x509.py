"""X.509 operations: the cluster's root CA, node keys, signing requests and certificates.

Keys are EC P-256, except for user-supplied roots. There is no I/O, and times are passed as arguments.

Certificates are valid from 1970. A later start date adds no security, and if a wrong clock put it in the future, nodes
and users would be locked out until then. The time of issue is stored in the extension PrivateKeyUsagePeriod.
"""

from __future__ import annotations

import datetime
import functools
import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, TypeAlias

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.security.identity import BACKDATE_S
from swarmpy.security.names import CertificateSubject, node_name, role_name, spiffe_uri

ROOT_LIFETIME_S: Final = 20 * 365 * 86400.0
SERVER_BACKDATE_S: Final = 365 * 86400.0
"""How far server certificates are backdated.

They cannot start in 1970, because Apple's browsers refuse a certificate that is valid for more than 825 days.
"""
MAX_CSR_BYTES: Final = 16 * 1024

RootKey: TypeAlias = "ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey"
RootPublicKey: TypeAlias = "ec.EllipticCurvePublicKey | rsa.RSAPublicKey"


@dataclass(frozen=True)
class RootCaKeyPair:
    """A certificate authority: its certificate and its private key, both PEM."""

    cert_pem: bytes
    key_pem: bytes


def new_key_pem() -> bytes:
    """Return a new private key, PEM (PKCS#8, not encrypted)."""
    return _key_pem(ec.generate_private_key(ec.SECP256R1()))


def new_root(cluster_id: str, *, now_s: float, label: str = "") -> RootCaKeyPair:
    """Return a new self-signed root CA for a cluster, valid for 20 years from `now_s` (Unix time).

    Args:
        label: makes the subject differ from the cluster's other roots, because issuers are looked up by name.
    """
    key = ec.generate_private_key(ec.SECP256R1())
    subject = _subject(f"swarmpy-ca.{cluster_id}{label and f'.{label}'}", cluster_id)
    builder = certificate_builder(subject, subject, key.public_key(), 0.0, now_s + ROOT_LIFETIME_S)
    cert = _add_ca_extensions(builder, path_length=1).sign(key, hashes.SHA256())
    return RootCaKeyPair(cert.public_bytes(serialization.Encoding.PEM), _key_pem(key))


def cross_sign(root: RootCaKeyPair, cert_pem: bytes) -> bytes:
    """Cross-sign the new root `cert_pem` with `root`, so that nodes that trust `root` accept certificates it issues."""
    old, new = x509.load_pem_x509_certificate(root.cert_pem), x509.load_pem_x509_certificate(cert_pem)
    expires_s = min(old.not_valid_after_utc.timestamp(), new.not_valid_after_utc.timestamp())
    public = new.public_key()
    assert isinstance(public, ec.EllipticCurvePublicKey | rsa.RSAPublicKey), "roots are generated or validated by us"
    builder = certificate_builder(new.subject, old.subject, public, 0.0, expires_s)
    cert = _add_ca_extensions(builder, path_length=0).sign(load_root_key(root.key_pem), hashes.SHA256())
    return cert.public_bytes(serialization.Encoding.PEM)


def subject_and_public_key(cert_pem: bytes) -> tuple[bytes, bytes]:
    """Return a certificate's subject and its public key, both DER."""
    cert = x509.load_pem_x509_certificate(cert_pem)
    info = serialization.PublicFormat.SubjectPublicKeyInfo
    return cert.subject.public_bytes(), cert.public_key().public_bytes(serialization.Encoding.DER, info)


def read_cluster_id(root_pem: bytes) -> str:
    """Return the cluster ID in a root certificate.

    Raises:
        SwarmError: INVALID_ARGUMENT, it is not the root of a swarmpy cluster.
    """
    try:
        root = x509.load_pem_x509_certificate(root_pem)
    except ValueError as error:
        raise invalid("the root certificate cannot be read: it is not PEM") from error
    names = root.subject.get_attributes_for_oid(NameOID.ORGANIZATION_NAME)
    if not names:
        raise invalid("the root certificate has no cluster ID: it does not belong to a swarmpy cluster")
    return str(names[0].value)


def new_csr_pem(key_pem: bytes) -> bytes:
    """Return a signing request for this key. Its subject is empty, because the issuer assigns the identity."""
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    csr = builder.sign(_load_key(key_pem), hashes.SHA256())
    return csr.public_bytes(serialization.Encoding.PEM)


def load_csr_key(csr_pem: bytes) -> ec.EllipticCurvePublicKey:
    """Return the key of a signing request. Raise INVALID_ARGUMENT if it is malformed or its signature is invalid."""
    if len(csr_pem) > MAX_CSR_BYTES:
        raise invalid("the signing request is too large")
    try:
        csr = x509.load_pem_x509_csr(csr_pem)
        public = csr.public_key()
        is_signature_valid = csr.is_signature_valid
    except (ValueError, TypeError, UnsupportedAlgorithm) as error:
        raise invalid("the signing request cannot be read: it is not PEM, or uses an unknown algorithm") from error
    if not is_signature_valid or not isinstance(public, ec.EllipticCurvePublicKey):
        raise invalid("the signing request is not self-signed with an elliptic-curve key")
    return public


def issue(
    root: RootCaKeyPair,
    csr_pem: bytes,
    name: CertificateSubject,
    *,
    now_s: float,
    lifetime_s: float,
    backdate_s: float = math.inf,
) -> bytes:
    """Issue a PEM certificate to `name` for the key in `csr_pem`.

    Args:
        now_s: Unix time.
        lifetime_s: the lifetime in seconds, capped at the root's expiry.
        backdate_s: for how long the certificate is valid before `now_s`.

    Raises:
        SwarmError: INVALID_ARGUMENT, the request is malformed or its signature is invalid.
    """
    public = load_csr_key(csr_pem)
    alternatives = [
        x509.DNSName(role_name(name.cluster_id, name.role)),
        x509.DNSName(node_name(name)),
        x509.UniformResourceIdentifier(spiffe_uri(name)),
    ]
    usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
    issued = x509.PrivateKeyUsagePeriod(_utc(now_s), None)
    extensions = (x509.SubjectAlternativeName(alternatives), x509.ExtendedKeyUsage(usages), issued)
    subject = _subject(name.node_id, name.cluster_id)
    return sign_leaf(root, public, subject, extensions, now_s - backdate_s, now_s + lifetime_s)


def sign_leaf(
    root: RootCaKeyPair,
    key: ec.EllipticCurvePublicKey,
    subject: x509.Name,
    extensions: Sequence[x509.ExtensionType],
    start_s: float,
    expires_s: float,
) -> bytes:
    """Return a PEM certificate that cannot sign others, and that expires with the root at the latest."""
    issuer = x509.load_pem_x509_certificate(root.cert_pem)
    expires_s = min(expires_s, issuer.not_valid_after_utc.timestamp())
    builder = certificate_builder(subject, issuer.subject, key, start_s, expires_s)
    builder = builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
    builder = builder.add_extension(key_usage(signs_certificates=False), critical=True)
    for extension in extensions:
        builder = builder.add_extension(extension, critical=False)
    return builder.sign(load_root_key(root.key_pem), hashes.SHA256()).public_bytes(serialization.Encoding.PEM)


def validity(cert_pem: bytes) -> tuple[float, float]:
    """Return `(issued at, valid until)` as Unix times, for a certificate created by `issue`."""
    cert = x509.load_pem_x509_certificate(cert_pem)
    # The fallback for certificates of releases up to 0.4.0.
    issued_at = cert.not_valid_before_utc.timestamp() + BACKDATE_S
    for extension in cert.extensions:
        if isinstance(period := extension.value, x509.PrivateKeyUsagePeriod) and period.not_before is not None:
            issued_at = period.not_before.replace(tzinfo=datetime.UTC).timestamp()
    return issued_at, cert.not_valid_after_utc.timestamp()


@functools.lru_cache(4096)
def valid_from(chain_pem: bytes) -> float:
    """Return the Unix time from which the first certificate of a chain is valid."""
    return x509.load_pem_x509_certificate(chain_pem).not_valid_before_utc.timestamp()


def check_issued(cert_pem: bytes, root_pem: bytes, key_pem: bytes) -> None:
    """Check that a certificate matches our key and is signed by our root, directly or through an appended issuer.

    Raises:
        SwarmError: CORRUPT, the check fails.
    """
    try:
        cert, *others = x509.load_pem_x509_certificates(cert_pem)
        root = x509.load_pem_x509_certificate(root_pem)
    except ValueError as error:
        raise SwarmError(Code.CORRUPT, "the received certificate is malformed") from error
    issuers = [root, *(other for other in others if _is_signed_by(other, root))]
    if not any(_is_signed_by(cert, issuer) for issuer in issuers):
        raise SwarmError(Code.CORRUPT, "the certificate is not signed by the cluster's root")
    if cert.public_key() != _load_key(key_pem).public_key():
        raise SwarmError(Code.CORRUPT, "the certificate does not match this node's key")


def _is_signed_by(cert: x509.Certificate, issuer: x509.Certificate) -> bool:
    try:
        cert.verify_directly_issued_by(issuer)
    except (InvalidSignature, TypeError, ValueError):
        return False
    return True


def certificate_builder(
    subject: x509.Name, issuer: x509.Name, public: RootPublicKey, start_s: float, expires_s: float
) -> x509.CertificateBuilder:
    """Return a builder for a certificate with a random serial number. It starts in 1970 at the earliest."""
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public)
        .serial_number(x509.random_serial_number())
        .not_valid_before(_utc(max(0.0, start_s)))
        .not_valid_after(_utc(expires_s))
    )


def _add_ca_extensions(builder: x509.CertificateBuilder, *, path_length: int) -> x509.CertificateBuilder:
    """Add the CA extensions, allowing `path_length` levels of intermediate CAs."""
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=path_length), critical=True)
    return builder.add_extension(key_usage(signs_certificates=True), critical=True)


def _utc(wall_s: float) -> datetime.datetime:
    return datetime.datetime.fromtimestamp(int(wall_s), datetime.UTC)


def _subject(common: str, cluster_id: str) -> x509.Name:
    common_name = x509.NameAttribute(NameOID.COMMON_NAME, common)
    return x509.Name([common_name, x509.NameAttribute(NameOID.ORGANIZATION_NAME, cluster_id)])


def key_usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        encipher_only=False,
        decipher_only=False,
    )


def _load_key(key_pem: bytes) -> ec.EllipticCurvePrivateKey:
    key = serialization.load_pem_private_key(key_pem, password=None)
    assert isinstance(key, ec.EllipticCurvePrivateKey), "every key of ours is made by new_key_pem"
    return key


def load_root_key(key_pem: bytes) -> RootKey:
    """Load the private key of a stored root CA."""
    key = serialization.load_pem_private_key(key_pem, password=None)
    assert isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey), "roots are generated or validated by us"
    return key


def _key_pem(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
