"""Clients for containerd's namespace and introspection services."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from swarmpy.errors import Code
from swarmpy.util.suppress import suppress_code
from swarmpy.worker.containerd.api import introspection_pb2, namespaces_pb2
from swarmpy.worker.containerd.api.introspection_pb2_grpc import IntrospectionStub
from swarmpy.worker.containerd.api.namespaces_pb2_grpc import NamespacesStub
from swarmpy.worker.containerd.transport import Transport
from swarmpy.worker.containerd.types import NO_LABELS, Plugin

_SNAPSHOTTER: Final = "io.containerd.snapshotter.v1"


class NamespacesClient:
    """Client for containerd's namespaces."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._stub = NamespacesStub(transport.channel)

    async def create(self, name: str, labels: Mapping[str, str] = NO_LABELS) -> None:
        """Create a namespace. Raises ALREADY_EXISTS if it exists."""
        request = namespaces_pb2.CreateNamespaceRequest(namespace=namespaces_pb2.Namespace(name=name, labels=labels))
        await self._transport.call(self._stub.Create, request, f"create namespace {name}")

    async def ensure(self, name: str) -> None:
        """Create a namespace if it does not exist."""
        with suppress_code(Code.ALREADY_EXISTS):
            await self.create(name)

    async def list(self) -> tuple[str, ...]:
        """Return the names of all namespaces."""
        request = namespaces_pb2.ListNamespacesRequest()
        response = await self._transport.call(self._stub.List, request, "list namespaces")
        return tuple(namespace.name for namespace in response.namespaces)

    async def delete(self, name: str) -> None:
        """Delete a namespace. Raises FAILED_PRECONDITION if it is not empty."""
        request = namespaces_pb2.DeleteNamespaceRequest(name=name)
        await self._transport.call(self._stub.Delete, request, f"delete namespace {name}")


class IntrospectionClient:
    """Client for listing containerd's plugins."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        self._stub = IntrospectionStub(transport.channel)

    async def plugins(self, *filters: str) -> tuple[Plugin, ...]:
        """Return the plugins that match any of the filters, or all if there are no filters."""
        request = introspection_pb2.PluginsRequest(filters=filters)
        response = await self._transport.call(self._stub.Plugins, request, "list containerd plugins")
        return tuple(_plugin_from_proto(message) for message in response.plugins)

    async def snapshotters(self) -> Mapping[str, str]:
        """Map each storage driver to its initialization error, which is empty if it works."""
        return {plugin.id: plugin.error for plugin in await self.plugins(f"type=={_SNAPSHOTTER}")}


def _plugin_from_proto(message: introspection_pb2.Plugin) -> Plugin:
    error = ""
    if message.HasField("init_err"):
        error = message.init_err.message.strip() or "failed to initialize"
    return Plugin(message.type, message.id, error, dict(message.exports), tuple(message.capabilities))
