"""The gRPC channels and stubs of a client."""

from __future__ import annotations

import importlib
from types import ModuleType
from typing import Any, Protocol

import grpc

from swarmpy.client.paths import Sockets
from swarmpy.rpc.dial import unix_channel
from swarmpy.rpc.stale import stale_interceptors


class ClientTransport(Protocol):
    """A client's two connections, to the manager and to the node, and their gRPC stubs."""

    def control(self, messages: ModuleType, service: str) -> Any:
        """Return the stub of a manager's gRPC service. `messages` is the generated module that defines it."""

    def node(self, messages: ModuleType, service: str) -> Any:
        """Return the stub of a node's gRPC service."""

    @property
    def is_connected(self) -> bool:
        """Whether the manager connection is up, in which case reachability checks can be skipped."""

    async def close(self) -> None: ...


class GrpcTransport:
    """A `ClientTransport` over the node's UNIX sockets; needs a running event loop."""

    def __init__(self, at: Sockets, *, stale: bool) -> None:
        self._control = unix_channel(at.control, stale_interceptors() if stale else ())
        self._node = unix_channel(at.node)

    def control(self, messages: ModuleType, service: str) -> Any:
        return make_stub(self._control, messages, service)

    def node(self, messages: ModuleType, service: str) -> Any:
        return make_stub(self._node, messages, service)

    @property
    def is_connected(self) -> bool:
        return self._control.get_state() is grpc.ChannelConnectivity.READY

    async def close(self) -> None:
        await self._control.close()
        await self._node.close()


def make_stub(channel: Any, messages: ModuleType, service: str) -> Any:
    return getattr(importlib.import_module(f"{messages.__name__}_grpc"), f"{service}Stub")(channel)
