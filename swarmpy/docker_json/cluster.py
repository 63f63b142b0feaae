"""Conversion of swarm settings to and from Docker's JSON, and the `TLSInfo` of the cluster and its nodes."""

from __future__ import annotations

import base64
from collections.abc import Sequence
from typing import Final

import msgspec

from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.fragments import Document, to_nanoseconds
from swarmpy.docker_json.timestamps import format_timestamp_or_zero
from swarmpy.errors import not_supported
from swarmpy.model.cluster.cluster import DEFAULT_ADDR_POOL, Cluster, ClusterSpec
from swarmpy.model.cluster.node import NodeSecurity
from swarmpy.model.reports.results import RootCertificate
from swarmpy.util.template.optional_fields import OmitEmptyDocument, sorted_by_key

_FIXED_RAFT_SETTINGS: Final = {"LogEntriesForSlowFollowers": 500, "ElectionTick": 10, "HeartbeatTick": 1}
"""Raft settings that clients expect to see but that cannot be changed."""
DATA_PATH_PORT: Final = 4789
"""The default port for overlay network traffic between nodes."""


def cluster_document(cluster: Cluster, roots: Sequence[RootCertificate] = ()) -> Document:
    """Return the swarm's document; `roots` are its root CA certificates."""
    spec = cluster.spec
    mesh = spec.mesh and {
        "Range": spec.mesh.address_range,
        "Port": spec.mesh.port,
        "State": cluster.mesh_status.phase.value,
    }
    return {
        "ID": cluster.id,
        "Version": {"Index": cluster.version},
        "CreatedAt": format_timestamp_or_zero(cluster.created_at),
        "UpdatedAt": format_timestamp_or_zero(cluster.updated_at),
        "Spec": {
            "Name": spec.name,
            "Labels": sorted_by_key(spec.labels),
            "Orchestration": {"TaskHistoryRetentionLimit": spec.task_history_limit},
            "Raft": {
                "SnapshotInterval": spec.snapshot_interval,
                "KeepOldSnapshots": spec.keep_old_snapshots,
                **_FIXED_RAFT_SETTINGS,
            },
            "Dispatcher": {"HeartbeatPeriod": to_nanoseconds(spec.heartbeat_period_s)},
            "CAConfig": OmitEmptyDocument(
                {"NodeCertExpiry": to_nanoseconds(spec.node_cert_expiry_s)}, ForceRotate=cluster.root_ca.rotations
            ),
            "TaskDefaults": {},
            "EncryptionConfig": {"AutoLockManagers": spec.autolock},
        },
        "TLSInfo": cluster_tls(roots),
        "RootRotationInProgress": cluster.root_ca.next is not None,
        "DataPathPort": spec.data_path_port or DATA_PATH_PORT,
        "DefaultAddrPool": list(spec.default_addr_pools or (DEFAULT_ADDR_POOL,)),
        "SubnetSize": spec.default_addr_mask,
        **({"Mesh": mesh} if mesh else {}),
    }


def parse_cluster_spec(body: JsonObject, before: ClusterSpec) -> ClusterSpec:
    """Apply a swarm spec from a request to `before`. Omitted fields, and most that are 0, keep their values.

    Raises:
        SwarmError: NOT_SUPPORTED, the request changes a fixed Raft setting.
    """
    raft, dispatcher = body.get_object("Raft"), body.get_object("Dispatcher")
    for name, value in _FIXED_RAFT_SETTINGS.items():
        if raft.get_int(name) not in (0, value):
            raise not_supported(f"a value other than {value} for Raft.{name}")
    history = body.get_object("Orchestration")
    return msgspec.structs.replace(
        before,
        labels=body.get_string_map("Labels") if body.has("Labels") else before.labels,
        task_history_limit=history.get_int("TaskHistoryRetentionLimit", before.task_history_limit),
        snapshot_interval=raft.get_int("SnapshotInterval") or before.snapshot_interval,
        keep_old_snapshots=raft.get_int("KeepOldSnapshots", before.keep_old_snapshots),
        heartbeat_period_s=dispatcher.get_seconds("HeartbeatPeriod") or before.heartbeat_period_s,
        node_cert_expiry_s=body.get_object("CAConfig").get_seconds("NodeCertExpiry") or before.node_cert_expiry_s,
        autolock=body.get_object("EncryptionConfig").get_bool("AutoLockManagers", default=before.autolock),
    )


def cluster_tls(roots: Sequence[RootCertificate]) -> Document:
    """Return the cluster's `TLSInfo`. The first root CA in the list is the trusted one, and the last is the issuer."""
    return _tls_document(roots[0] if roots else None, roots[-1] if roots else None)


def node_tls(security: NodeSecurity | None, roots: Sequence[RootCertificate]) -> Document:
    """Return a node's `TLSInfo`. Fields are empty if the node has not reported them or their root no longer exists."""
    known = {root.digest: root for root in roots}
    if security is None:
        return _tls_document(None, None)
    return _tls_document(known.get(security.trusted), known.get(security.issuer))


def _tls_document(trusted: RootCertificate | None, issuer: RootCertificate | None) -> Document:
    return {
        "TrustRoot": trusted.cert_pem if trusted is not None else "",
        "CertIssuerSubject": base64.b64encode(issuer.subject).decode() if issuer is not None else "",
        "CertIssuerPublicKey": base64.b64encode(issuer.public_key).decode() if issuer is not None else "",
    }
