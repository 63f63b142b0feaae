"""A local cluster of real nodes."""

from __future__ import annotations

import asyncio
import os
import shutil
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType, TracebackType
from typing import Final, Self

from scripts.cluster.network import LoopbackBlock, Network
from scripts.cluster.node import ROOT, STOP_TASKS, Node
from scripts.cluster.polling import until
from swarmpy.client import Client
from swarmpy.daemon.full_disk import unmount_run_directory
from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.cluster import ClusterSpec, JoinTokens
from swarmpy.model.cluster.node import Node as NodeRow
from swarmpy.model.states import NodeRole, NodeState
from swarmpy.util.addresses import CONTROL_PORT, Address

KEEP_LOGS_VARIABLE: Final = "SWARMPY_KEEP_LOGS"
"""Environment variable that names a directory to copy the nodes' logs to, for debugging."""


class Cluster:
    """A cluster of nodes named node1, node2 and so on, managers first. Use it with `async with`.

    The first manager initializes the cluster. The other managers join one at a time, because each changes the Raft
    voters; then the workers join concurrently. On exit, all nodes are stopped gracefully and their files are removed.
    """

    def __init__(
        self,
        *,
        managers: int = 1,
        workers: int = 0,
        spec: ClusterSpec | None = None,
        network: Network | None = None,
        root: Path | None = None,
        state_dirs: Mapping[str, Path] = MappingProxyType({}),
        options: Sequence[str] = STOP_TASKS,
        environ: Mapping[str, str] = os.environ,
        wrap: Sequence[str] = (),
        sources: Path = ROOT,
    ) -> None:
        """Configure the cluster without starting it.

        Args:
            network: assigns the nodes' addresses; None uses a private loopback block. The cluster closes it.
            root: a directory for state and logs, which is kept; None uses a temporary directory.
            state_dirs: overrides of the state directory, by node name.
            options, environ, wrap, sources: passed to every `Node`.
        """
        self.network = network or LoopbackBlock()
        # Keep the path short: UNIX socket paths are limited to 107 bytes.
        self.root = root or Path(tempfile.mkdtemp(prefix="swarmpy-"))
        self.nodes: list[Node] = []
        self.managers: list[Node] = []
        self.spec = spec or ClusterSpec()
        self._sizes = (managers, workers)
        self._state_dirs = dict(state_dirs)
        self._keep_root = root is not None
        self._options = tuple(options)
        self._environ = environ
        self._wrap = tuple(wrap)
        self._sources = sources

    def __getitem__(self, index: int) -> Node:
        return self.nodes[index]

    @property
    def manager(self) -> Node:
        """The first manager."""
        return self.managers[0]

    @property
    def workers(self) -> list[Node]:
        return [node for node in self.nodes if node not in self.managers]

    @property
    def client(self) -> Client:
        """The cached client of the first running manager."""
        return next(self._running_managers(), self.manager).client

    # Start-up.

    async def __aenter__(self) -> Self:
        try:
            for _ in range(sum(self._sizes)):
                self.new_node().start()
            await self.form(self._sizes[0])
        except BaseException:
            await self.close()
            await asyncio.to_thread(self.discard)
            raise
        return self

    async def form(self, managers: int = 1) -> None:
        """Form a cluster from the started nodes, with the first `managers` of them as managers."""
        first, *others = self.nodes
        await first.ready()
        await first.client.node.init(self.spec, use_mesh=False)  # it has a mesh only if its spec does
        self.managers.append(first)
        await self._wait_until_ready(first, NodeRole.MANAGER)
        await self.join(others[: managers - 1], NodeRole.MANAGER)
        await self.join(others[managers - 1 :])

    async def join(self, nodes: Sequence[Node], role: NodeRole = NodeRole.WORKER) -> None:
        """Join started nodes to the cluster, and wait until all are READY and managers are voters."""
        if not nodes:
            return
        tokens = await self.join_tokens()
        if role is NodeRole.MANAGER:
            for node in nodes:
                await self._join(node, tokens.manager)
                await self._wait_until_ready(node, NodeRole.MANAGER)
                self.managers.append(node)
        else:
            async with asyncio.TaskGroup() as group:
                for node in nodes:
                    group.create_task(self._join(node, tokens.worker))
            for node in nodes:
                await self._wait_until_ready(node, NodeRole.WORKER)

    async def _join(self, node: Node, token: str) -> None:
        await node.ready()
        await node.client.node.join(self.join_address, token)

    @property
    def join_address(self) -> str:
        """The join address (host:port) of the first running manager."""
        return str(Address(next(self._running_managers(), self.manager).address, CONTROL_PORT))

    async def join_tokens(self) -> JoinTokens:
        return (await self.client.cluster.join_tokens()).tokens

    def new_node(self, *, name: str = "") -> Node:
        """Add a node without starting it or joining it to the cluster."""
        number = len(self.nodes) + 1
        name = name or f"node{number}"
        node = Node(
            name,
            self.network.locate(number),
            self._state_dirs.get(name, self.root / name),
            log_path=self.root / f"{name}.log",
            options=self._options,
            environ=self._environ,
            wrap=self._wrap,
            sources=self._sources,
        )
        self.nodes.append(node)
        return node

    # Queries.

    async def list_nodes(self) -> list[NodeRow]:
        """Return the node list from the first manager that responds.

        Raises:
            SwarmError: no manager responds.
        """
        failure: SwarmError | None = None
        for node in self._running_managers():
            try:
                return await node.client.nodes.list(timeout_s=2.0)
            except SwarmError as error:
                failure = error
        raise failure or SwarmError(Code.UNAVAILABLE, "no manager of the cluster is running")

    async def leader(self) -> Node:
        """Wait for a leader and return it. Raises TimeoutError if none is elected."""

        async def poll() -> Node | None:
            try:
                rows = await self.list_nodes()
            except SwarmError:
                return None
            names = {row.description.hostname for row in rows if row.manager is not None and row.manager.leader}
            return next((node for node in self._running_managers() if node.name in names), None)

        return await until(poll, what="a leader is elected")

    def _running_managers(self) -> Iterator[Node]:
        return (node for node in self.managers if "manager" in node.pids())

    async def _wait_until_ready(self, node: Node, role: NodeRole) -> None:
        """Wait until the managers report the node as READY in the given role."""

        def is_ready(row: NodeRow) -> bool:
            has_vote = row.manager is not None and not row.manager.learner
            is_there = row.description.hostname == node.name and row.state is NodeState.READY
            return is_there and (has_vote or role is NodeRole.WORKER)

        async def poll() -> bool:
            return any(is_ready(row) for row in await self.list_nodes())

        await until(poll, what=f"{node.name} is READY as a {role.name.lower()}")

    # Shutdown.

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            await self.close()
            await asyncio.to_thread(self.stop)
        finally:
            await asyncio.to_thread(self.discard)

    async def close(self) -> None:
        """Close the cached clients, which are bound to the event loop."""
        for node in self.nodes:
            await node.close()

    def stop(self) -> None:
        """Stop all nodes and their tasks.

        Raises:
            RuntimeError: resources were leaked; the message lists them. Leaked processes are killed.
        """
        # Signal workers first, but do not wait: a manager that outlives a worker would reschedule its tasks.
        for node in reversed(self.nodes):
            node.terminate()
        leftovers = [line for node in self.nodes for line in node.wait_stopped()]
        if leftovers:
            raise RuntimeError("these were left behind:\n" + "\n".join(leftovers))

    def discard(self) -> None:
        """Kill any remaining processes, remove the nodes' files, and close the network."""
        for node in self.nodes:
            node.power_off()
            unmount_run_directory(str(node.state_dir))
            if (keep := os.environ.get(KEEP_LOGS_VARIABLE)) and node.log_path.exists():
                Path(keep).mkdir(parents=True, exist_ok=True)
                shutil.copy(node.log_path, Path(keep) / f"{node.address}-{node.name}.log")
        if not self._keep_root:
            shutil.rmtree(self.root)
        self.network.close()
