"""The fake cluster's root CA and unlock key RPCs."""

from __future__ import annotations

from typing import Any

import msgspec

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import precondition
from swarmpy.manager.mesh.requests import declined
from swarmpy.model.cluster.cluster import ClusterSpec, RootCA
from swarmpy.model.cluster.node import NodeMesh, NodeSecurity
from swarmpy.model.networking.mesh import (
    MeshDriver,
    MeshImpact,
    MeshNodeImpact,
    MeshPhase,
    MeshReport,
    MeshSpec,
    MeshStatus,
)
from swarmpy.model.states import NodeState
from swarmpy.model.validate.mesh import with_free_range
from swarmpy.rpc.convert import fill, from_proto, to_proto
from tests.support.control import FakeCluster, out_of_sequence_error

# ruff: noqa: N802  # gRPC's names


class KeyCalls:
    """A mixin of the fake control servicer. All nodes switch to a new root CA immediately."""

    _cluster: FakeCluster

    def GetCluster(self, request: Any, context: Any) -> Any:
        root = self._cluster.cluster.root_ca
        response = pb.GetClusterResponse(leader_addr="127.0.0.1:2377")
        response.roots.add(digest=root.digest, cert_pem=root.cert_pem)
        fill(response.cluster, self._cluster.cluster)
        return response

    def UpdateCluster(self, request: Any, context: Any) -> Any:
        if request.decline_mesh:
            return pb.UpdateClusterResponse(cluster=to_proto(self._cluster.put(declined(self._cluster.store.view()))))
        if request.version != self._cluster.cluster.version:
            raise out_of_sequence_error("swarm")
        spec = from_proto(request.spec, ClusterSpec)
        response = pb.UpdateClusterResponse()
        key = (self._cluster.cluster.unlock_key or "SWMKEY-1-first") if spec.autolock else ""
        changed = msgspec.structs.replace(self._cluster.cluster, spec=spec, unlock_key=key)
        fill(response.cluster, self._cluster.put(changed))
        return response

    def GetMeshImpact(self, request: Any, context: Any) -> Any:
        nodes = (MeshNodeImpact("n1", {"web": 2, "db": 1}), MeshNodeImpact("n2", containers=("debug",)))
        spec = with_free_range(from_proto(request.mesh, MeshSpec), {})
        return to_proto(MeshImpact(spec, nodes, self._cluster.mesh_warnings))

    def ConvertToMesh(self, request: Any, context: Any) -> Any:
        """Convert the nodes that are up at once, unless there are `mesh_problems`."""
        problems, replace = self._cluster.mesh_problems, msgspec.structs.replace
        for number, node in enumerate(list(self._cluster.nodes.values()), 1):
            mesh = NodeMesh(f"10.253.0.{number}", f"key{number}=", is_active=not problems)
            if node.state is NodeState.READY:
                report = MeshReport(mesh.public_key, (node.addr,), 1500, MeshDriver.KERNEL, mesh.address)
                described = replace(node.description, mesh=report, capabilities=("mesh",))
                data_addr = node.data_addr if problems else mesh.address
                self._cluster.put(replace(node, mesh=mesh, description=described, data_addr=data_addr))
        cluster = self._cluster.cluster
        status = MeshStatus(MeshPhase.PREPARING if problems else MeshPhase.ACTIVE, problems)
        spec = replace(cluster.spec, mesh=from_proto(request.mesh, MeshSpec))
        self._cluster.put(replace(cluster, spec=spec, mesh_status=status))
        return pb.ConvertToMeshResponse()

    def RotateRoot(self, request: Any, context: Any) -> Any:
        rotations = request.rotations or self._cluster.cluster.root_ca.rotations + 1
        root = RootCA(cert_pem=request.cert_pem or f"root {rotations}\n", digest=f"d{rotations}", rotations=rotations)
        self._cluster.put(msgspec.structs.replace(self._cluster.cluster, root_ca=root))
        has = NodeSecurity(issuer=root.digest, trusted=root.digest, expires_at=1e12)
        for node in list(self._cluster.nodes.values()):
            self._cluster.put(msgspec.structs.replace(node, security=has))
        return pb.RotateRootResponse(digest=root.digest)

    def GetUnlockKey(self, request: Any, context: Any) -> Any:
        cluster = self._cluster.cluster
        response = pb.GetUnlockKeyResponse(unlock_key=cluster.unlock_key)
        for key in cluster.former_unlock_keys:
            response.former.add(unlock_key=key, nodes=["m2", "m3"])
        return response

    def RotateUnlockKey(self, request: Any, context: Any) -> Any:
        cluster = self._cluster.cluster
        if not cluster.unlock_key:
            raise precondition("cannot rotate because autolock is not turned on")
        changed = msgspec.structs.replace(cluster, unlock_key="SWMKEY-1-next", former_unlock_keys=(cluster.unlock_key,))
        self._cluster.put(changed)
        return self.GetUnlockKey(request, context)
