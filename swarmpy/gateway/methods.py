"""The gRPC methods that the gateway forwards. The manager decides which of them a user may call."""

from __future__ import annotations

import enum
import importlib
from typing import Final

# Each service with the name of its .proto file. Those that only nodes may call, such as CA, are left out.
USER_SERVICES: Final = {
    "Access": "access",
    "Alerts": "alerts",
    "Audit": "audit",
    "Control": "control",
    "EventHistory": "events",
    "Routes": "edge",
    "Sso": "sso",
    "Stats": "stats",
    # The manager relays these to the node that a call names.
    "Containers": "containers",
    "Images": "images",
    "LocalNetworks": "local_networks",
    "TaskAccess": "task_access",
    "Volumes": "volumes",
}

ANONYMOUS_CREDENTIAL: Final = "anonymous"
ANONYMOUS_METHODS: Final = frozenset({"/swarmpy.api.v1.Sso/GetLoginSettings", "/swarmpy.api.v1.Sso/Login"})
"""The methods that need no credential, as `/package.Service/Method`. They must be unary."""


class CallKind(enum.Enum):
    """Which sides of a method stream. On the wire, a stream of requests alone is like a bidirectional one."""

    UNARY = enum.auto()
    SERVER_STREAM = enum.auto()
    BIDIRECTIONAL = enum.auto()


def forwarded_methods() -> dict[str, CallKind]:
    """Return the kind of each method of `USER_SERVICES`, by its path."""
    kinds = {}
    for name, file in USER_SERVICES.items():
        service = importlib.import_module(f"swarmpy.api.v1.{file}_pb2").DESCRIPTOR.services_by_name[name]
        for method in service.methods:
            kind = CallKind.SERVER_STREAM if method.server_streaming else CallKind.UNARY
            kinds[f"/{service.full_name}/{method.name}"] = CallKind.BIDIRECTIONAL if method.client_streaming else kind
    return kinds
