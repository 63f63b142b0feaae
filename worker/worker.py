"""The worker's composition root: the local gRPC socket, the task runtime and cluster membership."""

from __future__ import annotations

import asyncio
import gc
import os
import random
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Final

import grpc.aio
import structlog

from swarmpy.api.v1 import (
    backups_pb2_grpc,
    host_paths_pb2_grpc,
    node_pb2_grpc,
    ping_pb2_grpc,
    task_access_pb2_grpc,
    upgrades_pb2_grpc,
)
from swarmpy.daemon import access
from swarmpy.daemon.client import AsyncSupervisorClient, socket_path
from swarmpy.daemon.installation import find_installation
from swarmpy.daemon.node_file import read_node_file
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.node import Capability
from swarmpy.rpc.dial import SERVER
from swarmpy.rpc.handler_table import HandlerTable
from swarmpy.rpc.server import AuthAndErrorInterceptor, UnavailableServiceHandler, serving
from swarmpy.security.identity import Identity
from swarmpy.util.bootstrap.process import raise_open_files_limit
from swarmpy.util.clock import Clock
from swarmpy.worker.access.servicer import TaskAccessServicer
from swarmpy.worker.backup.servicer import NodeBackupsServicer
from swarmpy.worker.concurrency.fairness import MAX_SHARED_THREADS
from swarmpy.worker.executor.directories import TaskDirectories
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.membership.identity_store import IdentityStore
from swarmpy.worker.membership.local_node import LocalNodeServicer
from swarmpy.worker.membership.member import ClusterComponents
from swarmpy.worker.membership.membership import Membership
from swarmpy.worker.membership.restart_notice import announce_restart
from swarmpy.worker.network.mesh.controller import MeshController
from swarmpy.worker.network.peers.ping import NodePingServicer
from swarmpy.worker.runtime import TaskRuntime, node_key
from swarmpy.worker.session.role import ManagerRejoinWatcher
from swarmpy.worker.upgrade.servicer import NodeReleasesServicer
from swarmpy.worker.volume.host_paths import NodePathsServicer

if TYPE_CHECKING:
    from swarmpy.worker.executor.container.components import ContainerSubsystem
    from swarmpy.worker.holder.copies import ImageCopies

log = structlog.get_logger()

STOP_GRACE_S: Final = 0.5
GIL_SWITCH_INTERVAL_S: Final = 0.0005
"""GIL switch interval, a tenth of Python's default. Limits how long file-handling threads delay the event loop."""


