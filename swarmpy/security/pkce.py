"""The values of one browser login (PKCE, RFC 7636), all derived from its secret verifier.

The nonce depends on the verifier too, so a stolen authorization code is useless even if the provider ignores PKCE.
"""

from __future__ import annotations

import base64
import hashlib
import re

from swarmpy.util.ids import RandomBytes


def new_verifier(random_bytes: RandomBytes) -> str:
    return _encode(random_bytes(32))


def is_verifier(text: str) -> bool:
    """Return whether `text` is a well-formed PKCE code verifier.

    An empty verifier must be rejected, because an identity provider may take it to mean that PKCE is not used.
    """
    return re.fullmatch(r"[A-Za-z0-9._~-]{43,128}", text) is not None


def challenge_of(verifier: str) -> str:
    return _encode(hashlib.sha256(verifier.encode(errors="replace")).digest())


def nonce_of(verifier: str) -> str:
    return challenge_of(f"nonce {verifier}")


def state_of(verifier: str) -> str:
    return challenge_of(f"state {verifier}")


def _encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()
