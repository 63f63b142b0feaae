"""Tests of the node and cluster API operations."""

from __future__ import annotations

import asyncio
from typing import cast

import msgspec
import pytest

from swarmpy import __version__
from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import types_pb2 as types
from swarmpy.errors import Code
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.model import features
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.node import ManagerStatus, Node, NodeDescription, NodeSpec
from swarmpy.model.states import Availability, NodeRole, NodeState
from swarmpy.rpc.convert import from_proto, to_proto
from tests.support.api import api, cluster_update, expect_error, set_feature_level
from tests.support.store import put


async def test_node_is_promoted_and_demoted_unless_needed_for_quorum() -> None:
    async with api() as a:

        async def set_role(node: Node, role: NodeRole) -> Node:
            a.calls += 1
            spec = cast(types.NodeSpec, to_proto(msgspec.structs.replace(node.spec, role=role)))
            request = pb.UpdateNodeRequest(request_id=f"n{a.calls}", node_id=node.id, version=node.version, spec=spec)
            return from_proto((await a.servicer.UpdateNode(request, None)).node, Node)

        (last, worker) = await put(
            a.store,
            NODES,
            Node(id="m", spec=NodeSpec(name="last", role=NodeRole.MANAGER), manager=ManagerStatus(raft_id=1)),
            Node(id="w", spec=NodeSpec(name="w")),
        )
        promoted = await set_role(worker, NodeRole.MANAGER)
        assert (promoted.spec.role, promoted.role) == (NodeRole.MANAGER, NodeRole.MANAGER)
        assert (await set_role(promoted, NodeRole.WORKER)).spec.role is NodeRole.WORKER
        error = await expect_error(set_role(last, NodeRole.WORKER))
        assert (error.code, error.message) == (Code.FAILED_PRECONDITION, "last is the last manager")


async def test_nodes_can_be_updated_and_removed_when_down() -> None:
    async with api() as a:
        description = NodeDescription(hostname="host")
        member = ManagerStatus(raft_id=1)
        manager = Node(id="m", spec=NodeSpec(role=NodeRole.MANAGER), state=NodeState.DOWN, manager=member)
        (worker, _) = await put(a.store, NODES, Node(id="w", description=description, state=NodeState.READY), manager)

        async def change(version: int, spec: NodeSpec) -> Node:
            a.calls += 1
            message = cast(types.NodeSpec, to_proto(spec))
            request = pb.UpdateNodeRequest(request_id=f"n{a.calls}", node_id="host", version=version, spec=message)
            return from_proto((await a.servicer.UpdateNode(request, None)).node, Node)

        async def remove(ref: str, *, force: bool = False) -> str:
            a.calls += 1
            request = pb.RemoveNodeRequest(request_id=f"n{a.calls}", ref=ref, force=force)
            return (await a.servicer.RemoveNode(request, None)).node_id

        drained = await change(worker.version, NodeSpec(availability=Availability.DRAIN))
        assert drained.spec.availability is Availability.DRAIN
        error = await expect_error(change(worker.version, NodeSpec()))
        assert (error.code, error.message) == (
            Code.OUT_OF_SEQUENCE,
            f"update out of sequence: node host was modified concurrently (version {worker.version} is older than "
            f"{drained.version}): read it again and retry the change",
        )
        assert (await expect_error(change(0, NodeSpec()))).code is Code.OUT_OF_SEQUENCE
        (connected,) = await put(a.store, NODES, msgspec.structs.replace(drained, state=NodeState.READY, addr="::1"))
        active = await change(drained.version, NodeSpec())
        assert (active.spec, active.addr) == (NodeSpec(), "::1"), "what others write is kept, and is no conflict"
        assert drained.version < connected.version < active.version == active.spec_revision
        error = await expect_error(remove("host"))
        assert (error.code, "is not down" in error.message) == (Code.FAILED_PRECONDITION, True)
        assert (await expect_error(remove("m", force=True))).code is Code.FAILED_PRECONDITION
        assert await remove("host", force=True) == "w"
        assert (await expect_error(remove("w"))).code is Code.NOT_FOUND


async def test_get_cluster_omits_keys_and_join_tokens() -> None:
    async with api() as a:
        cluster = (await a.servicer.GetCluster(pb.GetClusterRequest(), None)).cluster
        assert (cluster.root_ca.key_pem, cluster.join_tokens.worker) == ("", "")
        tokens = (await a.servicer.GetJoinTokens(pb.GetJoinTokensRequest(), None)).tokens
        assert (tokens.worker, tokens.manager) == ("w", "m")
        request = pb.RotateJoinTokenRequest(request_id="r", role=types.NODE_ROLE_WORKER)
        rotated = (await a.servicer.RotateJoinToken(request, None)).tokens
        assert rotated.worker.startswith("SWMTKN-1-" + "0" * 50)
        assert rotated.manager == "m"
        assert (await a.servicer.RotateJoinToken(request, None)).tokens == rotated, "a retry rotates nothing"
        spec = ClusterSpec(task_history_limit=2)
        stale = cluster_update("u", cluster.version, spec)
        assert (await expect_error(a.servicer.UpdateCluster(stale, None))).code is Code.OUT_OF_SEQUENCE
        now = (await a.servicer.GetCluster(pb.GetClusterRequest(), None)).cluster.version
        fresh = cluster_update("v", now, spec)
        assert (await a.servicer.UpdateCluster(fresh, None)).cluster.spec.task_history_limit == 2


async def test_token_rotated_during_root_rotation_has_the_new_digest() -> None:
    async with api() as a:
        (cluster,) = a.store.view().all(CLUSTERS)
        root = msgspec.structs.replace(cluster.root_ca, digest="1" * 50)
        request = pb.RotateJoinTokenRequest(request_id="r", role=types.NODE_ROLE_WORKER)
        _, answer = await asyncio.gather(
            put(a.store, CLUSTERS, msgspec.structs.replace(cluster, root_ca=root)),
            a.servicer.RotateJoinToken(request, None),
        )
        assert answer.tokens.worker.startswith("SWMTKN-1-" + "1" * 50)


@pytest.mark.parametrize(
    ("release", "level", "is_refused"),
    [
        ("0.7.0", features.LAST_LEVEL, True),
        (features.LAST_RELEASE, features.LAST_LEVEL, False),
        (features.LAST_RELEASE, features.LEVEL, True),
        (__version__, features.LEVEL, False),
    ],
)
async def test_a_node_whose_manager_could_not_join_is_not_promoted(release, level, is_refused) -> None:
    async with api() as a:
        await set_feature_level(a, level)
        (node,) = await put(a.store, NODES, Node(id="w", description=NodeDescription(engine_version=release)))
        spec = to_proto(NodeSpec(role=NodeRole.MANAGER))
        request = pb.UpdateNodeRequest(request_id="n", node_id=node.id, version=node.version, spec=spec)
        if is_refused:
            assert "upgrade it first" in (await expect_error(a.servicer.UpdateNode(request, None))).message
        else:
            await a.servicer.UpdateNode(request, None)
        assert (a.store.view().get(NODES, node.id).spec.role is NodeRole.WORKER) is is_refused
