"""The gRPC methods that the gateway forwards. The manager decides which of them a user may call."""

from __future__ import annotations

import importlib
import pkgutil

from google.protobuf.descriptor import MethodDescriptor

from swarmpy.api import v1
from swarmpy.rpc.policy import policy_of


def api_methods() -> dict[str, MethodDescriptor]:
    """Return every method that the .proto files define, by its path."""
    modules = (module.name for module in pkgutil.iter_modules(v1.__path__) if module.name.endswith("_pb2"))
    return {
        f"/{service.full_name}/{method.name}": method
        for module in modules
        for service in importlib.import_module(f"{v1.__name__}.{module}").DESCRIPTOR.services_by_name.values()
        for method in service.methods
    }


def forwarded_methods() -> dict[str, MethodDescriptor]:
    """Return the methods that the user port serves, by their path."""
    return {path: method for path, method in api_methods().items() if policy_of(path).user_port}
