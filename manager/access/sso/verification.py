"""Verification of JWTs. Pure. Import it only when it is needed, because joserfc is slow to load."""

from __future__ import annotations

import base64
import json
from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from joserfc import errors, jwk, jws, jwt

from swarmpy.errors import Code, SwarmError
from swarmpy.model.access.sso import IssuerSpec

ALGORITHMS: Final = tuple(f"{family}{bits}" for family in ("RS", "PS", "ES") for bits in (256, 384, 512))
"""The accepted signature algorithms, all asymmetric. With HMAC, an issuer's public key could serve as the secret."""
LEEWAY_S: Final = 60
MAX_JWT_BYTES: Final = 48 * 1024
MAX_KEYS: Final = 100
MIN_RSA_BITS: Final = 2048  # RFC 7518, section 3.3

_BAD_INPUT: Final = (errors.JoseError, ValueError, TypeError, KeyError, RecursionError)


class _Registry(jws.JWSRegistry):
    max_header_length = 16 * 1024  # some issuers include their certificate chain


_REGISTRY: Final = _Registry(algorithms=ALGORITHMS, strict_check_header=False)


class UnverifiedJwt(NamedTuple):
    """The issuer and key id that a JWT claims to have. They are used only to select the keys for verification."""

    issuer: object
    key_id: object


def peek(text: str) -> UnverifiedJwt:
    """Return a JWT's issuer and key id. Raises UNAUTHENTICATED if it is malformed or its algorithm is not allowed."""
    if len(text) > MAX_JWT_BYTES:
        raise _rejected(f"it is larger than {MAX_JWT_BYTES} bytes; have the issuer include fewer groups")
    try:
        parsed = jws.extract_compact(text.encode(), registry=_REGISTRY)
        header, claims = dict(parsed.headers()), dict(json.loads(parsed.payload))
    except _BAD_INPUT as error:
        raise _rejected("it is malformed; expected a signed JWT, which has three parts") from error
    if header.get("alg") not in ALGORITHMS:
        raise _rejected(f"it is not signed with one of {', '.join(ALGORITHMS)}")
    return UnverifiedJwt(claims.get("iss"), header.get("kid"))


def import_keys(entries: Iterable[dict[str, Any]]) -> list[jwk.Key]:
    """Return the public signing keys in a key set. Others are skipped, as RFC 7517 asks."""
    signing = [entry for entry in entries if entry.get("kty") in ("RSA", "EC") and entry.get("use", "sig") == "sig"]
    return [key for entry in signing[:MAX_KEYS] if (key := _import_key(entry)) is not None]


def _import_key(entry: dict[str, Any]) -> jwk.Key | None:
    try:
        if entry["kty"] == "RSA" and _to_integer(entry["n"]).bit_length() < MIN_RSA_BITS:
            return None
        return jwk.import_key(entry)
    except _BAD_INPUT:
        return None


def _to_integer(text: str) -> int:
    return int.from_bytes(base64.urlsafe_b64decode(text + "=="))


def verified_claims(text: str, keys: Iterable[jwk.Key]) -> dict[str, Any] | None:
    """Return a JWT's claims, or None if none of the keys signed it."""
    key_id = peek(text).key_id
    for key in keys:
        if key_id is None or key.kid in (None, key_id):
            try:
                return jwt.decode(text, key, registry=_REGISTRY).claims
            except _BAD_INPUT:
                continue
    return None


def check_claims(claims: Mapping[str, Any], spec: IssuerSpec, now_s: float, nonce: str | None) -> None:
    """Raise UNAUTHENTICATED unless a JWT's claims are valid now, and name the expected issuer and audience.

    If `nonce` is given, the claims must also belong to the login that sent this nonce.
    """
    registry = jwt.JWTClaimsRegistry(
        now=int(now_s),
        leeway=LEEWAY_S,
        iss={"essential": True, "value": spec.url},
        aud={"essential": True, "value": spec.audience},
        sub={"essential": True},
        exp={"essential": True},
    )
    try:
        registry.validate({name: claims[name] for name in ("iss", "aud", "sub", "exp", "nbf", "iat") if name in claims})
    except errors.ExpiredTokenError as error:
        raise _rejected("it has expired; get a new one, or check the managers' clocks") from error
    except errors.MissingClaimError as error:
        raise _rejected("it lacks one of the claims iss, aud, sub and exp") from error
    except errors.InvalidClaimError as error:
        expected = {"iss": f"its issuer is not {spec.url}", "aud": f"its audience is not {spec.audience}"}
        hint = "; check the managers' clocks" if error.claim in ("nbf", "iat") else ""
        raise _rejected(expected.get(error.claim, f"its claim {error.claim} is not valid{hint}")) from error
    if nonce is not None and claims.get("nonce") != nonce:
        raise _rejected("its nonce belongs to another login; log in again")
    if nonce is not None and claims.get("azp", spec.audience) != spec.audience:
        raise _rejected("it was issued to another client")


def _rejected(reason: str) -> SwarmError:
    return SwarmError(Code.UNAUTHENTICATED, f"the JWT was rejected: {reason}")
