"""Checks that a follower makes before it relays a request to a leader that may run an older release."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from google.protobuf.message import Message

from swarmpy.errors import InvalidSpecError, Problem
from swarmpy.manager.api.cluster import require_spec_features
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model import features, validate
from swarmpy.model.attachment import ContainerAttachment
from swarmpy.model.cluster import ClusterSpec
from swarmpy.model.config import ConfigSpec
from swarmpy.model.network import NetworkSpec
from swarmpy.model.required_levels import Spec
from swarmpy.model.secret import SecretSpec
from swarmpy.model.spec import ServiceSpec
from swarmpy.rpc.convert import from_proto

_SPECS: Final[Mapping[str, tuple[type[Spec], Callable[[Any], list[Problem]] | None]]] = {
    "ServiceSpec": (ServiceSpec, validate.validate_service),
    "NetworkSpec": (NetworkSpec, validate.validate_network_spec),
    "ClusterSpec": (ClusterSpec, validate.validate_cluster_spec),
    # An update of labels leaves out the data, so only the leader can validate these.
    "ConfigSpec": (ConfigSpec, None),
    "SecretSpec": (SecretSpec, None),
    "ContainerAttachment": (ContainerAttachment, None),
}
"""The messages that requests ask to store, with their structs and validators."""


def check_storable(view: StoreView, request: Message) -> None:
    """Reject a request whose specs are invalid or use features that some manager in the cluster does not support yet.

    Specs are validated too, because an older leader lacks the current limits.

    Raises:
        SwarmError: FAILED_PRECONDITION or INVALID_ARGUMENT; UNAVAILABLE while this manager has no state yet.
    """
    specs = [value for _, value in request.ListFields() if isinstance(value, Message)]
    for message in specs:
        if message.DESCRIPTOR.name not in _SPECS or get_cluster(view).feature_level >= features.LEVEL:
            continue
        kind, validator = _SPECS[message.DESCRIPTOR.name]
        spec = from_proto(message, kind)
        if validator is not None and (problems := validator(spec)):
            raise InvalidSpecError(problems)
        require_spec_features(get_cluster(view), spec)
