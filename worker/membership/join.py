"""The client side of the join protocol, which exchanges a join token for a verified identity."""

from __future__ import annotations

import asyncio
import os
import ssl
import time
from datetime import UTC, datetime
from typing import Final

from swarmpy.api.v1 import node_pb2 as pb
from swarmpy.api.v1 import types_pb2
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.base import Model
from swarmpy.model.states import Availability, NodeRole
from swarmpy.rpc.bootstrap import read_frame, write_frame
from swarmpy.security.names import role_name
from swarmpy.security.tls_client import client_context
from swarmpy.security.tokens import JoinToken, parse_token, root_digest
from swarmpy.util.addresses import Address

CALL_DEADLINE_S: Final = 10.0
_VALIDITY_ERRORS: Final = frozenset({9, 10})  # OpenSSL's X509_V_ERR_CERT_NOT_YET_VALID and _HAS_EXPIRED


class JoinResult(Model, frozen=True):
    """The result of a successful join: the node's ID, role, key and certificates."""

    cluster_id: str
    node_id: str
    role: NodeRole
    key_pem: bytes
    cert_pem: bytes
    root_pem: bytes
    issued_at: float
    expires_at: float
    issuer: str = ""
    is_mesh_required: bool = False
    valid_from: float | None = None
    manages_firewall: bool = False


async def request_join(
    address: Address,
    token_text: str,
    *,
    hostname: str,
    availability: Availability,
    request_id: str,
    mesh_problem: str = "",
    deadline_s: float = CALL_DEADLINE_S,
) -> JoinResult:
    """Join the cluster through the manager's bootstrap endpoint at `address`.

    The root CA is checked against the token's digest before the token's secret is sent. The second connection is
    verified with that root.

    Args:
        mesh_problem: why this node cannot take part in a WireGuard mesh. If it is set, a cluster with a mesh refuses
            the node.
        deadline_s: the timeout for each of the two calls.

    Raises:
        SwarmError: INVALID_ARGUMENT for a malformed token; PERMISSION_DENIED for a wrong one; UNAVAILABLE if there is
            no response; FAILED_PRECONDITION if the server is not a manager of that cluster.
    """
    # Imported lazily: it takes 12 MB that a running node does not need.
    from swarmpy.security.x509 import check_issued, new_csr_pem, new_key_pem, valid_from, validity

    token = parse_token(token_text)
    cluster_id, root_pem = await _fetch_root(address, token, deadline_s)
    key_pem = new_key_pem()
    request = pb.BootstrapRequest(
        issue_certificate=pb.IssueCertificateRequest(
            request_id=request_id,
            token=str(token),
            csr_pem=new_csr_pem(key_pem),
            hostname=hostname,
            availability=types_pb2.Availability.Name(int(availability)),  # type: ignore[arg-type]  # the values match
            takes_chain=True,
            mesh_problem=mesh_problem,
        )
    )
    server_name = role_name(cluster_id, NodeRole.MANAGER)
    issued = (await _call(address, _verified_context(root_pem), server_name, request, deadline_s)).certificate
    check_issued(issued.certificate_pem, root_pem, key_pem)
    issued_at, expires_at = validity(issued.certificate_pem)
    return JoinResult(
        cluster_id=cluster_id,
        node_id=issued.node_id,
        role=NodeRole(issued.role),
        key_pem=key_pem,
        cert_pem=issued.certificate_pem,
        root_pem=root_pem,
        valid_from=valid_from(issued.certificate_pem),
        issued_at=issued_at,
        expires_at=expires_at,
        issuer=issued.issuer,
        is_mesh_required=issued.is_mesh_required,
        manages_firewall=issued.manages_firewall,
    )


