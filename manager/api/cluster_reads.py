"""Responses to workers that read the cluster's state, reduced to an allow-list of fields."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

import grpc.aio
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from swarmpy.manager.api.authorization import peer_name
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
                # Packed rows cannot be redacted, especially by an older manager that only relays them.
                request.page.ClearField("packed")
            response = await handler.unary_unary(request, context)
            return redact(response) if peer_name(context).role is NodeRole.WORKER else response

        codec = (handler.request_deserializer, handler.response_serializer)
        return grpc.unary_unary_rpc_method_handler(call, *codec)


_VISIBLE_FIELDS: Final[Mapping[str, str]] = {
    "ContainerAttachment": "id node_id name problem",
    "ContainerSpec": "image workdir user groups hostname labels stop_signal hosts dns dns_search dns_options cap_add "
    "cap_drop sysctls",
    "DataLeftBehind": "task_id source old_node new_node",
    "DeviceMapping": "source target access",
    "FileReference": "source target uid gid payload",
    "HostPort": "address",
    "Isolation": "device_rules seccomp apparmor runtime",
    **{f"List{noun}sResponse": "next_page" for noun in ("Network", "Node", "Service", "Task")},
    "LogDriver": "name",
    "ManagerStatus": "addr",
    "Mount": "source target options labels driver",
    "Move": "task_id node_id",
    "Network": "id subnet gateway problem",
    "NetworkAddress": "network_id address",
    "NetworkAttachment": "target aliases address links mac_address",
    "NetworkSpec": "name labels subnet gateway ip_range aux_addresses config_from",
    "Node": "id message addr data_addr boot_id",
    "NodeDescription": "hostname engine_labels engine_version capabilities container_runtime storage_driver subnets "
    "firewall_problems",
    "NodeSecurity": "issuer trusted",
    "NodeSpec": "name labels",
    "Placement": "constraints preferences platforms",
    "Platform": "os arch",
    "PortSpec": "name address",
    "Resources": "generic",
    "Schedule": "cron timezone",
    "ScheduleStatus": "message",
    "Service": "id allocation_problem",
    "ServicePort": "name address",
    "ServiceSpec": "name labels",
    "ServiceVersion": "id service_id name labels",
    "Task": "id service_id node_id pending_reason message pinned_to volume_warning status_reason pending_causes",
    "Ulimit": "name",
    "UnservedPort": "address reason",
}
"""The string and map fields that workers may see, by message type. Numbers, enums and booleans are always visible."""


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
    for field, value in message.ListFields():
        if field.name in visible:
            continue
        if field.message_type is None:
            if field.name == "env":
                value[:] = [f"{pair.partition('=')[0]}=" for pair in value]
            elif field.name == "test":
                del value[1:]  # the first word is the kind of the health check
            elif field.type in (FieldDescriptor.TYPE_STRING, FieldDescriptor.TYPE_BYTES):
                message.ClearField(field.name)
        elif field.message_type.GetOptions().map_entry:
            if field.message_type.fields_by_name["value"].type == FieldDescriptor.TYPE_STRING:
                value.update(dict.fromkeys(value, ""))
            else:
                message.ClearField(field.name)
        else:
            for item in (value,) if isinstance(value, Message) else value:
                _redact_in_place(item)
