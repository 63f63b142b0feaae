"""The values of one browser login (PKCE, RFC 7636), all derived from its secret verifier.

The nonce depends on the verifier too, so a stolen authorization code is useless even if the provider ignores PKCE.
"""

from __future__ import annotations

import base64
import hashlib

from swarmpy.ids import RandomBytes


def new_verifier(random_bytes: RandomBytes) -> str:
    return _encode(random_bytes(32))


def challenge_of(verifier: str) -> str:
    return _encode(hashlib.sha256(verifier.encode(errors="replace")).digest())


def nonce_of(verifier: str) -> str:
    return challenge_of(f"nonce {verifier}")


def state_of(verifier: str) -> str:
    return challenge_of(f"state {verifier}")


def _encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()
