"""A workaround for processes that make gRPC calls on one event loop after another.

All loops of a process share gRPC's completion queue. A cancelled call completes a moment after `cancel` returns, and
gRPC offers no way to wait for that. If the call's loop is closed by then, the next loop receives the completion, fails
to pass it on, and logs a traceback (grpcio 1.85). Nothing is lost: closing the loop cancelled whatever waited for it.
"""

from __future__ import annotations

import asyncio
from typing import Any


def ignore_late_completions() -> None:
    """Keep the running loop from logging the completions of closed loops. Call it before the loop's first channel."""
    asyncio.get_running_loop().set_exception_handler(_log_other_errors)


def _log_other_errors(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    is_from_grpc = "PollerCompletionQueue" in context["message"]
    if not (is_from_grpc and str(context.get("exception")) == "Event loop is closed"):
        loop.default_exception_handler(context)
