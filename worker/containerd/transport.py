"""gRPC transport to containerd: adds the namespace, lease and deadline to calls; converts errors and shared types."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final, TypeVar

import grpc
import grpc.aio
from google.protobuf.timestamp_pb2 import Timestamp

from swarmpy.errors import Code, SwarmError
from swarmpy.rpc.dial import COMMON, Options
from swarmpy.worker.containerd.api import types_pb2
from swarmpy.worker.containerd.types import Descriptor, Mount

UNARY_TIMEOUT_S: Final = 10.0
SLOW_TIMEOUT_S: Final = 60.0
"""Deadline for calls that involve work by a runtime, file system or disk."""
NAMESPACE_KEY: Final = "containerd-namespace"
LEASE_KEY: Final = "containerd-lease"

_OPTIONS: Final[Options] = (
    *COMMON,
    ("grpc.default_authority", "localhost"),  # a socket path is not a valid authority
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 1_000),  # the timeout of one connection attempt
    ("grpc.max_reconnect_backoff_ms", 500),
)
_CODES: Final[Mapping[grpc.StatusCode, Code]] = {
    grpc.StatusCode.INVALID_ARGUMENT: Code.INVALID_ARGUMENT,
    grpc.StatusCode.NOT_FOUND: Code.NOT_FOUND,
    grpc.StatusCode.ALREADY_EXISTS: Code.ALREADY_EXISTS,
    grpc.StatusCode.FAILED_PRECONDITION: Code.FAILED_PRECONDITION,
    grpc.StatusCode.PERMISSION_DENIED: Code.PERMISSION_DENIED,
    grpc.StatusCode.UNAUTHENTICATED: Code.UNAUTHENTICATED,
    grpc.StatusCode.UNIMPLEMENTED: Code.NOT_SUPPORTED,
    grpc.StatusCode.UNAVAILABLE: Code.UNAVAILABLE,
    grpc.StatusCode.CANCELLED: Code.UNAVAILABLE,
    grpc.StatusCode.DEADLINE_EXCEEDED: Code.DEADLINE_EXCEEDED,
    grpc.StatusCode.RESOURCE_EXHAUSTED: Code.RESOURCE_EXHAUSTED,
    grpc.StatusCode.OUT_OF_RANGE: Code.OUT_OF_SEQUENCE,
    grpc.StatusCode.ABORTED: Code.OUT_OF_SEQUENCE,
    grpc.StatusCode.DATA_LOSS: Code.CORRUPT,
}

_SHIM_ERROR_PATTERNS: Final = (
    (re.compile("context deadline exceeded"), Code.DEADLINE_EXCEEDED),
    (re.compile("context canceled|ttrpc: closed"), Code.UNAVAILABLE),
)
"""containerd reports a slow or terminated shim as UNKNOWN, so these errors are recognized by their text."""
Request = TypeVar("Request")
Response = TypeVar("Response")
Metadata = tuple[tuple[str, str], ...]


class Transport:
    """The gRPC channel shared by the per-service clients. `metadata` is sent with every call."""

    def __init__(self, channel: grpc.aio.Channel, metadata: Metadata) -> None:
        self.channel = channel
        self.metadata = metadata

    async def call(
        self,
        method: grpc.aio.UnaryUnaryMultiCallable[Request, Response],
        request: Request,
        what: str,
        deadline_s: float | None = UNARY_TIMEOUT_S,
    ) -> Response:
        """Make a unary call.

        Args:
            what: describes the operation, for an error message of the form "cannot <what>".
            deadline_s: the timeout; None for no limit.

        Raises:
            SwarmError: if the call fails.
        """
        with translate_errors(what):
            return await method(request, timeout=deadline_s, metadata=self.metadata)

    async def stream(
        self, method: grpc.aio.UnaryStreamMultiCallable[Request, Response], request: Request, what: str
    ) -> AsyncIterator[Response]:
        """Make a server-streaming call and yield its responses.

        Raises:
            SwarmError: if the call fails, possibly mid-stream.
        """
        call = method(request, metadata=self.metadata)
        try:
            with translate_errors(what):
                async for response in call:
                    yield response
        finally:
            call.cancel()


def open_channel(socket: Path) -> grpc.aio.Channel:
    """Return a channel to containerd's Unix socket. It connects on the first call and reconnects automatically."""
    return grpc.aio.insecure_channel(f"unix:{socket}", options=_OPTIONS)


@contextmanager
def translate_errors(operation: str) -> Iterator[None]:
    """Convert a gRPC error raised in the block to a SwarmError."""
    try:
        yield
    except grpc.aio.AioRpcError as error:
        raise to_error(error.code(), error.details() or "", operation) from error


def to_error(status: grpc.StatusCode, details: str, operation: str) -> SwarmError:
    """Build the SwarmError for a gRPC call that failed during `operation`."""
    code = _CODES.get(status, Code.INTERNAL)
    if status is grpc.StatusCode.UNKNOWN:
        code = next((shim_code for pattern, shim_code in _SHIM_ERROR_PATTERNS if pattern.search(details)), code)
    message = details.strip() or status.name.lower().replace("_", " ")
    # containerd also reports UNAVAILABLE if another writer has locked a blob write. Keep the message in that case.
    if status is grpc.StatusCode.UNAVAILABLE and "locked" not in message:
        message = f"containerd is not responding ({message})"
    elif status is grpc.StatusCode.DEADLINE_EXCEEDED:
        message = "containerd did not respond in time"
    return SwarmError(code, f"cannot {operation}: {message}")


def to_unix_time(time: Timestamp) -> float:
    """Convert a timestamp to Unix time. Go's zero time (year 1), which means unset, becomes 0.0."""
    return max(0.0, time.seconds + time.nanos / 1e9)


def mounts_to_proto(mounts: Iterable[Mount]) -> list[types_pb2.Mount]:
    return [types_pb2.Mount(type=mount.type, source=mount.source, options=mount.options) for mount in mounts]


def mounts_from_proto(messages: Iterable[types_pb2.Mount]) -> tuple[Mount, ...]:
    return tuple(Mount(message.type, message.source, tuple(message.options)) for message in messages)


def descriptor_to_proto(descriptor: Descriptor) -> types_pb2.Descriptor:
    return types_pb2.Descriptor(
        media_type=descriptor.media_type,
        digest=descriptor.digest,
        size=descriptor.size_bytes,
        annotations=descriptor.annotations,
    )


def descriptor_from_proto(message: types_pb2.Descriptor) -> Descriptor:
    return Descriptor(message.media_type, message.digest, message.size, dict(message.annotations))
