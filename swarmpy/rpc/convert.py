"""Generic conversion between a model struct and the protobuf message of the same name.

Field names match (a test checks this), so both directions go through plain dictionaries, which msgspec and protobuf
handle natively. No conversion is written by hand, and only non-default fields cost time.
"""

from __future__ import annotations

import re
import typing
from collections.abc import Callable
from functools import cache
from typing import Any, Final, TypeVar

import msgspec
from google.protobuf import message_factory
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from swarmpy.api.v1 import types_pb2
from swarmpy.errors import invalid
from swarmpy.model.base import Model

S = TypeVar("S", bound=Model)

Fields = dict[str, Any]
Reader = Callable[[Message], Fields]
FieldConverter = Callable[[Any], Any]

_TOO_LARGE: Final = re.compile(r"out of range: (-?\d+)")


def to_proto(struct: Model) -> Message:
    """Convert a struct to the protobuf message of the same name, setting only non-default fields.

    Raises:
        SwarmError: INVALID_ARGUMENT, a number is out of range for its field.
    """
    try:
        return _message_type(type(struct))(**msgspec.to_builtins(struct, builtin_types=(bytes,)))
    except ValueError as error:
        if not (match := _TOO_LARGE.search(str(error))):
            raise
        raise invalid(f"the number {match[1]} is too large") from error


def fill(message: Message, struct: Model) -> None:
    """Merge the non-default fields of `struct` into `message`."""
    message.MergeFrom(to_proto(struct))


def from_proto(message: Message, struct_type: type[S]) -> S:
    """Convert a protobuf message to a struct; absent fields take the struct's defaults.

    Unknown fields are dropped. An unknown enum value raises ValueError, which the RPC boundary reports as an invalid
    argument.
    """
    return msgspec.convert(_reader(struct_type)(message), struct_type)


def pack(struct: Model) -> bytes:
    """Encode a struct as MessagePack, the store's format, at a tenth of the cost of a protobuf message."""
    return msgspec.msgpack.encode(struct)


def unpack(data: bytes, struct_type: type[S]) -> S:
    """Decode a struct encoded by `pack`, ignoring unknown fields.

    Raises:
        ValueError: the data is not a valid struct of this type.
    """
    struct: S = _decoder(struct_type).decode(data)
    return struct


@cache
def _decoder(struct_type: type[S]) -> msgspec.msgpack.Decoder[S]:
    return msgspec.msgpack.Decoder(struct_type)


@cache
def _message_type(struct_type: type[Model]) -> type[Message]:
    """Return the protobuf message class with the same name as `struct_type`.

    The message must be defined in `types.proto`, or in a .proto file whose module the caller has imported.
    """
    name = f"{types_pb2.DESCRIPTOR.package}.{struct_type.__name__}"
    return message_factory.GetMessageClass(types_pb2.DESCRIPTOR.pool.FindMessageTypeByName(name))


@cache
def _reader(struct_type: type[Model]) -> Reader:
    """Return a function that converts a message to a dictionary of fields.

    protobuf omits zero values, so absent fields that the struct requires are filled in with zeros.
    """
    descriptors = typing.cast("dict[str, FieldDescriptor]", _message_type(struct_type).DESCRIPTOR.fields_by_name)
    zeros: Fields = {}
    # Keyed by descriptor, which also keeps it alive; otherwise protobuf would recreate it on every access.
    converters: dict[FieldDescriptor, tuple[str, FieldConverter | None]] = {}
    for field in msgspec.structs.fields(struct_type):
        descriptor = descriptors[field.name]
        converters[descriptor] = (field.name, _field_converter(descriptor, field.type))
        if field.required:
            zeros[field.name] = descriptor.default_value if descriptor.message_type is None else {}

    def read(message: Message) -> Fields:
        fields = zeros.copy()
        for descriptor, value in message.ListFields():
            name, convert = converters[descriptor]
            fields[name] = value if convert is None else convert(value)
        return fields

    return read


def _field_converter(descriptor: FieldDescriptor, hint: Any) -> FieldConverter | None:
    """Return a function that converts a field's value to plain data, or None for a scalar, which needs none."""
    if descriptor.message_type is None:
        return _copy if descriptor.is_repeated else None
    if typing.get_origin(hint) is dict:
        return dict
    (struct_type,) = (arg for arg in (hint, *typing.get_args(hint)) if _is_struct(arg))
    read = _reader(struct_type)
    if descriptor.is_repeated:
        return lambda values: [read(value) for value in values]
    return read


def _copy(values: Any) -> Any:
    return values[:]  # twice as fast as list(values)


def _is_struct(hint: Any) -> bool:
    return isinstance(hint, type) and issubclass(hint, Model)
