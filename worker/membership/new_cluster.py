"""Cluster creation: the first manager's identity and the initial rows of its store."""

from __future__ import annotations

from dataclasses import dataclass

import msgspec

from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec, JoinTokens, RootCA
from swarmpy.model.cluster.node import ManagerStatus, Node, NodeDescription, NodeSpec
from swarmpy.model.cluster.seed import ClusterSeed
from swarmpy.model.networking.mesh import MeshStatus
from swarmpy.model.states import Availability, Defaults, NodeRole, NodeState
from swarmpy.security.identity import Identity
from swarmpy.security.names import CertificateSubject
from swarmpy.security.tokens import new_token, root_digest
from swarmpy.security.unlock_key import new_unlock_key
from swarmpy.util.addresses import is_ip_address, is_private_address, parse_address
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id


@dataclass(frozen=True)
class NewClusterState:
    """The first manager's identity and the initial state of a new cluster."""

    identity: Identity
    seed: ClusterSeed


def _with_new_defaults(spec: ClusterSpec) -> ClusterSpec:
    """Set the defaults of a new cluster. In a stored spec, an unset field stands for the behavior before it existed."""
    if not spec.defaults:
        spec = msgspec.structs.replace(spec, defaults=Defaults.SAFE)
    if spec.edge.large_headers is None:
        spec = msgspec.structs.replace(spec, edge=msgspec.structs.replace(spec.edge, large_headers=False))
    return spec


def _mesh_status(spec: ClusterSpec, advertise_addr: str, *, is_declined: bool) -> MeshStatus:
    if spec.mesh is None:
        return MeshStatus(is_declined=is_declined)
    host = parse_address(advertise_addr, "the advertised address").host
    return MeshStatus(is_on_private_network=is_ip_address(host) and is_private_address(host))


def create_cluster_state(
    *,
    clock: Clock,
    random_bytes: RandomBytes,
    spec: ClusterSpec,
    availability: Availability,
    hostname: str,
    advertise_addr: str,
    listen_addr: str,
    node_addr: str,
    feature_level: int = features.LEVEL,
    declines_mesh: bool = False,
) -> NewClusterState:
    """Generate a new cluster's root CA, join tokens and first manager identity, without storing anything."""
    # Imported lazily: it takes 12 MB that a running node does not need.
    from swarmpy.security.x509 import issue, new_csr_pem, new_key_pem, new_root

    now_s = clock.now()
    name = CertificateSubject(new_id(random_bytes), new_id(random_bytes), NodeRole.MANAGER)
    root = new_root(name.cluster_id, now_s=now_s)
    key_pem = new_key_pem()
    cert_pem = issue(root, new_csr_pem(key_pem), name, now_s=now_s, lifetime_s=spec.node_cert_expiry_s)
    digest = root_digest(root.cert_pem)
    cluster = Cluster(
        id=name.cluster_id,
        spec=_with_new_defaults(spec),
        created_at=now_s,
        updated_at=now_s,
        root_ca=RootCA(cert_pem=root.cert_pem.decode(), key_pem=root.key_pem.decode(), digest=digest),
        join_tokens=JoinTokens(worker=new_token(digest, random_bytes), manager=new_token(digest, random_bytes)),
        feature_level=feature_level,
        unlock_key=new_unlock_key(random_bytes) if spec.autolock else "",
        mesh_status=_mesh_status(spec, advertise_addr, is_declined=declines_mesh),
    )
    node = Node(
        id=name.node_id,
        spec=NodeSpec(role=NodeRole.MANAGER, availability=availability),
        description=NodeDescription(hostname=hostname),
        state=NodeState.DOWN,
        message="it has not connected yet",
        created_at=now_s,
        updated_at=now_s,
        manager=ManagerStatus(raft_id=1, addr=advertise_addr, leader=True, reachable=True, feature_level=feature_level),
    )
    identity = Identity(
        cluster_id=name.cluster_id,
        node_id=name.node_id,
        role=NodeRole.MANAGER,
        key_pem=key_pem,
        cert_pem=cert_pem,
        root_pem=root.cert_pem,
        managers=(advertise_addr,),
        advertise_addr=advertise_addr,
        listen_addr=listen_addr,
        node_addr=node_addr,
        valid_from=0.0,
        issued_at=now_s,
        expires_at=now_s + spec.node_cert_expiry_s,
    )
    return NewClusterState(identity, ClusterSeed(cluster=cluster, node=node))


def restored_identity(
    cluster: Cluster,
    *,
    clock: Clock,
    random_bytes: RandomBytes,
    advertise_addr: str,
    listen_addr: str,
    node_addr: str,
) -> Identity:
    """Generate a manager identity for a cluster that is being restored, signed by that cluster's root CA."""
    # Imported lazily to save memory.
    from swarmpy.security.issuer import current_issuer
    from swarmpy.security.x509 import new_csr_pem, new_key_pem

    now_s, lifetime_s = clock.now(), cluster.spec.node_cert_expiry_s
    name = CertificateSubject(cluster.id, new_id(random_bytes), NodeRole.MANAGER)
    issuer, key_pem = current_issuer(cluster.root_ca), new_key_pem()
    return Identity(
        cluster_id=name.cluster_id,
        node_id=name.node_id,
        role=NodeRole.MANAGER,
        key_pem=key_pem,
        cert_pem=issuer.issue_certificate(new_csr_pem(key_pem), name, now_s=now_s, lifetime_s=lifetime_s),
        root_pem=cluster.root_ca.cert_pem.encode(),
        managers=(advertise_addr,),
        advertise_addr=advertise_addr,
        listen_addr=listen_addr,
        node_addr=node_addr,
        valid_from=0.0,
        issued_at=now_s,
        expires_at=now_s + lifetime_s,
        issuer=issuer.digest,
    )
