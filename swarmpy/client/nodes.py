"""Client calls for the cluster's nodes."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING, Final

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.api.v1 import types_pb2
from swarmpy.client.call import PAGE_SIZE, Caller
from swarmpy.client.selection import NodeFilter
from swarmpy.errors import invalid, precondition
from swarmpy.model.cluster.node import AbsenceCause, DrainImpact, Node, NodeAbsence, NodeSpec
from swarmpy.model.old_formats import node_absence
from swarmpy.rpc.convert import fill, from_proto, unpack

if TYPE_CHECKING:
    from swarmpy.api.v1.control_pb2_grpc import ControlAsyncStub  # exists only in the type stubs

EVERY_NODE: Final = NodeFilter()


class Nodes:
    """Node operations (`client.nodes`). A `ref` is tried as a full id, a name, then a unique id prefix."""

    def __init__(self, stub: ControlAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def get(self, ref: str, *, timeout_s: float | None = None) -> Node:
        response = await self._call(self._stub.GetNode, pb.GetNodeRequest(ref=ref), timeout_s)
        return from_proto(response.node, Node)

    async def list(self, selection: NodeFilter = EVERY_NODE, *, timeout_s: float | None = None) -> list[Node]:
        """Return the selected nodes in order of id."""
        return [node async for node in self.iterate(selection, timeout_s=timeout_s)]

    async def iterate(
        self, selection: NodeFilter = EVERY_NODE, *, timeout_s: float | None = None
    ) -> AsyncIterator[Node]:
        """Yield the selected nodes in order of id, fetching a page at a time. The timeout applies to each page."""
        request = pb.ListNodesRequest(
            filter=pb.NodeFilter(
                ids=selection.ids,
                names=selection.names,
                labels=selection.labels,
                roles=[types_pb2.NodeRole.ValueType(role) for role in selection.roles],
                availabilities=[types_pb2.Availability.ValueType(a) for a in selection.availabilities],
            ),
            page=pb.Page(limit=PAGE_SIZE, packed=True),
        )
        async with aclosing(self._call.pages(self._stub.ListNodes, request, timeout_s)) as pages:
            async for response in pages:
                for row in response.rows:
                    yield unpack(row.object, Node)
                for node in response.nodes:  # a remote user gets no `rows`
                    yield from_proto(node, Node)

    async def impact(self, ref: str, spec: NodeSpec | None = None, *, timeout_s: float | None = None) -> Sequence[str]:
        """Return which data a new spec would leave behind, and which services it would stop. Nothing is changed.

        Without a spec, that is the impact of removing the node.
        """
        request = pb.GetNodeImpactRequest(ref=ref)
        if spec is not None:
            request.spec.SetInParent()  # even if all its fields have their defaults
            fill(request.spec, spec)
        return tuple((await self._call(self._stub.GetNodeImpact, request, timeout_s)).warnings)

    async def update(self, node: Node, spec: NodeSpec, *, timeout_s: float | None = None) -> Node:
        """Replace a node's spec. `node` is the object as last read.

        Raises:
            SwarmError: OUT_OF_SEQUENCE if the spec has changed since then.
        """
        request = pb.UpdateNodeRequest(request_id=self._call.request_id(), node_id=node.id, version=node.version)
        fill(request.spec, spec)
        response = await self._call(self._stub.UpdateNode, request, timeout_s)
        return from_proto(response.node, Node)

    async def keep_machine(self, node: Node, machine: str, *, timeout_s: float | None = None) -> Node:
        """Choose which of a node's cloned machines is the node, by its address or id. The others run nothing.

        Raises:
            SwarmError: FAILED_PRECONDITION if the node has no clone, or is a manager and `machine` is its clone.
        """
        if not node.clones:
            raise precondition(f"node {node.name} has no clone, so there is no machine to choose")
        if not machine:
            raise invalid("the machine to keep is empty: use its address")
        request = pb.UpdateNodeRequest(request_id=self._call.request_id(), node_id=node.id, keep_machine=machine)
        return from_proto((await self._call(self._stub.UpdateNode, request, timeout_s)).node, Node)

    async def drain_impact(
        self, ref: str, *, move_volumes: bool = False, timeout_s: float | None = None
    ) -> DrainImpact:
        """Return what `Client.drain` would interrupt, and which volumes are on the node. Nothing is changed.

        Args:
            move_volumes: assume that those volumes are moved first, with `Transfers.move`.
        """
        request = pb.GetDrainImpactRequest(ref=ref, move_volumes=move_volumes)
        return from_proto(await self._call(self._stub.GetDrainImpact, request, timeout_s), DrainImpact)

    async def check_reboot(
        self, refs: Sequence[str], *, force: bool = False, timeout_s: float | None = None
    ) -> Sequence[str]:
        """Return what rebooting these nodes would interrupt, or raise the error with which `reboot` would refuse."""
        request = pb.GetRebootImpactRequest(refs=refs, force=force)
        return tuple((await self._call(self._stub.GetRebootImpact, request, timeout_s)).warnings)

    async def reboot(
        self, refs: Sequence[str], *, force: bool = False, unlock_key: str = "", timeout_s: float | None = None
    ) -> None:
        """Queue nodes, which the managers then drain and reboot one at a time. `Node.reboot` shows the progress.

        Args:
            force: stop a member (a replica with its own volume) even while other members of its service are missing.
            unlock_key: required to reboot an autolocked manager.
        """
        request = pb.RebootNodesRequest(
            request_id=self._call.request_id(), refs=refs, force=force, unlock_key=unlock_key
        )
        await self._call(self._stub.RebootNodes, request, timeout_s)

    async def cancel_reboots(self, *, timeout_s: float | None = None) -> Sequence[str]:
        """Cancel all reboots, and return the ids of their nodes. A node at the step `rebooting` may still reboot."""
        request = pb.CancelRebootsRequest(request_id=self._call.request_id())
        return tuple((await self._call(self._stub.CancelReboots, request, timeout_s)).node_ids)

    async def replace_tasks(self, node: Node, *, timeout_s: float | None = None) -> Sequence[str]:
        """Replace the tasks of a down node now, although the managers suspect a network partition.

        Returns a message for each task that was waiting for the node.

        Jobs, services with `at_most_one`, and replicas with data on the node keep waiting. `node` is as last read.

        Raises:
            SwarmError: FAILED_PRECONDITION if the node is not down, or has been back since it was read.
        """
        return await self._set_absence(node, AbsenceCause.SILENT, timeout_s)

    async def confirm_off(self, node: Node, *, timeout_s: float | None = None) -> Sequence[str]:
        """Confirm that a down node is powered off, so that its tasks are replaced.

        Unlike `replace_tasks`, this includes jobs and services with `at_most_one`. They run twice if the node is in
        fact running.
        """
        return await self._set_absence(node, AbsenceCause.OFF, timeout_s)

    async def _set_absence(self, node: Node, cause: AbsenceCause, timeout_s: float | None) -> Sequence[str]:
        request = pb.SetNodeAbsenceRequest(request_id=self._call.request_id(), ref=node.id)
        fill(request.absence, NodeAbsence(since=(node_absence(node) or NodeAbsence()).since, cause=cause))
        return tuple((await self._call(self._stub.SetNodeAbsence, request, timeout_s)).effects)

    async def remove(self, ref: str, *, force: bool = False, timeout_s: float | None = None) -> str:
        """Remove a node that is down, and return its id. `force` removes any worker.

        Without `force`, the node must not have a replica's only data, or a task with `at_most_one` that may still run.
        """
        request = pb.RemoveNodeRequest(request_id=self._call.request_id(), ref=ref, force=force)
        return (await self._call(self._stub.RemoveNode, request, timeout_s)).node_id
