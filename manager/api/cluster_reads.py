"""Responses to workers that read the cluster's state, reduced to an allow-list of fields."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import grpc.aio
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from swarmpy.manager.api.authorization import peer_name
from swarmpy.model.spec.fields import FIELDS, Sensitivity, fields_of
from swarmpy.model.states import NodeRole
from swarmpy.rpc.policy import Nodes, policy_of


class RedactionInterceptor(grpc.aio.ServerInterceptor):
    """Interceptor that redacts responses to workers. It runs after authorization and before the handler."""

    async def intercept_service(self, continuation: Any, details: grpc.HandlerCallDetails) -> Any:
        """Return the handler of `details.method`, wrapped if workers may call it."""
        handler = await continuation(details)
        if handler is None or policy_of(details.method).nodes is not Nodes.READERS:
            return handler

        async def call(request: Any, context: Any) -> Any:
            if "page" in request.DESCRIPTOR.fields_by_name:
                # Ask for rows as protobuf messages. Rows that are packed into opaque bytes cannot be redacted.
                request.page.ClearField("packed")
            response = await handler.unary_unary(request, context)
            return redact(response) if peer_name(context).role is NodeRole.WORKER else response

        codec = (handler.request_deserializer, handler.response_serializer)
        return grpc.unary_unary_rpc_method_handler(call, *codec)


_VISIBLE_FIELDS: Final[Mapping[str, str]] = {
    "ContainerAttachment": "id node_id name problem",
    "DataLeftBehind": "task_id source old_node new_node",
    "HostPort": "address",
    **{f"List{noun}sResponse": "next_page" for noun in ("Network", "Node", "Service", "Task")},
    "ManagerStatus": "addr",
    "MeshReport": "public_key endpoints driver address problem",
    "Move": "task_id node_id",
    "Network": "id subnet gateway problem",
    "NetworkAddress": "network_id address",
    "NetworkSpec": "name labels subnet gateway ip_range aux_addresses config_from",
    "Node": "id message addr data_addr boot_id observed_addr former_hostnames",
    "NodeAbsence": "cause",
    "NodeDescription": "hostname engine_labels engine_version capabilities container_runtime storage_driver subnets "
    "firewall_problems",
    "NodeMesh": "address public_key former_address problem",
    "NodeReboot": "step",
    "NodeSecurity": "issuer trusted",
    "NodeSpec": "name labels",
    "Platform": "os arch",
    "ScheduleStatus": "message",
    "Service": "id allocation_problem",
    "ServicePort": "name address",
    "ServiceVersion": "id service_id name labels",
    "Task": "id service_id node_id pending_reason message pinned_to volume_warning status_reason pending_causes",
    "UnservedPort": "address reason",
}
"""The string and map fields that workers may see, by message type. Numbers, enums and booleans are always visible."""

_SPEC_FIELDS: Final = {struct.__name__: {row.name: row.sensitivity for row in fields_of(struct)} for struct in FIELDS}
"""The sensitivity of each field in the messages of a service's spec, which `_VISIBLE_FIELDS` does not list."""

_TEXT_TYPES: Final = (FieldDescriptor.TYPE_STRING, FieldDescriptor.TYPE_BYTES, FieldDescriptor.TYPE_MESSAGE)


def redact(response: Message) -> Message:
    """Return a copy of a response with disallowed strings cleared.

    Environment variables and options keep their names.
    """
    redacted = type(response)()
    redacted.CopyFrom(response)
    redacted.DiscardUnknownFields()
    _redact_in_place(redacted)
    return redacted


def _redact_in_place(message: Message) -> None:
    visible = _VISIBLE_FIELDS.get(message.DESCRIPTOR.name, "").split()
    spec_fields = _SPEC_FIELDS.get(message.DESCRIPTOR.name, {})
    for field, value in message.ListFields():
        sensitivity = spec_fields.get(field.name, Sensitivity.PUBLIC if field.name in visible else Sensitivity.PRIVATE)
        is_struct = field.message_type is not None and not field.message_type.GetOptions().map_entry
        match sensitivity:
            case Sensitivity.PUBLIC | Sensitivity.PRIVATE if is_struct:
                for item in (value,) if isinstance(value, Message) else value:
                    _redact_in_place(item)
            case Sensitivity.PUBLIC:
                pass
            case Sensitivity.PRIVATE if field.type not in _TEXT_TYPES:
                pass
            case Sensitivity.PRIVATE | Sensitivity.SECRET if _is_string_map(field):
                value.update(dict.fromkeys(value, ""))
            case Sensitivity.ENVIRONMENT:
                value[:] = [f"{pair.partition('=')[0]}=" for pair in value]
            case Sensitivity.PROBE:
                del value[1:]
            case _:
                message.ClearField(field.name)


def _is_string_map(field: FieldDescriptor) -> bool:
    entry = field.message_type
    if entry is None or not entry.GetOptions().map_entry:
        return False
    return entry.fields_by_name["value"].type == FieldDescriptor.TYPE_STRING
