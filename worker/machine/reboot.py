"""The Machine gRPC service on node.sock, which reboots the host, and the node's reboot-related capabilities."""

from __future__ import annotations

import asyncio
import os
import subprocess
from contextlib import closing
from typing import Any, Final

import structlog

from swarmpy.api.v1 import node_pb2 as pb
from swarmpy.api.v1 import node_pb2_grpc
from swarmpy.daemon.client import AsyncSupervisorClient, socket_path
from swarmpy.daemon.node_file import read_node_file
from swarmpy.errors import Code, SwarmError
from swarmpy.linux import systemd
from swarmpy.model.cluster.node import Capability
from swarmpy.model.cluster.reboot import REBOOT_REQUIRED
from swarmpy.worker.machine.host import NodeEnvironment

CHECK_INTERVAL_S: Final = 5.0
_QUERY_TIMEOUT_S: Final = 1.5
_log: Final = structlog.get_logger()


class MachineRebooter(node_pb2_grpc.MachineServicer):
    """Reboots the host on request. It reads node.toml on every call, so reboots can be disabled without a restart."""

    def __init__(self, node_env: NodeEnvironment) -> None:
        self._node_env = node_env
        self._has_service_manager: bool | None = None

    async def capabilities(self) -> tuple[str, ...]:
        """Return the capabilities that say whether the managers may reboot this node, and whether it needs a reboot."""
        try:
            path = read_node_file(self._node_env.state_dir).reboot_required_file
        except SwarmError:
            return ()  # a bad node.toml is reported by the `Reboot` RPC, and when the node next starts
        is_required = await asyncio.to_thread(os.path.exists, path)
        found = {Capability.REBOOT.value: not await self._refusal(), REBOOT_REQUIRED: is_required}
        return tuple(name for name, holds in found.items() if holds)

    async def Reboot(self, request: pb.RebootRequest, context: Any) -> pb.RebootResponse:  # noqa: N802  # gRPC's name
        if request.boot_id != self._node_env.boot_id:
            return pb.RebootResponse()
        if refusal := await self._refusal():
            return pb.RebootResponse(refusal=refusal)
        _log.warning("machine_reboot_requested")
        try:
            return pb.RebootResponse(refusal=await asyncio.to_thread(systemd.reboot, os.environ))
        except subprocess.TimeoutExpired as error:
            raise SwarmError(
                Code.DEADLINE_EXCEEDED, "`systemctl reboot` timed out; the node may still reboot"
            ) from error

    async def _refusal(self) -> str:
        state_dir = self._node_env.state_dir
        try:
            if not read_node_file(state_dir).managed_reboots:
                return "its node.toml sets `managed = false` under [reboot]"
            if self._has_service_manager is None:
                with closing(AsyncSupervisorClient(socket_path(state_dir), timeout_s=_QUERY_TIMEOUT_S)) as supervisor:
                    self._has_service_manager = bool((await supervisor.call("status")).get("has_service_manager"))
        except SwarmError as error:
            return error.message
        return "" if self._has_service_manager else "systemd does not run its swarmpyd, so it would not start again"
