"""gRPC mutual TLS credentials built from a node's identity."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

import grpc

if TYPE_CHECKING:
    from swarmpy.security.identity import Identity  # the CLI imports this package but has no identity


def client_credentials(identity: Identity) -> grpc.ChannelCredentials:
    """Return the credentials with which this node connects to other nodes of its cluster."""
    return grpc.ssl_channel_credentials(
        root_certificates=identity.root_pem,
        private_key=identity.key_pem,
        certificate_chain=identity.cert_pem,
    )


def live_server_credentials(current: Callable[[], Identity]) -> grpc.ServerCredentials:
    """Return server credentials that pick up renewed certificates by calling `current` at every handshake."""
    served = current()

    def renewed() -> grpc.ServerCertificateConfiguration | None:
        nonlocal served
        identity = current()
        if identity is served:
            return None
        served = identity
        return _certificate_configuration(identity)

    return grpc.dynamic_ssl_server_credentials(
        _certificate_configuration(served),
        renewed,  # type: ignore[arg-type]  # the stubs omit None, which keeps the certificate
        require_client_authentication=True,
    )


def _certificate_configuration(identity: Identity) -> grpc.ServerCertificateConfiguration:
    return grpc.ssl_server_certificate_configuration(
        [(identity.key_pem, identity.cert_pem)], root_certificates=identity.root_pem
    )
