"""An HTTP proxy on loopback that forwards to configured hosts and rejects all others."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Self


class HttpProxy:
    """A proxy that records its requests in `requests`, such as `CONNECT name:443` or `GET http://name/`.

    Args:
        routes: maps each requested host and port to a loopback `host:port`.
        answer: if set, the status with which every request is rejected.
    """

    def __init__(self, routes: Mapping[str, str] | None = None, *, answer: str = "") -> None:
        self.requests: list[str] = []
        self.heads: list[str] = []
        self.url = ""
        self._routes = routes or {}
        self._response = answer
        self._server: asyncio.Server | None = None

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._serve, "127.0.0.1", 0)
        self.url = f"http://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_: object) -> None:
        assert self._server is not None, "it was started"
        self._server.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            head = await reader.readuntil(b"\r\n\r\n")
            method, target, _ = head.decode("latin-1").split(" ", 2)
            self.requests.append(f"{method} {target}")
            self.heads.append(head.decode("latin-1"))
            name = target if method == "CONNECT" else target.split("/")[2]
            address = self._routes.get(name, "")
            if self._response or not address:
                writer.write(f"HTTP/1.1 {self._response or '403 Forbidden'}\r\nContent-Length: 0\r\n\r\n".encode())
                await writer.drain()
                return
            host, _, port = address.partition(":")
            inner, outer = await asyncio.open_connection(host, int(port))
            if method == "CONNECT":
                writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
            else:
                outer.write(head)
            async with asyncio.TaskGroup() as group:
                group.create_task(forward(reader, outer))
                group.create_task(forward(inner, writer))
        except (OSError, asyncio.IncompleteReadError):
            return
        finally:
            writer.close()


async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy a stream to its end, then close the writer."""
    while data := await reader.read(1 << 16):
        writer.write(data)
        await writer.drain()
    writer.close()
