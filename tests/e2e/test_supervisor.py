"""The supervisor's control socket, the listening sockets it holds, and its startup errors."""

from __future__ import annotations

import contextlib
import json
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from scripts.cluster import blocking_until
from swarmpy.daemon.client import AsyncSupervisorClient, SupervisorClient, socket_path
from swarmpy.errors import Code, SwarmError
from swarmpy.linux import proc
from tests.support.node_process import FAKE, JsonLinesClient, NodeProcess
from tests.support.ports import free_port

pytestmark = pytest.mark.e2e

LOCAL = "127.0.0.1"


@pytest.fixture
def node() -> Iterator[NodeProcess]:
    with NodeProcess() as node:
        yield node.start()


def inode(sock: socket.socket) -> int:
    return os.fstat(sock.fileno()).st_ino


def test_the_same_bind_returns_the_same_socket_until_it_is_unbound(node: NodeProcess) -> None:
    port = free_port()
    with node.supervisor() as client:
        with client.bind("tcp", LOCAL, port) as one, client.bind("tcp", LOCAL, port) as two:
            assert inode(one) == inode(two)
            assert one.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) == 1
            assert one.gettimeout() is None or one.gettimeout() == 0.0
            assert not os.get_inheritable(one.fileno())
        # Nobody but the supervisor has it now, and still a connection is taken.
        with socket.create_connection((LOCAL, port), 5) as connection:
            connection.sendall(b"early")
            with client.bind("tcp", LOCAL, port) as again:
                again.settimeout(5)
                accepted, _ = again.accept()
                with accepted:
                    accepted.settimeout(5)
                    assert accepted.recv(5) == b"early"
        client.unbind("tcp", LOCAL, port)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((LOCAL, port), 5)
        with client.bind("udp", LOCAL, free_port()) as datagrams:
            assert datagrams.type == socket.SOCK_DGRAM


def test_failed_bind_reports_the_reason(node: NodeProcess) -> None:
    with node.supervisor() as client, socket.socket() as taken:
        taken.bind((LOCAL, 0))
        taken.listen()
        port = taken.getsockname()[1]
        with pytest.raises(SwarmError) as caught:
            client.bind("tcp", LOCAL, port)
        assert caught.value.code is Code.ALREADY_EXISTS
        assert str(caught.value) == f"port {port} on {LOCAL} is used by another program (tcp)"
        with pytest.raises(SwarmError, match="the address is not on this machine") as caught:
            client.bind("tcp", "192.0.2.1", port)
        assert caught.value.code is Code.UNAVAILABLE
        for wrong in (("sctp", LOCAL, 80), ("tcp", "localhost", 80), ("tcp", LOCAL, 0), ("tcp", LOCAL, 65536)):
            with pytest.raises(SwarmError) as caught:
                client.bind(*wrong)
            assert caught.value.code is Code.INVALID_ARGUMENT


def test_a_data_plane_gives_its_sockets_to_a_new_supervisor(node: NodeProcess) -> None:
    port = free_port()
    with node.supervisor() as client:
        sock = client.bind("tcp", LOCAL, port)
    with sock:
        node.kill("supervisor")
        node.start()
        with node.supervisor() as client:
            with pytest.raises(SwarmError, match="is used by another program"):
                client.bind("tcp", LOCAL, port)
            with pytest.raises(SwarmError, match="is not the tcp socket of"):
                client.return_socket("tcp", LOCAL, port + 1 if port < 65535 else 1, sock)
            with pytest.raises(SwarmError, match="must come with a descriptor"):
                client.call("give", transport="tcp", address=LOCAL, port=port)
            client.return_socket("tcp", LOCAL, port, sock)
            client.return_socket("tcp", LOCAL, port, sock)
            with client.bind("tcp", LOCAL, port) as same:
                assert inode(same) == inode(sock)
            assert client.status()["sockets"] == 1


def test_connection_during_restart_waits_for_the_next_data_plane(node: NodeProcess) -> None:
    port = free_port()
    with node.supervisor() as client, client.bind("tcp", LOCAL, port) as sock, client.bind("udp", LOCAL, port):
        before = inode(sock)
        for name in ("7/udp", "key/node"):
            client.call("keep", name=name, given=sock)
    node.stop(tasks=False)
    with socket.create_connection((LOCAL, port), 5) as early:
        early.sendall(b"early")
        node.start()
        with node.supervisor() as client:
            assert client.status()["sockets"] == 3, "the node's key is for one life of swarmpyd alone"
            with client.bind("tcp", LOCAL, port) as same:
                assert inode(same) == before
                same.settimeout(5)
                connection, _ = same.accept()
                with connection:
                    assert connection.recv(5) == b"early"
    node.stop(tasks=True)
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection((LOCAL, port), 5)


