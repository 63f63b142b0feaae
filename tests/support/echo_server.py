"""A task that echoes HTTP request bodies and UDP datagrams on all addresses, at the port in `$PORT_8000`."""

from __future__ import annotations

import contextlib
import os
import socket
import threading
from collections.abc import Iterable
from typing import BinaryIO


def read_body(stream: BinaryIO) -> bytes:
    """Read an HTTP message, and return its body."""
    head: Iterable[bytes] = iter(lambda: stream.readline().strip().lower(), b"")
    lengths = [int(line.partition(b":")[2]) for line in head if line.startswith(b"content-length:")]
    return stream.read(sum(lengths))


def echo_request(connection: socket.socket) -> None:
    with connection, connection.makefile("rb") as stream, contextlib.suppress(ConnectionError):
        body = read_body(stream)
        connection.sendall(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))


def echo_datagrams(sock: socket.socket) -> None:
    while True:
        sock.sendto(*sock.recvfrom(1 << 16))


def main() -> None:
    address = ("0.0.0.0", int(os.environ["PORT_8000"]))
    with socket.socket(type=socket.SOCK_DGRAM) as udp:
        udp.bind(address)
        threading.Thread(target=echo_datagrams, args=(udp,), daemon=True).start()
        with socket.create_server(address) as listener:
            while True:
                threading.Thread(target=echo_request, args=(listener.accept()[0],), daemon=True).start()


if __name__ == "__main__":
    main()