class Worker:
    """One node's worker. `run` serves until it is cancelled."""

    def __init__(self, node_env: NodeEnvironment, clock: Clock) -> None:
        self._node_env = node_env
        self._clock = clock
        self._rng = random.Random()
        self._api = HandlerTable()
        mesh = MeshController(node_env, node_key(node_env.state_dir), clock)
        self._membership = Membership(node_env, clock, os.urandom, self._make_member, mesh)
        self._runtime = TaskRuntime(node_env, clock, self._rng, lambda: self._membership.identity, self._channel, mesh)

    async def run(self) -> None:
        """Serve until cancelled. Tasks keep running afterwards."""
        raise_open_files_limit()
        sys.setswitchinterval(GIL_SWITCH_INTERVAL_S)
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(MAX_SHARED_THREADS))
        gc.freeze()
        await self._runtime.mesh.restore()
        await self._membership.restore_key()
        try:
            async with self._serve_local(), asyncio.TaskGroup() as group:
                with self._runtime.activities.receiving():
                    group.create_task(self._runtime.run())
                    group.create_task(self._membership.run())
                group.create_task(self._notify_supervisor())
                log.info("worker_started", socket=str(self._node_env.node_socket))
        except asyncio.CancelledError:
            identity = self._membership.identity
            if identity is not None and not identity.is_locked and not identity.clone_id:
                await announce_restart(self._node_env.state_dir, identity, self._clock)
            raise

    async def _notify_supervisor(self) -> None:
        """Notify the supervisor that the worker is ready. If the supervisor is down, it checks after its restart."""
        supervisor = AsyncSupervisorClient(socket_path(self._node_env.state_dir))
        try:
            await supervisor.call("ready")
        except SwarmError as error:
            log.info("supervisor_notify_failed", error=error.message)
        finally:
            supervisor.close()

    def _channel(self) -> grpc.aio.Channel | None:
        member = self._membership.member
        return member.session.channel if member is not None else None

    def _make_member(
        self,
        identity: Identity,
        on_identity: Callable[[Identity], None],
        on_renewed: Callable[[Identity, Identity], Awaitable[None]],
        role_watch: ManagerRejoinWatcher,
        keys: IdentityStore,
    ) -> ClusterComponents:
        parts = (self._node_env, identity, self._clock, self._rng, self._runtime, self._api)
        return ClusterComponents(*parts, on_identity, on_renewed, role_watch, keys)

    def _serve_containers(self, server: grpc.aio.Server) -> None:
        api, machine = self._runtime.api, self._runtime.machine
        local, networks = self._runtime.local_networks, self._runtime.networks
        copies = self._runtime.image_copies
        if api is None or local is None or networks is None or copies is None:
            reason = (
                f"this node cannot run containers: {machine.missing.get(Capability.CONTAINER, '')}; `swarmpy node "
                "ps` lists the service tasks on this node"
            )
            refused = "Containers Images LocalNetworks NodeAdoptions NodeImageCopies VolumeData Volumes"
            server.add_generic_rpc_handlers(
                tuple(UnavailableServiceHandler(f"swarmpy.api.v1.{name}", reason) for name in refused.split())
            )
            return
        from swarmpy.api.v1 import (
            containers_pb2_grpc,
            images_pb2_grpc,
            local_networks_pb2_grpc,
            swarm_images_pb2_grpc,
            volumes_pb2_grpc,
        )
        from swarmpy.worker.image.api import ImageApi
        from swarmpy.worker.image.servicer import ImagesServicer
        from swarmpy.worker.standalone.local.api import NetworkApi
        from swarmpy.worker.standalone.local.servicer import LocalNetworksServicer
        from swarmpy.worker.standalone.servicer import ContainersServicer
        from swarmpy.worker.volume.api import VolumeApi
        from swarmpy.worker.volume.servicer import VolumesServicer

        servicer = ContainersServicer(api, machine.resources.memory_bytes)
        containers_pb2_grpc.add_ContainersServicer_to_server(servicer, server)
        state_dir, parts = self._node_env.state_dir, api.containers
        images = ImageApi(parts.client, parts.images.components, state_dir)
        release = partial(self._release_copies, copies)
        images_pb2_grpc.add_ImagesServicer_to_server(
            ImagesServicer(
                images, state_dir, on_prune_all=release, events=self._runtime.events, clock=self._clock, rng=self._rng
            ),
            server,
        )
        swarm_images_pb2_grpc.add_NodeImageCopiesServicer_to_server(copies, server)

        tasks = self._runtime.tasks
        network_api = NetworkApi(local, api.manager, networks, tasks, self._runtime.events, self._clock)
        local_networks_pb2_grpc.add_LocalNetworksServicer_to_server(LocalNetworksServicer(network_api), server)
        volumes = VolumeApi(parts.volume_catalog, reserved=self._reserved_volumes)
        volumes_pb2_grpc.add_VolumesServicer_to_server(VolumesServicer(volumes), server)
        self._serve_volume_data(server, parts)

    def _reserved_volumes(self) -> list[str] | None:
        if self._membership.identity is None:
            return []
        member = self._membership.member
        return None if member is None else member.reservations.patterns()

    async def _release_copies(self, copies: ImageCopies) -> None:
        """Let `prune --all` free the unused layers of uploaded images. Outside a swarm, also free the images' blobs.

        A node that has left its swarm keeps those blobs until it is pruned, because they may be the last copies.
        """
        await copies.release_snapshots()
        if self._membership.identity is None:
            await copies.release_blobs()

    def _serve_volume_data(self, server: grpc.aio.Server, parts: ContainerSubsystem) -> None:
        from swarmpy.api.v1 import adoptions_pb2_grpc, transfers_pb2_grpc
        from swarmpy.worker.adoption.servicer import NodeAdoptionsServicer
        from swarmpy.worker.volume.peers import SenderDialer
        from swarmpy.worker.volume.transfer_servicer import VolumeDataServicer
        from swarmpy.worker.volume.transfers import VolumeTransfers

        transfers = VolumeTransfers(parts.volume_catalog, parts.client.tasks.list, self._clock)
        dialer = SenderDialer(lambda: self._membership.identity)
        transfers_pb2_grpc.add_VolumeDataServicer_to_server(
            VolumeDataServicer(transfers, parts.images.prefetch, self._runtime.volume_peer, dialer), server
        )
        adoptions = NodeAdoptionsServicer(parts.volume_catalog, transfers, parts.images.prefetch, self._clock)
        adoptions_pb2_grpc.add_NodeAdoptionsServicer_to_server(adoptions, server)

    def _serve_task_access(self, server: grpc.aio.Server) -> None:
        runtime, directories = self._runtime, TaskDirectories(self._node_env.state_dir / "tasks")
        servicer = TaskAccessServicer(
            runtime.runner, runtime.process_executor, runtime.api, directories, self._node_env.data_addr, self._clock
        )
        task_access_pb2_grpc.add_TaskAccessServicer_to_server(servicer, server)

    def _add_services(self, server: grpc.aio.Server) -> None:
        node_pb2_grpc.add_LocalNodeServicer_to_server(
            LocalNodeServicer(
                self._node_env,
                self._membership,
                self._runtime.describe,
                self._runtime.problems,
                self._runtime.stop_containers,
                lambda: None if self._runtime.containers is None else self._runtime.containers.preparer.features,
            ),
            server,
        )
        self._serve_containers(server)
        self._serve_task_access(server)
        releases = NodeReleasesServicer(self._node_env.state_dir, find_installation(sys.executable), self._clock)
        upgrades_pb2_grpc.add_NodeReleasesServicer_to_server(releases, server)
        backups = NodeBackupsServicer(self._node_env, self._runtime.api, self._clock)
        backups_pb2_grpc.add_NodeBackupsServicer_to_server(backups, server)
        overlays = None if self._runtime.networks is None else self._runtime.networks.overlays
        ping_pb2_grpc.add_NodePingServicer_to_server(NodePingServicer(overlays, self._clock), server)
        host_paths_pb2_grpc.add_NodePathsServicer_to_server(NodePathsServicer(), server)
        node_pb2_grpc.add_MachineServicer_to_server(self._runtime.rebooter, server)
        if read_node_file(self._node_env.state_dir).cluster_reads:
            from swarmpy.worker.session.cluster_reads import ClusterReadProxy

            server.add_generic_rpc_handlers((ClusterReadProxy(self._channel),))

    @asynccontextmanager
    async def _serve_local(self) -> AsyncIterator[None]:
        path = self._node_env.node_socket
        path.unlink(missing_ok=True)
        self._add_services(self._api.as_server())
        server = grpc.aio.server(handlers=(self._api,), interceptors=(AuthAndErrorInterceptor(),), options=SERVER)
        server.add_insecure_port(f"unix:{path}")
        async with serving(server, STOP_GRACE_S):
            access.set_socket_group(str(path))
            path.chmod(0o660)
            yield
