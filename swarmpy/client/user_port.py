"""The transport to the managers' TLS port for users.

It verifies a manager by the root CA's digest, authenticates with a token, and fails over to other managers.
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

import grpc
import grpc.aio
import msgspec

from swarmpy.api.v1 import node_pb2
from swarmpy.client.user_transport import Metadata, UserTransport
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.rpc.dial import user_port_channel
from swarmpy.rpc.status import STALE_KEY
from swarmpy.rpc.user_port import AUTHORIZATION_KEY, BEARER, HELLO_PROTOCOL, Hello
from swarmpy.security.tls_client import client_context
from swarmpy.security.tokens import root_digest
from swarmpy.util.addresses import Address

CONNECT_TIMEOUT_S: Final = 5.0
HEAD_START_S: Final = 0.25
"""How long a host has to respond before the next one is contacted too."""


class _Candidate(NamedTuple):
    """A host that claims to be a manager of the right cluster, and the IP address at which it responded."""

    host: Address
    address: Address
    hello: Hello


class UserPortTransport(UserTransport):
    """A transport that connects to the first of `hosts` whose manager has a quorum.

    If no manager has a quorum, it connects to any host that responds.

    Args:
        digest: the digest of the cluster's root certificate. Nothing is sent to a server that it does not verify.
        token: empty for the calls that need no credential.
    """

    def __init__(self, hosts: Sequence[Address], digest: str, token: str, *, stale: bool = False) -> None:
        self._hosts = list(hosts)
        self._digest = digest
        pairs = {AUTHORIZATION_KEY: token and BEARER + token, STALE_KEY: "1" if stale else ""}
        self._metadata = tuple((key, value) for key, value in pairs.items() if value)
        # Channels to earlier managers stay open, since closing one would cancel the streams that still use it.
        self._channels: dict[Address, grpc.aio.Channel] = {}
        self._chosen: _Candidate | None = None
        self._must_choose = True
        self._lock = asyncio.Lock()

    @property
    def channel(self) -> grpc.aio.Channel:
        assert self._chosen is not None, "every call is preceded by `connect`"
        return self._channels[self._chosen.address]

    @property
    def metadata(self) -> Metadata:
        return self._metadata

    @property
    def is_connected(self) -> bool:
        return not self._must_choose and super().is_connected

    async def node_info(self, request: Any, **options: Any) -> Any:
        return await self.control(node_pb2, "LocalNode").Info(request, **options)

    async def connect(self) -> None:
        async with self._lock:
            if not self.is_connected:
                self._chosen, self._must_choose = await self._choose(), False

    async def fail_over(self) -> None:
        if self._chosen is not None:
            self._hosts.sort(key=self._chosen.host.__eq__)  # move the host that timed out to the end of the list
        self._must_choose = True

    async def close(self) -> None:
        for channel in self._channels.values():
            await channel.close()

    async def _choose(self) -> _Candidate:
        failures: dict[Address, SwarmError] = {}
        without_quorum: list[_Candidate] = []
        async with asyncio.TaskGroup() as group:
            greetings = [
                group.create_task(self._greet(host, rank * HEAD_START_S, failures))
                for rank, host in enumerate(self._hosts)
            ]
            for greeting in asyncio.as_completed(greetings):
                if (candidate := await greeting) is None:
                    continue
                if not candidate.hello.has_quorum:
                    without_quorum.append(candidate)
                elif await self._open(candidate, failures):
                    for other in greetings:
                        other.cancel()
                    return candidate
        for candidate in without_quorum:
            if await self._open(candidate, failures):
                return candidate
        raise _combine({host: failures[host] for host in self._hosts})

    async def _greet(self, host: Address, delay_s: float, failures: dict[Address, SwarmError]) -> _Candidate | None:
        """Fetch a host's root certificate after `delay_s`.

        If that fails or the certificate lacks the expected digest, record the error in `failures` and return None.
        """
        await asyncio.sleep(delay_s)
        try:
            candidate = await _fetch_hello(host)
        except SwarmError as error:
            failures[host] = error
            return None
        if root_digest(candidate.hello.root_pem.encode()) == self._digest:
            return candidate
        failures[host] = SwarmError(
            Code.UNAUTHENTICATED,
            "the host's root certificate is not the one that the token names, so the token was not sent: the token is "
            "for another cluster, or the root was rotated; check the host, or ask an admin for a new token (`swarmpy "
            "token create` on a manager)",
        )
        return None

    async def _open(self, candidate: _Candidate, failures: dict[Address, SwarmError]) -> bool:
        """Open a verified connection. Return False, and add to `failures`, if that fails."""
        channel = self._channels.get(candidate.address)
        if channel is None or channel.get_state() is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
            # A failed channel has no calls left, and would not reconnect until its backoff ends.
            failed, channel = channel, user_port_channel(str(candidate.address), candidate.hello.root_pem.encode())
            self._channels[candidate.address] = channel
            if failed is not None:
                await failed.close()
        while (state := channel.get_state(try_to_connect=True)) is not grpc.ChannelConnectivity.READY:
            # No deadline is needed here: gRPC enters this state when its own connection timeout expires.
            if state is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
                failures[candidate.host] = SwarmError(
                    Code.UNAVAILABLE,
                    "no verified connection: the host has just stopped or is not a manager of this cluster, or the "
                    "clock is wrong on the host or on this machine",
                )
                return False
            await channel.wait_for_state_change(state)
        return True


async def _fetch_hello(host: Address) -> _Candidate:
    # Verification is impossible before the root certificate has been fetched. This connection sends no data.
    context = client_context(verify=False)
    context.set_alpn_protocols([HELLO_PROTOCOL])
    wrong_port = "this is not a user port: use the number given to `swarmpy swarm update --user-port`"
    try:
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(
                host.host, host.port, ssl=context, happy_eyeballs_delay=HEAD_START_S
            )
            try:
                if writer.get_extra_info("ssl_object").selected_alpn_protocol() != HELLO_PROTOCOL:
                    raise invalid(wrong_port)
                address = Address(writer.get_extra_info("peername")[0], host.port)
                return _Candidate(host, address, msgspec.json.decode(await reader.readuntil(), type=Hello))
            finally:
                writer.transport.abort()
    except (ssl.SSLError, msgspec.DecodeError, asyncio.LimitOverrunError) as error:
        raise invalid(wrong_port) from error
    except (socket.gaierror, UnicodeError) as error:
        raise SwarmError(Code.UNAVAILABLE, "the host name cannot be resolved", retryable=False) from error
    except TimeoutError as error:
        raise SwarmError(Code.UNAVAILABLE, f"no response within {CONNECT_TIMEOUT_S:g} s") from error
    except (OSError, EOFError) as error:
        reason = os.strerror(error.errno).lower() if isinstance(error, OSError) and error.errno else "no connection"
        raise SwarmError(
            Code.UNAVAILABLE,
            f"{reason}: check that the host is a running manager, and that this port was set with "
            "`swarmpy swarm update --user-port`",
        ) from error


def _combine(failures: Mapping[Address, SwarmError]) -> SwarmError:
    """Combine the hosts' errors into a single error, preferring the error code of a host that responded."""
    main = min(failures.values(), key=lambda error: error.code is Code.UNAVAILABLE)
    lines = [f"{host}: {error.message}" for host, error in failures.items()]
    text = f"cannot connect to {lines[0]}" if len(lines) == 1 else "\n  ".join(("cannot connect to any host:", *lines))
    return SwarmError(main.code, text, retryable=any(error.retryable for error in failures.values()))
