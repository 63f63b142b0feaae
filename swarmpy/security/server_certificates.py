"""TLS server certificates for routes: parsing those of users and CAs, and issuing internal ones. There is no I/O."""

from __future__ import annotations

import datetime
from dataclasses import dataclass, field
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from swarmpy.errors import invalid
from swarmpy.security.x509 import (
    ROOT_LIFETIME_S,
    SERVER_BACKDATE_S,
    RootCaKeyPair,
    certificate_builder,
    key_usage,
    load_root_key,
    new_key_pem,
)

INTERNAL_LIFETIME_S: Final = 90 * 86400.0
MAX_BUNDLE_BYTES: Final = 15_000
"""The size limit of a certificate chain plus its key, which must fit into one command of HAProxy's runtime API."""
MIN_RSA_BITS: Final = 2048
CLOCK_SKEW_S: Final = 300.0
_CURVES: Final = (ec.SECP256R1, ec.SECP384R1, ec.SECP521R1)
_PEM: Final = serialization.Encoding.PEM


@dataclass(frozen=True)
class ServerCertificate:
    """A certificate chain, leaf first, with the matching key. `names` are the leaf's DNS names."""

    chain_pem: bytes
    key_pem: bytes = field(repr=False)
    names: tuple[str, ...]
    issuer: str
    valid_from: float
    expires_at: float

    def check_usable(self, host: str, now: float) -> None:
        """Raise INVALID_ARGUMENT unless the certificate is valid for `host` at the Unix time `now`."""
        if host not in self.names and f"*.{host.partition('.')[2]}" not in self.names:
            names = ", ".join(self.names[:5]) + (", ..." if len(self.names) > 5 else "")
            raise invalid(f"the certificate is not valid for {host}, only for {names}")
        if now >= self.expires_at:
            raise invalid(f"the certificate expired on {format_time(self.expires_at)}")
        if now + CLOCK_SKEW_S < self.valid_from:
            raise invalid(f"the certificate is not valid before {format_time(self.valid_from)}")


def format_time(at: float) -> str:
    return f"{datetime.datetime.fromtimestamp(at, datetime.UTC):%Y-%m-%d %H:%M} UTC"


def parse_bundle(pem: bytes) -> ServerCertificate:
    """Parse PEM text with a certificate chain and its key, in any order. Anything else in the text is dropped.

    Raises:
        SwarmError: INVALID_ARGUMENT. The message never quotes the key.
    """
    if len(pem) > MAX_BUNDLE_BYTES:
        raise invalid(f"the certificate chain and key are larger than {MAX_BUNDLE_BYTES:,} bytes")
    key = _parse_key(pem)
    try:
        certificates = x509.load_pem_x509_certificates(pem)
        leaf = next((certificate for certificate in certificates if certificate.public_key() == key.public_key()), None)
        if leaf is None:
            raise invalid("the private key does not match the certificate")
        names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        issuer = leaf.issuer.get_attributes_for_oid(NameOID.COMMON_NAME)
    except x509.ExtensionNotFound as error:
        raise invalid("the certificate has no subject alternative names, which clients require") from error
    except (
        ValueError,
        UnsupportedAlgorithm,
        x509.InvalidVersion,
        x509.DuplicateExtension,
        x509.UnsupportedGeneralNameType,
    ) as error:
        raise invalid("there is no valid PEM certificate") from error
    chain = (leaf, *(certificate for certificate in certificates if certificate != leaf))
    return ServerCertificate(
        chain_pem=b"".join(certificate.public_bytes(_PEM) for certificate in chain),
        key_pem=key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()),
        names=tuple(name.lower() for name in names.get_values_for_type(x509.DNSName)),
        issuer="".join(filter(str.isprintable, str(issuer[0].value)))[:100] if issuer else "",
        valid_from=leaf.not_valid_before_utc.timestamp(),
        expires_at=leaf.not_valid_after_utc.timestamp(),
    )


def _parse_key(pem: bytes) -> rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey:
    try:
        # Skip the RSA key validation: it blocks for up to a second, and this process never signs with the key.
        key = serialization.load_pem_private_key(pem, password=None, unsafe_skip_rsa_key_validation=True)
    except TypeError as error:
        raise invalid(
            "the private key is encrypted with a passphrase: decrypt it with `openssl pkey -in FILE`"
        ) from error
    except (ValueError, UnsupportedAlgorithm) as error:
        raise invalid("there is no valid PEM private key") from error
    if isinstance(key, rsa.RSAPrivateKey) and key.key_size >= MIN_RSA_BITS:
        return key
    if isinstance(key, ec.EllipticCurvePrivateKey) and isinstance(key.curve, _CURVES):
        return key
    raise invalid(f"the private key must be RSA with at least {MIN_RSA_BITS} bits, or ECDSA P-256, P-384 or P-521")


def new_internal_root(cluster_id: str, now: float, key_pem: bytes = b"") -> RootCaKeyPair:
    """Return a root CA for routes. It is unrelated to the nodes' root, so trusting one does not trust the other.

    Args:
        key_pem: the key of an earlier root, to reuse. The old and the new root then verify each other's certificates.
    """
    key_pem = key_pem or new_key_pem()
    key = load_root_key(key_pem)
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, f"swarmpy internal CA {cluster_id[:12]}")])
    cert = (
        certificate_builder(name, name, key.public_key(), 0.0, now + ROOT_LIFETIME_S)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(key_usage(signs_certificates=True), critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        .sign(key, hashes.SHA256())
    )
    return RootCaKeyPair(cert.public_bytes(_PEM), key_pem)


def issue_internal(
    root: RootCaKeyPair, host: str, now: float, lifetime_s: float = INTERNAL_LIFETIME_S
) -> ServerCertificate:
    """Return a certificate for `host` with a new key, signed by `root`."""
    key_pem, root_key = new_key_pem(), load_root_key(root.key_pem)
    issuer = x509.load_pem_x509_certificate(root.cert_pem).subject
    key = load_root_key(key_pem)
    # Leave out the common name: a host name may be too long for it, and clients ignore it anyway.
    subject = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "swarmpy")])
    cert = (
        certificate_builder(subject, issuer, key.public_key(), now - SERVER_BACKDATE_S, now + lifetime_s)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(key_usage(signs_certificates=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(root_key.public_key()), critical=False)
        .sign(root_key, hashes.SHA256())
    )
    return parse_bundle(cert.public_bytes(_PEM) + key_pem)
