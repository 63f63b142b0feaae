"""Clients that start requests at a fixed rate, however long earlier ones take: python -m scripts.bench.steady_load JSON

The argument is a list of `Target`. Each finished request is printed as a line of JSON. The clients stop starting
requests when standard input ends, and exit when the last one has finished.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import socket
import sys
import time
from typing import Final

import aiohttp
import msgspec

from swarmpy.cli.resolve.dns_client import encode_query, parse_response, send_query
from swarmpy.errors import SwarmError

INTERVAL_S: Final = 0.05
GIVE_UP_S: Final = 10.0
UDP_RETRY_S: Final = 1.0
VISITORS: Final = 6
"""The number of sessions of a keep-alive target, each with its own connections and cookies."""


class Target(msgspec.Struct, frozen=True):
    """One path to the servers.

    Attributes:
        host: an address, or a name that `name_server` resolves for each request. Its addresses are tried in order.
        site: the Host header of a client that keeps its connections. Without it, each request has a new connection.
        udp: send a datagram in place of a GET, and repeat it each second until it is answered, like a DNS client.
    """

    name: str
    host: str
    port: int
    name_server: str = ""
    site: str = ""
    udp: bool = False


class Request(msgspec.Struct, frozen=True):
    """A finished request. `start_s` is a Unix time."""

    target: str
    start_s: float
    duration_s: float
    error: str


async def get_on_new_connection(target: Target) -> None:
    addresses: tuple[str, ...] = (target.host,)
    if target.name_server:
        addresses = parse_response(await send_query(encode_query(target.host), target.name_server)).addresses
    for address in addresses:
        try:
            reader, writer = await asyncio.open_connection(address, target.port)
        except OSError:
            continue
        with contextlib.closing(writer):
            writer.write(b"GET / HTTP/1.0\r\n\r\n")
            if b" 200 " not in (status := await reader.readline()):
                raise ConnectionError(f"the response is {status!r}")
            await reader.read()
        return
    raise ConnectionError("cannot connect to any address")


async def get_in_session(target: Target, session: aiohttp.ClientSession) -> None:
    async with session.get(f"http://{target.host}:{target.port}/", headers={"Host": target.site}) as response:
        await response.read()


async def exchange_datagram(target: Target) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sock:
        sock.connect((target.host, target.port))
        while True:
            sock.send(b"ping")
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(UDP_RETRY_S):
                    await asyncio.get_running_loop().sock_recv(sock, 64)
                    return


async def send_request(target: Target, session: aiohttp.ClientSession) -> None:
    start_s, error = time.time(), ""
    try:
        async with asyncio.timeout(GIVE_UP_S):
            if target.site:
                await get_in_session(target, session)
            else:
                await (exchange_datagram if target.udp else get_on_new_connection)(target)
    except (OSError, aiohttp.ClientError, SwarmError) as failure:
        error = f"{type(failure).__name__}: {failure}"
    record = msgspec.json.encode(Request(target.name, start_s, time.time() - start_s, error))
    os.write(sys.stdout.fileno(), record + b"\n")  # in one call, because several processes share the file


async def load(target: Target, stop: asyncio.Event) -> None:
    async with contextlib.AsyncExitStack() as stack:
        sessions = [
            await stack.enter_async_context(
                aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True), raise_for_status=True)
            )
            for _ in range(VISITORS)
        ]
        group, first_s = await stack.enter_async_context(asyncio.TaskGroup()), time.monotonic()
        for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
            await asyncio.sleep(first_s + number * INTERVAL_S - time.monotonic())
            group.create_task(send_request(target, sessions[number % VISITORS]))


async def main(targets: list[Target]) -> None:
    stop = asyncio.Event()
    async with asyncio.TaskGroup() as group:
        for target in targets:
            group.create_task(load(target, stop))
        await asyncio.to_thread(sys.stdin.read)
        stop.set()


if __name__ == "__main__":
    asyncio.run(main(msgspec.json.decode(sys.argv[1], type=list[Target])))
