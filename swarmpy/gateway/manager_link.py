"""The gateway's connection to its manager. Every call on it carries a credential, so none runs as the local admin."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import grpc
import grpc.aio
from msgspec.structs import replace

from swarmpy.api.v1 import access_pb2, node_pb2, types_pb2
from swarmpy.client.user_transport import Metadata, UserTransport
from swarmpy.gateway.connections import Connection
from swarmpy.gateway.disk_faults import DiskFaults
from swarmpy.gateway.logins import LoginLimiter
from swarmpy.gateway.protocol import GatewaySettings
from swarmpy.model.cluster.host_programs import DISK
from swarmpy.model.states import NodeRole
from swarmpy.rpc.convert import fill
from swarmpy.rpc.policy import ANONYMOUS_CREDENTIAL
from swarmpy.rpc.status import CREDENTIAL_KEY, SOURCE_KEY, to_error

AUTHENTICATION_TIMEOUT_S: Final = 10.0


class ManagerLink:
    """Creates the transports on which users' calls reach the manager."""

    def __init__(
        self, channel: grpc.aio.Channel, logins: LoginLimiter, settings: Callable[[], GatewaySettings], disk: DiskFaults
    ) -> None:
        self._channel = channel
        self._logins = logins
        self._disk = disk
        self._settings = settings

    async def log_in(self, connection: Connection, credential: str, digest: str) -> CredentialTransport:
        """Return a transport that uses a credential. If the gateway does not know it, have the manager check it first.

        Raises:
            SwarmError: UNAUTHENTICATED, or RESOURCE_EXHAUSTED after too many failures.
        """
        await self._logins.admit(connection, digest)
        transport = CredentialTransport(self._channel, credential, connection.source, self._settings(), self._disk)
        if not self._logins.is_valid(digest):
            try:
                stub = transport.control(access_pb2, "Access")
                await stub.WhoAmI(access_pb2.WhoAmIRequest(), timeout=AUTHENTICATION_TIMEOUT_S)
            except grpc.RpcError as error:
                raise to_error(error) from error
            self._logins.confirm(connection, digest)
        return transport

    async def count_failure(self, connection: Connection) -> None:
        """Count a call whose credential is missing or malformed. Raise RESOURCE_EXHAUSTED after too many failures."""
        await self._logins.admit(connection, "")

    async def anonymous(self, connection: Connection) -> CredentialTransport:
        """Return the transport for a method that needs no credential. Raise RESOURCE_EXHAUSTED above the rate limit."""
        await self._logins.admit_anonymous(connection)
        return CredentialTransport(self._channel, ANONYMOUS_CREDENTIAL, connection.source, self._settings(), self._disk)


class CredentialTransport(UserTransport):
    """A transport to the local manager that acts with one user's credential. It does not own its channel."""

    def __init__(
        self, channel: grpc.aio.Channel, credential: str, source: str, settings: GatewaySettings, disk: DiskFaults
    ) -> None:
        self._disk = disk
        self._channel = channel
        self._metadata = ((CREDENTIAL_KEY, credential), (SOURCE_KEY, source))
        self._settings = settings

    @property
    def channel(self) -> grpc.aio.Channel:
        return self._channel

    @property
    def metadata(self) -> Metadata:
        return self._metadata

    async def node_info(self, request: node_pb2.InfoRequest, **options: Any) -> node_pb2.InfoResponse:
        """Return a reduced node info, with only what `node inspect` shows.

        The node's full response could name other users' services.
        """
        settings = self._settings
        response = node_pb2.InfoResponse(
            node_id=settings.node_id,
            cluster_id=settings.cluster_id,
            role=types_pb2.NodeRole.ValueType(NodeRole.MANAGER),
            state="connected",
            addr=settings.addr,
        )
        others = (fault for fault in settings.description.program_faults if fault.program != DISK)
        faults = (*await self._disk.get(), *others)
        fill(response.description, replace(settings.description, program_faults=faults))
        return response
