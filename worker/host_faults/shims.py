"""Finds the shims that do not respond, without containerd's help.

A containerd that starts sends each shim the request `Connect`, and kills the container if no response comes. The same
request therefore tells whether a restart is safe. Shims speak ttrpc, which is a protobuf message behind a small header.
"""

from __future__ import annotations

import asyncio
import json
import struct
from pathlib import Path
from typing import Final

BUNDLES: Final = "io.containerd.runtime.v2.task"
"""The directory, in containerd's state directory, that has `NAMESPACE/CONTAINER` for each shim."""
RESPONSE_TIMEOUT_S: Final = 3.0
_SERVICES: Final = (b"containerd.task.v2.Task", b"containerd.task.v3.Task")  # a shim rejects the one that it lacks
_HEADER: Final = struct.Struct(">IIBB")  # length, stream, type and flags
_REQUEST: Final = 1


async def find_hung_shims(containerd_state: Path, timeout_s: float = RESPONSE_TIMEOUT_S) -> list[str]:
    """Return the IDs of the containers whose shims exist, but do not respond."""
    bundles = sorted((containerd_state / BUNDLES).glob("*/*"))
    found = await asyncio.gather(*(_is_hung(bundle, timeout_s) for bundle in bundles))
    return [bundle.name for bundle, is_hung in zip(bundles, found, strict=True) if is_hung]


async def _is_hung(bundle: Path, timeout_s: float) -> bool:
    try:
        async with asyncio.timeout(timeout_s):
            for service in _SERVICES:
                await _send_connect(_read_socket_path(bundle), service, bundle.name)
    except (FileNotFoundError, NotADirectoryError, ConnectionError, EOFError, ValueError):
        return False  # the shim has ended, or has not started yet
    except OSError:  # a timeout, or its backlog is full
        return True
    return False


def _read_socket_path(bundle: Path) -> str:
    try:
        address = str(json.loads((bundle / "bootstrap.json").read_bytes()).get("address"))
    except FileNotFoundError:  # before containerd 2
        address = (bundle / "address").read_text()
    return address.strip().removeprefix("unix://")


async def _send_connect(path: str, service: bytes, container_id: str) -> None:
    """Return once the shim has begun to respond, even with an error."""
    request = _encode(service, b"Connect", _encode(container_id.encode()))
    reader, writer = await asyncio.open_unix_connection(path)
    try:
        writer.write(_HEADER.pack(len(request), 1, _REQUEST, 0) + request)
        await reader.readexactly(_HEADER.size)
    finally:
        writer.close()


def _encode(*fields: bytes) -> bytes:
    """Return a protobuf message with these fields, numbered from 1. Each must be shorter than 128 bytes."""
    return b"".join(bytes((number << 3 | 2, len(field))) + field for number, field in enumerate(fields, 1))
