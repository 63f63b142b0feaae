"""Definitions shared by both ends of a tunnel, the stream through which a manager relays a call to a node."""

from __future__ import annotations

from typing import Final

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.reasons import Reason
from swarmpy.rpc.server import truncate_message

TUNNEL_KEY: Final = "swarmpy-tunnel"
"""The metadata key for the id of the tunnel that a node's stream belongs to."""


def to_result(error: SwarmError | None, tunnel_id: str = "") -> pb.TunnelResult:
    """Return the message that reports `error`, or success if it is None."""
    if error is None:
        return pb.TunnelResult(id=tunnel_id)
    return pb.TunnelResult(
        id=tunnel_id,
        code=error.code.value,
        message=truncate_message(error.message),
        retryable=error.retryable,
        about=error.about,
        reason=error.reason.value,
    )


def raise_for_result(result: pb.TunnelResult, node_name: str) -> None:
    """Raise the error that a node reported, if any, with the node's name in the message."""
    if not result.code:
        return
    code = next((known for known in Code if known.value == result.code), Code.INTERNAL)
    message = f"node {node_name}: {result.message}"
    raise SwarmError(code, message, retryable=result.retryable, about=result.about, reason=Reason.parse(result.reason))