async def _fetch_root(address: Address, token: JoinToken, deadline_s: float) -> tuple[str, bytes]:
    """Fetch the cluster's ID and root certificate, and check the root against the token's digest."""
    # Imported lazily to save memory.
    from swarmpy.security.x509 import read_cluster_id

    request = pb.BootstrapRequest(get_root=pb.GetRootRequest())
    found = (await _call(address, _unverified_context(), None, request, deadline_s)).root
    if root_digest(found.root_pem) != token.digest:
        raise SwarmError(
            Code.PERMISSION_DENIED,
            f"the token is not for the cluster at {address}, or predates the rotation of its root certificate; get "
            "the current token there with `swarmpy swarm join-token worker`",
        )
    # Prefer the cluster ID that the server reports, because a user-supplied root certificate does not contain one.
    # This is safe: a false ID would fail TLS verification later.
    is_reported = found.cluster_id.isascii() and found.cluster_id.isalnum()
    return (found.cluster_id if is_reported else read_cluster_id(found.root_pem)), found.root_pem


def tls_error(address: Address, error: ssl.SSLError, now: float) -> SwarmError:
    """Return the error for a failed TLS handshake with a manager's address."""
    if isinstance(error, ssl.SSLCertVerificationError) and error.verify_code in _VALIDITY_ERRORS:
        clock = datetime.fromtimestamp(now, UTC).strftime("%Y-%m-%d %H:%M")
        return precondition(
            f"the certificate of {address} is not valid at {clock} UTC, the current time on this machine; check the "
            "clocks of both machines"
        )
    return precondition(f"{address} is not a swarm manager of the token's cluster (TLS handshake failed)")


async def _call(
    address: Address,
    context: ssl.SSLContext,
    server_name: str | None,
    request: pb.BootstrapRequest,
    deadline_s: float,
) -> pb.BootstrapResponse:
    try:
        async with asyncio.timeout(deadline_s):
            response = await _exchange(address, context, server_name, request)
    except TimeoutError as error:
        # Not retryable, so that a user who mistyped the address does not wait for a minute.
        raise SwarmError(
            Code.UNAVAILABLE,
            f"its port for joining, {address}, did not respond within {deadline_s:g} s: is it a swarm manager?",
            retryable=False,
        ) from error
    except ssl.SSLError as error:
        raise tls_error(address, error, time.time()) from error
    except OSError as error:
        raise SwarmError(
            Code.UNAVAILABLE,
            f"its port for joining, {address}, is unreachable ({_reason(error)}); give the address of a manager, "
            "not of a worker. A manager listens only on the address that `swarmpy swarm join-token worker` "
            "prints; to move it to another network, restart its swarmpyd with `--addr ADDRESS` in SWARMPYD_OPTIONS in "
            "/etc/default/swarmpyd",
            retryable=False,
        ) from error
    if response.HasField("error"):
        code = Code(response.error.code) if response.error.code in {c.value for c in Code} else Code.INTERNAL
        raise SwarmError(code, response.error.message)
    return response


async def _exchange(
    address: Address, context: ssl.SSLContext, server_name: str | None, request: pb.BootstrapRequest
) -> pb.BootstrapResponse:
    reader, writer = await asyncio.open_connection(
        address.host, address.port, ssl=context, server_hostname=server_name or address.host
    )
    try:
        await write_frame(writer, request)
        return await read_frame(reader, pb.BootstrapResponse)
    except SwarmError as error:
        raise SwarmError(
            Code.FAILED_PRECONDITION, f"{address} is not a swarm manager: it sent an unexpected response"
        ) from error
    finally:
        writer.transport.abort()


def _reason(error: OSError) -> str:
    """Return the system's error text for the errno, because asyncio overwrites `strerror`."""
    if error.errno is None or error.errno <= 0:
        return error.strerror or str(error) or "the connection was closed"  # for example, a DNS failure
    return os.strerror(error.errno).lower()


def _unverified_context() -> ssl.SSLContext:
    """Return a non-verifying TLS context for fetching the root CA, which is checked against the token instead."""
    context = client_context(verify=False)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    return context


def _verified_context(root_pem: bytes) -> ssl.SSLContext:
    context = client_context(ca_pem=root_pem.decode("ascii"))
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    return context
