"""The base class of transports that use a user's credential. They reach only managers, never a node's local socket."""

from __future__ import annotations

import abc
from collections.abc import Callable
from types import ModuleType
from typing import Any, NoReturn, TypeAlias

import grpc
import grpc.aio

from swarmpy.client.transport import make_stub
from swarmpy.errors import precondition

Metadata: TypeAlias = tuple[tuple[str, str | bytes], ...]


class UserTransport(abc.ABC):
    """A `ClientTransport` whose calls go to its current channel, with the credential in their metadata."""

    @property
    @abc.abstractmethod
    def channel(self) -> grpc.aio.Channel:
        """The channel for the next call; valid after `connect`."""

    @property
    @abc.abstractmethod
    def metadata(self) -> Metadata:
        """The metadata to add to every call."""

    @abc.abstractmethod
    async def node_info(self, request: Any, **options: Any) -> Any:
        """Describe the connected manager. This replaces `LocalNode.Info`, which a user cannot call."""

    async def connect(self) -> None:
        """Prepare the channel for a call, or raise an error that says why no manager can be reached."""
        return

    async def fail_over(self) -> None:
        """Make the next call choose a manager again, because the current manager timed out."""
        return

    async def close(self) -> None:
        return

    @property
    def is_connected(self) -> bool:
        return self.channel.get_state() is grpc.ChannelConnectivity.READY

    def control(self, messages: ModuleType, service: str) -> Any:
        return _ManagerStub(self, messages, service)

    def node(self, messages: ModuleType, service: str) -> Any:
        return _AbsentNodeStub({"Info": self.node_info} if service == "LocalNode" else {})


class _ManagerStub:
    """A gRPC stub that always calls the manager to which its transport is currently connected."""

    def __init__(self, transport: UserTransport, messages: ModuleType, service: str) -> None:
        self._transport = transport
        self._messages = messages
        self._service = service
        self._stubs: dict[grpc.aio.Channel, Any] = {}

    def __getattr__(self, method: str) -> Callable[..., Any]:
        def call(*args: Any, metadata: Metadata = (), **options: Any) -> Any:
            channel = self._transport.channel
            if channel not in self._stubs:
                self._stubs = {channel: make_stub(channel, self._messages, self._service)}
            send = getattr(self._stubs[channel], method)
            return send(*args, metadata=(*self._transport.metadata, *metadata), **options)

        return call


class _AbsentNodeStub:
    """A stand-in for a node's gRPC stub. Calls other than `methods` fail as if the node ran no containers."""

    def __init__(self, methods: dict[str, Callable[..., Any]]) -> None:
        self._methods = methods

    def __getattr__(self, method: str) -> Callable[..., Any]:
        return self._methods.get(method, _reject)


def _reject(*args: Any, **options: Any) -> NoReturn:
    raise precondition(
        "this command acts on a single node, but the user port serves only the cluster: use the `service` and "
        "`stack` commands; an admin can add --node NODE if the command has that option, or run it on the node"
    )
