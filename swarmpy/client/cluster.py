"""Client calls for cluster settings, join tokens, certificates and unlock keys."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from typing import TYPE_CHECKING, Any, Final

import msgspec

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import types_pb2
from swarmpy.client.call import Caller
from swarmpy.client.results import (
    ClusterInfo,
    Consensus,
    ConsensusMember,
    FormerUnlockKey,
    RootCertificate,
    Tokens,
    UnlockKeys,
)
from swarmpy.model.alerts.issues import ClusterIssue
from swarmpy.model.base import Model
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec, JoinTokens
from swarmpy.model.networking.mesh import MeshImpact, MeshSpec
from swarmpy.model.states import NodeRole
from swarmpy.rpc.convert import fill, from_proto
from swarmpy.security.tokens import new_token
from swarmpy.util.digest import hex_digest

if TYPE_CHECKING:
    from swarmpy.api.v1.control_pb2_grpc import ControlAsyncStub  # exists only in the type stubs

_DNS_TEST_TIMEOUT_S: Final = 60.0


class ClusterCalls:
    """Cluster operations, available as `client.cluster`."""

    def __init__(self, stub: ControlAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def get(self, *, timeout_s: float | None = None) -> ClusterInfo:
        """Return the cluster, without its secrets, and the leader's address."""
        response = await self._call(self._stub.GetCluster, pb.GetClusterRequest(), timeout_s)
        roots = tuple(
            RootCertificate(
                digest=root.digest, cert_pem=root.cert_pem, subject=root.subject, public_key=root.public_key
            )
            for root in response.roots
        )
        return ClusterInfo(cluster=from_proto(response.cluster, Cluster), leader_addr=response.leader_addr, roots=roots)

    async def update(self, cluster: Cluster, spec: ClusterSpec, *, timeout_s: float | None = None) -> Cluster:
        """Replace the cluster's settings. `cluster` is the object as last read.

        Raises:
            SwarmError: OUT_OF_SEQUENCE if the settings have changed since then; FAILED_PRECONDITION if a new DNS
                provider fails its test.
        """
        request = pb.UpdateClusterRequest(request_id=self._call.request_id(), version=cluster.version)
        fill(request.spec, spec)
        # Managers take a client that leaves out these fields for an old one, which does not know them.
        for settings in (request.spec.logs, request.spec.edge.acme_dns, request.spec.edge.proxy_protocol):
            settings.SetInParent()
        if spec.edge.acme_dns.provider and spec.edge.acme_dns != cluster.spec.edge.acme_dns:
            timeout_s = timeout_s or _DNS_TEST_TIMEOUT_S
        response = await self._call(self._stub.UpdateCluster, request, timeout_s)
        return from_proto(response.cluster, Cluster)

    async def accept_older_state(self, *, force: bool = False, timeout_s: float | None = None) -> Cluster:
        """End the halt of a swarm whose nodes have seen newer state than its managers, by giving that state up.

        Raises:
            SwarmError: FAILED_PRECONDITION if the swarm is not halted; or, without `force`, if a node that may have
                newer data is not connected.
        """
        request = pb.UpdateClusterRequest(request_id=self._call.request_id(), accept_older_state=True, force=force)
        return from_proto((await self._call(self._stub.UpdateCluster, request, timeout_s)).cluster, Cluster)

    async def end_drill(self, *, timeout_s: float | None = None) -> Cluster:
        """Let a swarm that was restored as a drill run its schedules, and let its tasks reach the outside."""
        request = pb.UpdateClusterRequest(request_id=self._call.request_id(), end_drill=True)
        return from_proto((await self._call(self._stub.UpdateCluster, request, timeout_s)).cluster, Cluster)

    async def end_isolation(self, stack: str, *, timeout_s: float | None = None) -> Cluster:
        """Let a stack that has got another stack's data reach the outside again."""
        request = pb.UpdateClusterRequest(request_id=self._call.request_id(), end_isolation=stack)
        return from_proto((await self._call(self._stub.UpdateCluster, request, timeout_s)).cluster, Cluster)

    async def check_mesh(self, spec: MeshSpec, *, force: bool = False, timeout_s: float | None = None) -> MeshImpact:
        """Return what `convert_to_mesh` would interrupt, or raise the error with which it would refuse."""
        request = pb.GetMeshImpactRequest(force=force)
        fill(request.mesh, spec)
        return from_proto(await self._call(self._stub.GetMeshImpact, request, timeout_s), MeshImpact)

    async def convert_to_mesh(self, spec: MeshSpec, *, force: bool = False, timeout_s: float | None = None) -> None:
        """Have the managers move the swarm onto a WireGuard mesh, which replaces all tasks.

        `Cluster.mesh_status` and `Node.mesh` show the progress. Repeating the call does no harm.

        Args:
            force: stop a member (a replica with its own volume) even while other members of its service are missing.
        """
        request = pb.ConvertToMeshRequest(request_id=self._call.request_id(), force=force)
        fill(request.mesh, spec)
        await self._call(self._stub.ConvertToMesh, request, timeout_s)

    async def decline_mesh(self, *, timeout_s: float | None = None) -> Cluster:
        """Leave the traffic between nodes unencrypted, and end the issue `mesh_missing`.

        A mesh that is on is turned off, which replaces the tasks that have ports. That needs a swarm of one node.
        """
        request = pb.UpdateClusterRequest(request_id=self._call.request_id(), decline_mesh=True)
        return from_proto((await self._call(self._stub.UpdateCluster, request, timeout_s)).cluster, Cluster)

    async def consensus(self, *, timeout_s: float | None = None) -> Consensus:
        """Return the Raft status as seen by this node's manager. Needs no quorum."""
        response = await self._call(self._stub.GetConsensus, pb.GetConsensusRequest(), timeout_s)
        members = tuple(ConsensusMember(**_struct_fields(member, ConsensusMember)) for member in response.members)
        return Consensus(**_struct_fields(response, Consensus), members=members)

    async def issues(self, *, timeout_s: float | None = None) -> list[ClusterIssue]:
        """Return what is wrong right now, most severe first (at most 2,000 issues).

        If the client was created with `stale=True`, the call needs no leader, but disk usage is then not checked.
        """
        request = pb.ListIssuesRequest(client_time=self._call.clock.now())
        response = await self._call(self._stub.ListIssues, request, timeout_s)
        return [from_proto(issue, ClusterIssue) for issue in response.issues]

    def save_snapshot(self) -> AsyncGenerator[bytes]:
        """Yield a snapshot file of the current state in chunks. It contains the cluster's keys."""
        return self._call.stream(lambda: self._stub.SaveSnapshot(pb.SaveSnapshotRequest()), lambda piece: piece.chunk)

    async def join_tokens(self, *, timeout_s: float | None = None) -> Tokens:
        """Return both join tokens and the address to join."""
        response = await self._call(self._stub.GetJoinTokens, pb.GetJoinTokensRequest(), timeout_s)
        return _to_tokens(response)

    async def rotate_join_token(self, role: NodeRole, *, timeout_s: float | None = None) -> Tokens:
        """Replace the join token for `role`. The old token stops working, and so do the role's limited tokens."""
        request = pb.RotateJoinTokenRequest(request_id=self._call.request_id(), role=types_pb2.NodeRole.ValueType(role))
        return _to_tokens(await self._call(self._stub.RotateJoinToken, request, timeout_s))

    async def create_join_token(
        self, role: NodeRole, *, ttl_s: float = 0.0, uses: int = 0, timeout_s: float | None = None
    ) -> tuple[str, str]:
        """Create a join token with a time or use limit. Return the token and the address to join.

        The token cannot be retrieved again later.

        Args:
            ttl_s: its lifetime; 0 is unlimited.
            uses: how many nodes it admits; 0 is unlimited. At least one of the two limits is required.
        """
        cluster = (await self.get(timeout_s=timeout_s)).cluster
        token = new_token(cluster.root_ca.digest, self._call.random_bytes)
        request = pb.AddJoinTokenRequest(
            request_id=self._call.request_id(),
            role=types_pb2.NodeRole.ValueType(role),
            sha256=hex_digest(token),
            ttl_s=ttl_s,
            uses=uses,
        )
        return token, (await self._call(self._stub.AddJoinToken, request, timeout_s)).addr

    async def rotate_root(
        self,
        *,
        cert_pem: str = "",
        key_pem: str = "",
        node_cert_expiry_s: float = 0.0,
        rotations: int = 0,
        timeout_s: float | None = None,
        disconnect_users: bool = False,
    ) -> str:
        """Start a root CA rotation and return the new root's digest. Nodes follow automatically.

        Args:
            cert_pem, key_pem: a custom root CA; if empty, the cluster generates one.
            node_cert_expiry_s: the new validity period of node certificates; 0 leaves it unchanged.
            rotations: the new value of the rotation counter, by which a client recognizes its rotation; 0 increments
                it.
            disconnect_users: confirms that all users' tokens and client certificates may stop working. It is required
                if any such credential exists, or if the managers' TLS port for users is open.
        """
        request = pb.RotateRootRequest(
            request_id=self._call.request_id(),
            cert_pem=cert_pem,
            key_pem=key_pem,
            node_cert_expiry_s=node_cert_expiry_s,
            rotations=rotations,
            disconnect_users=disconnect_users,
        )
        response = await self._call(self._stub.RotateRoot, request, timeout_s)
        return response.digest

    async def unlock_keys(self, *, timeout_s: float | None = None) -> UnlockKeys:
        """Return the keys that unlock restarted managers."""
        return _to_unlock_keys(await self._call(self._stub.GetUnlockKey, pb.GetUnlockKeyRequest(), timeout_s))

    async def rotate_unlock_key(self, *, timeout_s: float | None = None) -> UnlockKeys:
        """Replace the unlock key. Offline managers keep the previous key until they return."""
        request = pb.RotateUnlockKeyRequest(request_id=self._call.request_id())
        return _to_unlock_keys(await self._call(self._stub.RotateUnlockKey, request, timeout_s))


def _to_unlock_keys(response: pb.GetUnlockKeyResponse) -> UnlockKeys:
    former = tuple(
        FormerUnlockKey(unlock_key=former.unlock_key, nodes=tuple(former.nodes)) for former in response.former
    )
    return UnlockKeys(unlock_key=response.unlock_key, former=former)


def _struct_fields(message: Any, struct_type: type[Model]) -> dict[str, Any]:
    """Return the message's values for the struct's fields, except `members`. Unset optional fields are None."""
    names = [field.name for field in msgspec.structs.fields(struct_type) if field.name != "members"]
    absent = {f.name for f in message.DESCRIPTOR.fields if f.has_presence and not message.HasField(f.name)}
    return {name: None if name in absent else getattr(message, name) for name in names}


def _to_tokens(response: pb.GetJoinTokensResponse) -> Tokens:
    return Tokens(tokens=from_proto(response.tokens, JoinTokens), addr=response.addr)
