"""Certificates for remote access: the gateway's server certificate, and client certificates for users' Docker CLIs.

The cluster's root CA signs both kinds. Neither kind names a node, so neither is accepted for connections between nodes.
A server certificate cannot be used as a client certificate, or the reverse.
"""

from __future__ import annotations

import hashlib
import ipaddress
from collections.abc import Iterable

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import CertificatePublicKeyTypes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from swarmpy.security.names import USER_PORT_NAME
from swarmpy.security.x509 import SERVER_BACKDATE_S, RootCaKeyPair, load_csr_key, sign_leaf


def issue_gateway_certificate(
    root: RootCaKeyPair, csr_pem: bytes, names: Iterable[str], *, now_s: float, expires_s: float
) -> bytes:
    """Issue a server certificate for `USER_PORT_NAME` and `names`, which are DNS names or IP addresses."""
    alternatives = [_general_name(name) for name in dict.fromkeys((USER_PORT_NAME, *names))]
    extensions = (x509.SubjectAlternativeName(alternatives), x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]))
    return sign_leaf(
        root, load_csr_key(csr_pem), _subject(USER_PORT_NAME), extensions, now_s - SERVER_BACKDATE_S, expires_s
    )


def issue_user_certificate(root: RootCaKeyPair, csr_pem: bytes, token_id: str, *, expires_s: float) -> bytes:
    """Issue a client certificate. It grants no access unless a stored token has the digest of the certificate's key.

    Args:
        expires_s: Unix time; 0 for the root's expiry.
    """
    extensions = (x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]),)
    subject = _subject(f"token {token_id}")
    return sign_leaf(root, load_csr_key(csr_pem), subject, extensions, 0.0, expires_s or float("inf"))


def key_digest(cert_der: bytes) -> str:
    """Return the digest that identifies a client certificate: the hex SHA-256 of its public key."""
    return _digest(x509.load_der_x509_certificate(cert_der).public_key())


def csr_key_digest(csr_pem: bytes) -> str:
    """Return the hex SHA-256 of a signing request's public key. Raise INVALID_ARGUMENT if the request is invalid."""
    return _digest(load_csr_key(csr_pem))


def _digest(key: CertificatePublicKeyTypes) -> str:
    encoded = key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    return hashlib.sha256(encoded).hexdigest()


def _general_name(name: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(name))
    except ValueError:
        return x509.DNSName(name)


def _subject(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)])
