"""Definitions shared by clients and the gateway, the server on the port that remote users connect to."""

from __future__ import annotations

from typing import Final

import msgspec

AUTHORIZATION_KEY: Final = "authorization"
BEARER: Final = "Bearer "
MAX_USER_REQUEST_BYTES: Final = 8 * 1024 * 1024
HELLO_PROTOCOL: Final = "swarmpy-hello/1"
"""The ALPN protocol in which the server sends one `Hello` as a line of JSON, and closes the connection."""


class Hello(msgspec.Struct, frozen=True):
    """The server's greeting, which a client reads before it can verify the server.

    The client trusts `root_pem` only if its digest matches the digest that the client has pinned.
    """

    root_pem: str
    has_quorum: bool
