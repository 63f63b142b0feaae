"""The names in a node's certificate, which encode its cluster, role and node ID.

A client overrides the TLS target name with one of these, so that TLS verifies role and cluster regardless of the peer's
current address.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from swarmpy.model.states import NodeRole, enum_name

USER_PORT_NAME: Final = "user-port.swarmpy"
"""The name that clients verify on the user port. No node's certificate has it."""


@dataclass(frozen=True, slots=True)
class CertificateSubject:
    """The identity of a certificate's holder."""

    cluster_id: str
    node_id: str
    role: NodeRole


def role_name(cluster_id: str, role: NodeRole) -> str:
    """Return the DNS name shared by all nodes of a role in a cluster: `manager.<cluster>.swarmpy`."""
    return f"{enum_name(role)}.{cluster_id}.swarmpy"


def node_name(name: CertificateSubject) -> str:
    """Return the DNS name unique to one node: `<node>.manager.<cluster>.swarmpy`."""
    return f"{name.node_id}.{role_name(name.cluster_id, name.role)}"


def spiffe_uri(name: CertificateSubject) -> str:
    return f"spiffe://{name.cluster_id}.swarmpy/{enum_name(name.role)}/{name.node_id}"


def parse_uri(uri: str) -> CertificateSubject | None:
    """Parse a swarmpy SPIFFE URI; return None for any other URI."""
    prefix, suffix = "spiffe://", ".swarmpy"
    domain, _, path = uri.removeprefix(prefix).partition("/")
    role, _, node_id = path.partition("/")
    roles = {enum_name(r): r for r in NodeRole}
    if not uri.startswith(prefix) or not domain.endswith(suffix) or role not in roles or not node_id:
        return None
    return CertificateSubject(domain.removesuffix(suffix), node_id, roles[role])


def from_alternative_names(names: Iterable[bytes | str]) -> CertificateSubject | None:
    """Return the node identity in a verified certificate's subject alternative names, or None."""
    for name in names:
        found = parse_uri(name.decode("ascii", "replace") if isinstance(name, bytes) else name)
        if found is not None:
            return found
    return None