async def test_sockets_of_other_namespaces_are_kept_by_name(node: NodeProcess) -> None:
    client = AsyncSupervisorClient(socket_path(node.state))
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind((LOCAL, 0))
        with pytest.raises(SwarmError) as caught:
            await client.fetch_socket("7/udp")
        assert caught.value.code is Code.NOT_FOUND
        for _ in range(2):
            await client.store_socket("7/udp", sock)
        await client.store_socket("8/udp", sock)
        with await client.fetch_socket("7/udp") as same:
            assert inode(same) == inode(sock)
            assert same.gettimeout() == 0.0
        assert (await client.status())["sockets"] == 2
        await client.retain_sockets(["8/udp", "9/udp"])
        with pytest.raises(SwarmError, match="'7/udp'"):
            await client.fetch_socket("7/udp")
        assert (await client.status())["sockets"] == 1
    client.close()


async def test_the_asyncio_client(node: NodeProcess) -> None:
    client = AsyncSupervisorClient(socket_path(node.state))
    port = free_port()
    sock = await client.bind("tcp", LOCAL, port)
    assert sock.gettimeout() == 0.0
    node.kill("supervisor")
    node.start()
    with pytest.raises(SwarmError) as caught:
        await client.status()
    assert caught.value.retryable
    await client.return_socket("tcp", LOCAL, port, sock)  # connected anew
    assert (await client.status())["sockets"] == 1
    await client.unbind("tcp", LOCAL, port)
    with pytest.raises(SwarmError, match="unknown supervisor operation"):
        await client.call("dance")
    assert (await client.call("exits"))["exits"] == []
    await client.call("set_role", manager=True)
    sock.close()
    client.close()


@pytest.mark.parametrize("name", ["supervisor", "taskhost"])
def test_malformed_requests_get_an_error_and_are_harmless(node: NodeProcess, name: str) -> None:
    path = node.state / "run" / f"{name}.sock"
    pid = node.pid(name)
    garbage = [
        b"\n",
        b"garbage\n",
        b"\xff\xfe\0\n",
        b"[]\n",
        b'"op"\n',
        b"{}\n",
        b'{"op":1}\n',
        b'{"op":"nosuch","seq":{"a":[1]}}\n',
        b'{"op":"start"}\n{"op":"bind"}\n',
        b"[" * 100_000 + b"\n",
        b'{"op":' + b"9" * 10_000 + b"}\n",
        b'{"op":"bind","transport":[],"address":{},"port":"x"}\n',
        b'{"op":"signal","id":5}\n{"op":"exec","argv":"ls","timeout_s":NaN}\n',
        b'{"op":"restart","process":"init"}\n{"op":"set_role","manager":1}\n{"op":"forget"}\n',
    ]
    with JsonLinesClient(path) as lines:
        lines.sock.sendall(b"".join(garbage))
        # Each line but the empty one is answered by a sentence, in order.
        for _ in range(sum(chunk.count(b"\n") for chunk in garbage) - 1):
            answer = lines.receive()
            assert answer["ok"] is False
            assert answer["error"]
            assert answer["code"] != "internal", answer
    with JsonLinesClient(path) as lines:
        with contextlib.suppress(BrokenPipeError):  # it may hang up before it has read all
            lines.sock.sendall(b"x" * ((1 << 20) + (1 << 16)))
        assert "longer than" in lines.receive()["error"]
        with contextlib.suppress(ConnectionResetError):  # it leaves the rest of the line unread
            assert lines.sock.recv(1) == b""
    with JsonLinesClient(path) as lines:
        lines.sock.sendall(b'{"op":"li')  # and gone
    assert node.pid(name) == pid
    assert "Traceback" not in node.log()


