"""gRPC channel creation, with the shared channel and server options and TLS name checks."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import grpc
import grpc.aio

from swarmpy.model.states import NodeRole
from swarmpy.rpc.tls import client_credentials
from swarmpy.security.names import USER_PORT_NAME, CertificateSubject, node_name, role_name

if TYPE_CHECKING:
    from swarmpy.security.identity import Identity  # the CLI connects without an identity

MAX_MESSAGE_BYTES: Final = 64 * 1024 * 1024
MAX_RESPONSE_BYTES: Final = 256 * 1024 * 1024
"""The size limit of a manager's response to a node, which receives all endpoints in one message."""
WINDOW_BYTES: Final = 4 * 1024 * 1024
"""The HTTP/2 flow control window: enough for 40 MB/s between continents."""

Options = tuple[tuple[str, int | str], ...]

COMMON: Final[Options] = (
    ("grpc.max_receive_message_length", MAX_MESSAGE_BYTES),
    ("grpc.max_send_message_length", MAX_MESSAGE_BYTES),
    ("grpc.enable_retries", 0),
    # Ignore proxy environment variables; gRPC would apply them to cluster traffic, even on loopback.
    ("grpc.enable_http_proxy", 0),
    # Do not share connections: a pooled one may point to a server that has just exited, or be in backoff.
    ("grpc.use_local_subchannel_pool", 1),
    # Use a fixed window. BDP probing sends a ping for each message after a pause, which doubles its cost.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", WINDOW_BYTES),
    ("grpc.http2.max_frame_size", WINDOW_BYTES // 4),
    ("grpc.enable_channelz", 0),  # we do not serve these statistics
)
PING_S: Final = 5.0
"""The keepalive interval: an idle peer is pinged after this long and has 5 s to respond."""
NETWORK: Final[Options] = (
    *COMMON,
    ("grpc.keepalive_timeout_ms", 5_000),  # detects a dead host
    ("grpc.http2.ping_timeout_ms", 5_000),  # detects a hung process
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.initial_reconnect_backoff_ms", 100),
    # Despite its name, this is the timeout of one connection attempt, including the handshake. A lower value would make
    # handshakes time out and restart on a slow link, or when a thousand workers reconnect at once.
    ("grpc.min_reconnect_backoff_ms", 5_000),
    ("grpc.max_reconnect_backoff_ms", 2_000),
)
SERVER: Final[Options] = (
    *COMMON,
    ("grpc.so_reuseport", 0),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.min_ping_interval_without_data_ms", 2_000),
    ("grpc.http2.max_ping_strikes", 0),
    # A write fails after 5 s if the peer's host is gone, and after 90 s if its process hangs. The keepalive interval is
    # longer than the nodes' heartbeat period, so the server need not ping thousands of healthy nodes.
    ("grpc.keepalive_time_ms", 30_000),
    ("grpc.keepalive_timeout_ms", 5_000),
)
# Drop unauthenticated clients quickly, and keep them from using up the process's file descriptors.
HANDSHAKE_DEADLINE_MS: Final = 5_000
SPARE_DESCRIPTORS: Final = 256
MIN_CONNECTIONS: Final = 32


def server_options(open_files: int) -> Options:
    """Return the options for a network server whose process may have `open_files` files open."""
    max_connections = max(MIN_CONNECTIONS, open_files - SPARE_DESCRIPTORS)
    return (
        *_with_option(SERVER, "grpc.max_send_message_length", MAX_RESPONSE_BYTES),
        ("grpc.server_handshake_timeout_ms", HANDSHAKE_DEADLINE_MS),
        ("grpc.max_allowed_incoming_connections", max_connections),
        # Queue calls instead of rejecting them: a rejected client retries with a new handshake, which costs more.
        ("grpc.server.max_pending_requests", max_connections),
        ("grpc.server.max_pending_requests_hard_limit", max_connections),
    )


def unix_channel(path: Path, interceptors: Sequence[grpc.aio.ClientInterceptor] = ()) -> grpc.aio.Channel:
    """Return a channel to a UNIX socket. The authority is set explicitly because a path is not a valid one."""
    # Limit the reconnect backoff. By default it grows to two minutes, so a long-lived client would be slow to notice
    # that the server is back.
    options = (*COMMON, ("grpc.default_authority", "localhost"), ("grpc.max_reconnect_backoff_ms", 2_000))
    return grpc.aio.insecure_channel(f"unix:{path}", options=options, interceptors=interceptors)


def manager_channel(identity: Identity, address: str, ping_s: float = PING_S) -> grpc.aio.Channel:
    """Return a channel to any manager of our cluster at `address` (host:port).

    TLS verifies the role name, so a host that took over the address is rejected unless it is one of our managers.
    """
    return _named_channel(
        identity, role_name(identity.cluster_id, NodeRole.MANAGER), identity.dial_address(address), ping_s
    )


def blocking_manager_channel(identity: Identity, address: str) -> grpc.Channel:
    """Return a blocking channel to a manager, for use in a thread; see `manager_channel`."""
    name = role_name(identity.cluster_id, NodeRole.MANAGER)
    return grpc.secure_channel(
        identity.dial_address(address), client_credentials(identity), options=_client_options(name)
    )


def peer_channel(identity: Identity, node_id: str, address: str, role: NodeRole = NodeRole.MANAGER) -> grpc.aio.Channel:
    """Return a channel to `address` (host:port) that accepts only the node `node_id`, in this role."""
    return _named_channel(identity, node_name(CertificateSubject(identity.cluster_id, node_id, role)), address)


def user_port_channel(address: str, root_pem: bytes) -> grpc.aio.Channel:
    """Return a channel to the user port at `address` (host:port). It accepts only a gateway's certificate."""
    credentials = grpc.ssl_channel_credentials(root_certificates=root_pem)
    return grpc.aio.secure_channel(address, credentials, options=_client_options(USER_PORT_NAME))


def _named_channel(identity: Identity, name: str, address: str, ping_s: float = PING_S) -> grpc.aio.Channel:
    return grpc.aio.secure_channel(address, client_credentials(identity), options=_client_options(name, ping_s))


def _client_options(name: str, ping_s: float = PING_S) -> Options:
    named = (("grpc.ssl_target_name_override", name), ("grpc.default_authority", name))
    network = _with_option(NETWORK, "grpc.max_receive_message_length", MAX_RESPONSE_BYTES)
    return (*network, ("grpc.keepalive_time_ms", round(1000 * ping_s)), *named)


def _with_option(options: Options, name: str, value: int) -> Options:
    return tuple({**dict(options), name: value}.items())
