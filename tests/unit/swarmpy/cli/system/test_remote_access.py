"""`swarmpy system dial-stdio`."""

from __future__ import annotations

import os
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from swarmpy.cli.system.remote_access import relay


def test_output_continues_after_the_input_has_ended() -> None:
    (client, stdio), (connection, server) = socket.socketpair(), socket.socketpair()
    with ThreadPoolExecutor() as pool, client, stdio, connection, server, server.makefile("rb") as requests:
        relaying = pool.submit(relay, connection, stdio.fileno(), stdio.fileno())
        client.sendall(b"request")
        client.shutdown(socket.SHUT_WR)
        assert requests.read() == b"request"
        server.sendall(b"response")
        server.shutdown(socket.SHUT_WR)
        relaying.result()
        assert client.recv(100) == b"response"


def test_relay_ends_when_the_client_is_gone_although_the_server_is_silent() -> None:
    (connection, server), (output, target) = socket.socketpair(), os.pipe()
    with ThreadPoolExecutor() as pool, Path(os.devnull).open() as source, os.fdopen(target, "wb"), connection, server:
        relaying = pool.submit(relay, connection, source.fileno(), target)
        assert server.recv(1) == b""
        os.close(output)
        relaying.result(timeout=10)


def test_node_that_is_not_running_is_named(shell) -> None:
    done = shell("swarmpy system dial-stdio")
    assert (done.status, done.out) == (1, "")
    assert f"{shell.state_dir}/run/docker.sock" in done.err
