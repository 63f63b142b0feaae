"""The node's open tunnels. They do not belong to a session, so they survive a leader change."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

import grpc.aio
import structlog

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.rpc.handler_table import HandlerTable
from swarmpy.rpc.tunnel import to_result

MAX_TUNNELS: Final = 128
_log = structlog.get_logger()


class TunnelRunner:
    """Opens the tunnels that managers request, and runs each in its own task.

    Args:
        dial: returns a new channel to the manager at an address.
        report: tells the leader whether a tunnel was opened.
        relay_to: returns the follower through which the node reaches a manager's address; empty if it needs none.
    """

    def __init__(
        self,
        dial: Callable[[str], grpc.aio.Channel],
        api: HandlerTable,
        report: Callable[[pb.TunnelResult], None],
        max_tunnels: int = MAX_TUNNELS,
        relay_to: Callable[[str], str] = lambda _: "",
    ) -> None:
        self._dial = dial
        self._api = api
        self._report = report
        self._max_tunnels = max_tunnels
        self._relay_to = relay_to
        self._requests: asyncio.Queue[pb.TunnelRequest] = asyncio.Queue(max_tunnels)
        self.open_count = 0

    def put(self, request: pb.TunnelRequest) -> None:
        """Start to open a tunnel, or refuse it if the node is at its limit."""
        if self.open_count >= self._max_tunnels:
            message = (
                f"{self._max_tunnels} calls from managers are already open: close some exec sessions or forwarded "
                "connections"
            )
            self._report(to_result(SwarmError(Code.RESOURCE_EXHAUSTED, message), request.id))
            return
        self.open_count += 1
        self._requests.put_nowait(request)

    async def run(self) -> None:
        """Serve tunnels until cancelled, which closes them."""
        async with asyncio.TaskGroup() as group:
            while True:
                group.create_task(self._serve(await self._requests.get()))

    async def _serve(self, request: pb.TunnelRequest) -> None:
        from swarmpy.worker.session.tunnels.relay import serve_tunnel  # most nodes never need it

        def on_connected() -> None:
            _log.info("tunnel_opened", method=request.method, manager=request.manager_addr)
            self._report(to_result(None, request.id))

        try:
            await serve_tunnel(request, self._dial, self._api, on_connected, self._relay_to(request.manager_addr))
        except SwarmError as error:
            _log.warning("tunnel_not_opened", method=request.method, manager=request.manager_addr, error=error.message)
            self._report(to_result(error, request.id))
        except Exception as error:  # noqa: BLE001  # an RPC boundary: one call must not stop the worker
            _log.error("tunnel_failed", method=request.method, exc_info=error)
        finally:
            self.open_count -= 1
