"""Validation of a user-supplied root CA certificate and key."""

from __future__ import annotations

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from swarmpy.errors import invalid
from swarmpy.security.x509 import RootCaKeyPair
from swarmpy.util import units


def validate_external_root(cert_pem: str, key_pem: str, *, now_s: float, lifetime_s: float) -> RootCaKeyPair:
    """Validate a user-supplied root CA and return it in normalized PEM.

    Args:
        now_s: Unix time.
        lifetime_s: the lifetime of node certificates; the root must stay valid for longer.

    Raises:
        SwarmError: INVALID_ARGUMENT, it cannot serve as the cluster's root.
    """
    if not cert_pem or not key_pem:
        raise invalid("a custom root CA needs both its certificate (--ca-cert) and its private key (--ca-key)")
    cert, key = _load_certificate(cert_pem), _load_key(key_pem)
    if cert.public_key() != key.public_key():
        raise invalid("the CA key does not match the CA certificate")
    _check_is_ca(cert)
    if not cert.not_valid_before_utc.timestamp() <= now_s:
        raise invalid(f"the CA certificate is not valid before {cert.not_valid_before_utc:%Y-%m-%d %H:%M} UTC")
    if cert.not_valid_after_utc.timestamp() <= now_s + lifetime_s:
        raise invalid(
            f"the CA certificate expires on {cert.not_valid_after_utc:%Y-%m-%d %H:%M} UTC, before the node "
            f"certificates that it would sign ({units.format_duration(lifetime_s)}): use one that is valid for longer, "
            "or a shorter --cert-expiry"
        )
    plain = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return RootCaKeyPair(cert.public_bytes(serialization.Encoding.PEM), plain)


def _load_certificate(cert_pem: str) -> x509.Certificate:
    try:
        found = x509.load_pem_x509_certificates(cert_pem.encode())
    except ValueError as error:
        raise invalid("the CA certificate cannot be read: it is not PEM") from error
    if len(found) != 1:
        raise invalid(f"the CA certificate file contains {len(found)} certificates: provide only the root")
    return found[0]


def _load_key(key_pem: str) -> ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey:
    try:
        key = serialization.load_pem_private_key(key_pem.encode(), password=None)
    except TypeError as error:
        raise invalid("the CA key is encrypted: decrypt it first, for example with `openssl pkey -in FILE`") from error
    except (ValueError, UnsupportedAlgorithm) as error:
        raise invalid("the CA key cannot be read: it is not a PEM private key") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise invalid("the CA key is neither an elliptic-curve (P-256, P-384 or P-521) nor an RSA key")
    if isinstance(key, rsa.RSAPrivateKey) and key.key_size < 2048:
        raise invalid(f"the CA key is too short: an RSA key needs at least 2048 bits, not {key.key_size}")
    if isinstance(key, ec.EllipticCurvePrivateKey) and key.curve.name not in ("secp256r1", "secp384r1", "secp521r1"):
        raise invalid(f"the CA key is on the curve {key.curve.name}: use P-256, P-384 or P-521")
    return key


def _check_is_ca(cert: x509.Certificate) -> None:
    try:
        cert.verify_directly_issued_by(cert)
    except (InvalidSignature, TypeError, ValueError) as error:
        raise invalid("the CA certificate is not self-signed: provide the root, not an intermediate CA") from error
    try:
        extensions = cert.extensions
    except (ValueError, x509.DuplicateExtension) as error:
        raise invalid("the CA certificate cannot be read: it has a malformed extension") from error
    try:
        limits = extensions.get_extension_for_class(x509.BasicConstraints).value
    except x509.ExtensionNotFound as error:
        raise invalid("the certificate is not a CA certificate (basic constraints are missing)") from error
    if not limits.ca:
        raise invalid("the certificate is not a CA certificate (CA:FALSE)")
    if limits.path_length == 0:
        raise invalid(
            "the CA certificate allows no intermediate CA (pathlen:0), which its next rotation will need: use one "
            "with pathlen:1 or no limit"
        )
    try:
        usage = extensions.get_extension_for_class(x509.KeyUsage).value
    except x509.ExtensionNotFound:
        return
    if not usage.key_cert_sign:
        raise invalid("the CA certificate may not sign certificates (its key usage lacks Certificate Sign)")
