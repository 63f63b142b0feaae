"""Certificate issuance, for new nodes with a join token and for renewals by known nodes."""

from __future__ import annotations

import math
from dataclasses import dataclass, replace

from swarmpy.errors import node_removed, precondition
from swarmpy.manager.ca.join_tokens import check_join_token, count_use
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Node, NodeDescription, NodeSecurity, NodeSpec
from swarmpy.model.networking.mesh import MeshPhase
from swarmpy.model.states import Availability, NodeState
from swarmpy.security.identity import BACKDATE_S
from swarmpy.security.issuer import current_issuer
from swarmpy.security.names import CertificateSubject
from swarmpy.security.x509 import validity
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id


@dataclass(frozen=True)
class IssuedNodeCertificate:
    """A certificate that was just issued to a node.

    `root_pem` is the root CA that the node must trust. `issuer` is the digest of the CA that signed the certificate.
    """

    name: CertificateSubject
    cert_pem: bytes
    root_pem: bytes
    issuer: str
    is_mesh_required: bool = False
    manages_firewall: bool = False


class CertificateAuthority:
    """The cluster's CA: admits new nodes and renews certificates."""

    def __init__(self, store: Store, clock: Clock, random_bytes: RandomBytes) -> None:
        self._store = store
        self._clock = clock
        self._random_bytes = random_bytes

    def root(self) -> tuple[str, bytes]:
        """Return the cluster's id, and the root certificate that its nodes trust."""
        cluster = get_cluster(self._store.view())
        return cluster.id, cluster.root_ca.cert_pem.encode()

    async def admit(
        self,
        token: str,
        csr_pem: bytes,
        *,
        hostname: str,
        availability: Availability,
        request_id: str,
        takes_chain: bool = True,
        mesh_problem: str = "",
    ) -> IssuedNodeCertificate:
        """Create a node for the holder of `token` and return its certificate.

        Args:
            takes_chain: see `current_issuer`.
            mesh_problem: why the node cannot take part in a mesh; empty if it can.

        Raises:
            SwarmError: INVALID_ARGUMENT for a malformed token or request, PERMISSION_DENIED for a wrong,
                expired or used-up token; FAILED_PRECONDITION if the cluster has a mesh and the node a `mesh_problem`.
        """
        cluster = get_cluster(self._store.view())
        now_s = self._clock.now()
        accepted = check_join_token(self._store.view(), cluster, token, now_s)
        if mesh_problem and cluster.spec.mesh is not None:
            is_alone = len(self._store.view().all(NODES)) == 1
            opt_out = (
                "; or, for unencrypted traffic between nodes, run `swarmpy swarm update --mesh=false` on the manager"
            )
            raise precondition(f"this node cannot join the swarm's mesh: {mesh_problem}{opt_out if is_alone else ''}")
        role = accepted.role
        new_node_id = new_id(self._random_bytes)
        # Sign before writing the row, so that an invalid CSR leaves nothing behind.
        issued = self._issue(cluster, csr_pem, CertificateSubject(cluster.id, new_node_id, role), takes_chain)

        def change(tx: Transaction) -> str:
            count_use(tx, accepted, now_s)
            node = Node(
                id=new_node_id,
                spec=NodeSpec(role=role, availability=availability),
                description=NodeDescription(hostname=hostname),
                state=NodeState.DOWN,
                message="joined, but not connected yet",
                created_at=now_s,
                updated_at=now_s,
                spec_revision=tx.revision,
                security=_initial_security(cluster, issued),
            )
            return tx.create(NODES, node).id

        # A retry does not count as a use of the token, so the id includes the token: a caller must not replay a request
        # that was made with another token.
        node_id = await self._store.update(change, request_id=request_id + accepted.row_id)
        issued = self._issue(cluster, csr_pem, CertificateSubject(cluster.id, node_id, role), takes_chain)
        is_mesh_required = cluster.spec.mesh is not None and cluster.mesh_status.phase is not MeshPhase.PREPARING
        return replace(issued, is_mesh_required=is_mesh_required, manages_firewall=bool(cluster.spec.firewall))

    def renew(self, holder: CertificateSubject, csr_pem: bytes, *, takes_chain: bool = True) -> IssuedNodeCertificate:
        """Issue a new certificate to a node. Raises NODE_REMOVED if it is no longer in the cluster."""
        node = self._store.view().get(NODES, holder.node_id)
        cluster = get_cluster(self._store.view())
        if node is None or holder.cluster_id != cluster.id:
            raise node_removed()
        # An outdated node must be able to renew its certificate. It may derive the time of issue from the start time,
        # and would renew again and again if that were backdated further.
        backdate_s = BACKDATE_S if node.description.is_outdated else math.inf
        name = CertificateSubject(cluster.id, node.id, node.role)
        return self._issue(cluster, csr_pem, name, takes_chain, backdate_s)

    def _issue(
        self,
        cluster: Cluster,
        csr_pem: bytes,
        name: CertificateSubject,
        takes_chain: bool,
        backdate_s: float = math.inf,
    ) -> IssuedNodeCertificate:
        issuer = current_issuer(cluster.root_ca, takes_chain=takes_chain)
        lifetime_s = cluster.spec.node_cert_expiry_s
        cert_pem = issuer.issue_certificate(
            csr_pem, name, now_s=self._clock.now(), lifetime_s=lifetime_s, backdate_s=backdate_s
        )
        return IssuedNodeCertificate(name, cert_pem, cluster.root_ca.cert_pem.encode(), issuer.digest)


def _initial_security(cluster: Cluster, issued: IssuedNodeCertificate) -> NodeSecurity:
    """Return the certificate status of a newly admitted node, matching what the node will report itself."""
    return NodeSecurity(issuer=issued.issuer, trusted=cluster.root_ca.digest, expires_at=validity(issued.cert_pem)[1])
