"""A client that calls a manager's socket as a user, without the gateway in between."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any

from swarmpy.client import Client
from swarmpy.client.paths import Sockets, sockets
from swarmpy.client.transport import GrpcTransport
from swarmpy.rpc.status import CREDENTIAL_KEY


def connect_as(state_dir: Path, credential: str) -> Client:
    """Return a client that adds a credential to its calls, as the gateway does."""
    return Client(sockets(state_dir), transport=partial(_CredentialTransport, credential))


class _CredentialTransport(GrpcTransport):
    def __init__(self, credential: str, at: Sockets, *, stale: bool) -> None:
        super().__init__(at, stale=stale)
        self._credential = credential

    def control(self, messages: ModuleType, service: str) -> Any:
        return _CredentialStub(super().control(messages, service), self._credential)


class _CredentialStub:
    def __init__(self, stub: Any, credential: str) -> None:
        self._stub, self._credential = stub, credential

    def __getattr__(self, method: str) -> Any:
        def call(*args: Any, metadata: tuple[Any, ...] = (), **options: Any) -> Any:
            metadata = (*metadata, (CREDENTIAL_KEY, self._credential))
            return getattr(self._stub, method)(*args, metadata=metadata, **options)

        return call