@pytest.mark.parametrize("name", ["supervisor", "taskhost"])
def test_a_client_that_does_not_read_is_dropped(node: NodeProcess, name: str) -> None:
    op = "status" if name == "supervisor" else "list"
    for number in range(20):
        node.run_task(f"t{number}", "exit 0")
    with JsonLinesClient(node.state / "run" / f"{name}.sock") as slow:
        with pytest.raises((BrokenPipeError, ConnectionResetError)):
            while True:
                slow.send(op=op)
        node.tasks()  # others are served meanwhile
        assert node.process("taskhost")["restarts"] == 0


def test_the_sockets_belong_to_owner_and_group(node: NodeProcess) -> None:
    for name in ("supervisor", "taskhost"):
        assert (node.state / "run" / f"{name}.sock").stat().st_mode & 0o777 == 0o660
    assert node.state.stat().st_mode & 0o777 == (0o711 if os.geteuid() == 0 else 0o700)


def start_fails(*options: str, state: Path) -> str:
    command = [sys.executable, "-m", "swarmpy.daemon", "--state-dir", str(state), *options]
    done = subprocess.run(command, capture_output=True, text=True, timeout=15, check=False)
    assert done.returncode == 1
    assert done.stderr.count("\n") == 1
    return done.stderr.strip()


def test_startup_failure_gives_a_one_line_error(node: NodeProcess, tmp_path: Path) -> None:
    state = node.directory / "other"
    assert start_fails(state=node.state) == (
        f"swarmpyd: the state directory {node.state} is in use by another swarmpyd, pid {node.pid('supervisor')}"
    )
    assert "too long for UNIX sockets" in start_fails(state=Path("/tmp") / ("x" * 100))
    assert start_fails(state=Path("/dev/null/x")) == (
        "swarmpyd: cannot use the state directory /dev/null/x: not a directory"
    )
    assert "--addr localhost: not an IP address" in start_fails("--addr", "localhost", state=state)
    assert "--addr 192.0.2.7: not on this machine" in start_fails("--addr", "192.0.2.7", state=state)
    assert "--addr 0.0.0.0: other nodes cannot reach a wildcard address" in start_fails(
        "--addr", "0.0.0.0", state=state
    )
    (state / "node.json").write_text(json.dumps({"version": 2}))
    assert "has format version 2, and this swarmpyd reads version 1 only" in start_fails(state=state)
    (state / "node.json").write_text("{")
    assert "restore it or remove it" in start_fails(state=state)
    usage = subprocess.run([*node.command(), "--nosuch"], capture_output=True, timeout=15, check=False)
    assert usage.returncode == 2


def test_systemd_is_notified() -> None:
    with NodeProcess() as node, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        path = node.directory / "notify"
        systemd.bind(str(path))
        systemd.settimeout(15)
        node.environment["NOTIFY_SOCKET"] = str(path)
        node.start()
        with node.supervisor() as client:
            client.call("ready")  # what a worker says when it answers commands
        assert systemd.recv(100) == b"READY=1"
        worker = node.pid("worker")
        blocking_until(
            lambda: b"NOTIFY_SOCKET" not in proc.read(worker, "environ"),
            what="the worker has an environment of its own",
        )
        with node.supervisor() as client:
            client.shutdown(tasks=True)
        assert systemd.recv(100) == b"STOPPING=1"


def test_worker_configuration_error_does_not_block_readiness() -> None:
    refuse = ["/bin/sh", "-c", 'echo "no such cluster" >"$2/run/worker.error"; exit 78', "worker"]
    with NodeProcess(worker=refuse) as node, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(node.directory / "notify"))
        systemd.settimeout(15)
        node.environment["NOTIFY_SOCKET"] = str(node.directory / "notify")
        node.start()
        assert systemd.recv(100) == b"READY=1\nSTATUS=no worker yet: no such cluster"


def test_children_hold_none_of_the_supervisors_descriptors() -> None:
    with NodeProcess(worker=FAKE) as node:
        node.start()
        with node.supervisor() as client, client.bind("tcp", LOCAL, free_port()):
            node.stop(tasks=False)
        node.start()  # with what the last one has left
        fds = Path(f"/proc/{node.pid('worker')}/fd")
        # Until it has exec'ed the shell, and that the sleep, the fork has them all.
        blocking_until(lambda: sorted(fd.name for fd in fds.iterdir()) == ["0", "1", "2"])


def test_unreachable_supervisor_is_reported(tmp_path: Path) -> None:
    with pytest.raises(SwarmError, match="is swarmpyd running") as caught:
        SupervisorClient(tmp_path / "none.sock")
    assert caught.value.code is Code.UNAVAILABLE
