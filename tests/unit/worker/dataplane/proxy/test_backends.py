"""Tests of how the load balancer addresses and connects to backends."""

from __future__ import annotations

import socket

import pytest

from swarmpy.model.networking.endpoints import Backend, HostPort, Transport
from swarmpy.worker.dataplane.proxy.pool import PooledBackend, backend_address
from tests.support.ports import free_port


@pytest.mark.parametrize(
    ("port", "expected"),
    [
        (HostPort(target=80, port=20000), ("10.0.0.2", 20000)),
        (HostPort(target=80, port=8080, address="0.0.0.0"), ("10.0.0.2", 8080)),
        (HostPort(target=80, port=8080, address="192.168.1.2"), ("192.168.1.2", 8080)),
        (HostPort(target=80, port=8080, address="127.0.0.1"), None),
        (HostPort(target=81, port=20000), None),
        (HostPort(target=80, port=20000, transport=Transport.UDP), None),
    ],
)
def test_backend_address_is_the_ports_or_the_nodes(port: HostPort, expected: object) -> None:
    backend = Backend(task_id="t", service_id="s", slot=1, node_id="n", address="10.0.0.2", ports=(port,))
    assert backend_address(backend, 80) == expected


def test_loopback_only_port_does_not_hide_a_public_one() -> None:
    ports = (HostPort(target=80, port=80, address="127.0.0.1"), HostPort(target=80, port=81, address="0.0.0.0"))
    backend = Backend(task_id="t", service_id="s", slot=1, node_id="n", address="10.0.0.2", ports=ports)
    assert backend_address(backend, 80) == ("10.0.0.2", 81)


def test_loopback_node_is_reached_on_loopback() -> None:
    port = HostPort(target=80, port=8080, address="127.0.0.2")
    backend = Backend(task_id="t", service_id="s", slot=1, node_id="n", address="127.0.0.2", ports=(port,))
    assert backend_address(backend, 80) == ("127.0.0.2", 8080)


@pytest.mark.parametrize(
    ("source", "seen"), [("127.0.0.9", "127.0.0.9"), ("", "127.0.0.1"), ("192.0.2.1", "127.0.0.1")]
)
def test_remote_backends_are_dialed_from_the_data_address(source: str, seen: str) -> None:
    """Only that address is let in there; one that this machine does not have any more is no obstacle here."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        sock, _ = PooledBackend("t1", server.getsockname(), source).open_socket(has_bytes=False)
        assert sock is not None
        accepted, (address, _) = server.accept()
        accepted.close()
        sock.close()
        assert address == seen
        with PooledBackend("t1", server.getsockname(), source).open_datagram_socket() as datagrams:
            assert datagrams.getsockname()[0] == seen


def test_udp_flow_does_not_take_the_port_of_a_stopped_backend(monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel can pick any free ephemeral port as the source, including the one that the socket connects to."""
    address = ("127.0.0.1", free_port())
    unlucky, other = socket.socket(type=socket.SOCK_DGRAM), socket.socket(type=socket.SOCK_DGRAM)
    with unlucky, other, socket.socket(type=socket.SOCK_DGRAM) as task:
        unlucky.bind(address)
        sockets = iter((unlucky, other))
        monkeypatch.setattr(socket, "socket", lambda *_: next(sockets))
        assert PooledBackend("t1", address).open_datagram_socket() is other
        task.bind(address)


@pytest.mark.parametrize("has_bytes", [False, True])
def test_handshake_ack_is_deferred_only_with_data_to_send(has_bytes: bool) -> None:
    """A server that speaks first would wait 200 ms for its client."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        sock, _ = PooledBackend("t1", server.getsockname()).open_socket(has_bytes=has_bytes)
        assert sock is not None
        holds_back = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT)
        sock.close()
    assert bool(holds_back) is has_bytes
