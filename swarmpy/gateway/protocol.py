"""The messages that a manager writes to its gateway's standard input, one JSON document per line."""

from __future__ import annotations

from typing import Final

import msgspec

from swarmpy.model.cluster.node import NodeDescription

UPDATE_INTERVAL_S: Final = 1.0
"""The longest pause between two updates of a working manager."""


class GatewaySettings(msgspec.Struct, frozen=True):
    """The gateway's TLS material, and what it reports about its node."""

    root_pem: str
    cert_and_key_pem: str
    cluster_id: str
    node_id: str
    addr: str
    description: NodeDescription


class GatewayUpdate(msgspec.Struct, frozen=True):
    """A change of the gateway's state.

    `credentials` maps the digests of tokens to their expiry (0: never). In an update that has `settings`, it lists all
    tokens. In other updates it lists only new tokens, and `revoked` lists the tokens that are gone.
    """

    has_quorum: bool
    settings: GatewaySettings | None = None
    credentials: dict[str, float] = {}
    revoked: tuple[str, ...] = ()
