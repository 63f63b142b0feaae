"""TCP, HTTP and UDP port probes. TCP and HTTP use one short connection each; UDP probes send nothing."""

from __future__ import annotations

import asyncio
import errno
from pathlib import Path
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import HostPort, TargetPort, Transport
from swarmpy.util.aio.http_probe import abort_connection, http_get
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind
from swarmpy.worker.health.probe import TIMED_OUT, ProbeResult
from swarmpy.worker.machine.listening_ports import datagram_ports, tcp_listeners
from swarmpy.worker.machine.namespace import open_in
from swarmpy.worker.machine.transient_errors import SHORTAGE_ERRNOS

_MAX_CONNECTS: Final = 16
_MAX_QUOTED_LENGTH: Final = 120
_LOCAL_ERRNOS: Final = SHORTAGE_ERRNOS | {errno.EADDRNOTAVAIL}
"""Errors caused by this node rather than the task: it is out of file descriptors, memory or local ports."""


async def probe(check: HealthCheckConfig, address: str, netns: str = "") -> ProbeResult:
    """Run an HTTP or port probe, depending on the check's kind. See `probe_ports` for the arguments.

    Raises:
        SwarmError: UNAVAILABLE if this node lacks the resources to probe. This is not a failed check.
    """
    return await (
        probe_http(check, address) if check.kind is HealthCheckKind.HTTP else probe_ports(check, address, netns)
    )


async def probe_ports(check: HealthCheckConfig, address: str, netns: str = "") -> ProbeResult:
    """Pass if every TCP port of `check` accepts a connection within the timeout and every UDP port is bound.

    Args:
        address: the address for ports that do not have their own.
        netns: the path of the network namespace in which to look for sockets; "" is the current one.
    """
    ports = [port for port in check.ports if port.transport is Transport.TCP]
    missing: dict[HostPort, str] = {}
    refused: set[TargetPort] = set()
    for start in range(0, len(ports), _MAX_CONNECTS):
        async with asyncio.TaskGroup() as group:
            attempts = {
                port: group.create_task(_connect(port.reached_at(address), port.port, check.timeout_s))
                for port in ports[start : start + _MAX_CONNECTS]
            }
        for port, attempt in attempts.items():
            error = attempt.result()
            if isinstance(error, TimeoutError):
                missing[port] = f"no connection within {check.timeout_s:g} s"
            elif error is not None:
                missing[port] = _describe_connect_error(port, error)
            if isinstance(error, ConnectionRefusedError):
                refused.add(port.target_port)
    if len(ports) < len(check.ports):
        bound_ports = await asyncio.to_thread(open_in, Path(netns) if netns else None, datagram_ports)
        udp_ports = (port for port in check.ports if port.transport is Transport.UDP)
        missing |= {port: _not_listening_message(port) for port in udp_ports if port.port not in bound_ports}
    listening = frozenset(port.target_port for port in check.ports if port not in missing)
    found = await asyncio.to_thread(open_in, Path(netns), tcp_listeners) if missing and check.explain and netns else []
    output = next(iter(missing.values()), "")
    return ProbeResult(not missing, output, listening, refused=frozenset(refused), listeners=tuple(found))


async def _connect(address: str, port: int, timeout_s: float) -> OSError | None:
    """Open a connection and close it; return the error if that fails."""
    try:
        async with asyncio.timeout(timeout_s):
            _, writer = await asyncio.open_connection(address, port)
    except OSError as error:
        return error
    await abort_connection(writer)
    return None


async def probe_http(check: HealthCheckConfig, address: str) -> ProbeResult:
    """Pass if a GET request for the check's path returns a status from 200 to 399 within the timeout."""
    (port,) = check.ports
    target = port.reached_at(address), port.port, check.path
    outcome = await http_get(*target, dict(check.headers), check.timeout_s, reads_location=check.reads_location)
    request, status, error = f"GET {check.path}", outcome.status, outcome.error
    if status:
        output = f"{request}: status {status}{_unavailable_reason(outcome.line) if status == 503 else ''}"
        return ProbeResult(200 <= status < 400, output, http_status=status, location=outcome.location)
    if isinstance(error, TimeoutError):
        output = f"no response to {request} within {check.timeout_s:g} s"
        # A server that has begun with anything but a status line speaks another protocol, and is not merely slow.
        return ProbeResult(False, output, code=TIMED_OUT, is_unanswered=b"HTTP".startswith(outcome.line))
    if isinstance(error, OSError) and not outcome.is_connected:
        refused = frozenset([port.target_port] if isinstance(error, ConnectionRefusedError) else ())
        return ProbeResult(False, _describe_connect_error(port, error), refused=refused, is_unanswered=True)
    if error is not None:
        is_reset = isinstance(error, OSError)
        return ProbeResult(False, f"{request}: {error}", is_unanswered=is_reset, is_closed=is_reset)
    if not outcome.line:
        output = f"{request}: the connection was closed without a response"
        return ProbeResult(False, output, is_unanswered=True, is_closed=True)
    shown = outcome.line[:_MAX_QUOTED_LENGTH].decode("latin-1").strip()
    return ProbeResult(False, f"{request}: the response is not HTTP: {shown!r}")


def _unavailable_reason(status_line: bytes) -> str:
    """Return the reason phrase of a 503 response as a suffix, unless it only says that the service is unavailable."""
    phrase = status_line.partition(b"503")[2].decode("latin-1").strip()[:_MAX_QUOTED_LENGTH]
    return f": {phrase}" if phrase and not phrase.lower().endswith("unavailable") else ""


def _describe_connect_error(port: HostPort, error: OSError) -> str:
    if error.errno in _LOCAL_ERRNOS:
        message = f"this node cannot connect to port {_format_port(port)}: {error.strerror}"
        raise SwarmError(Code.UNAVAILABLE, message) from error
    if isinstance(error, ConnectionRefusedError):
        return _not_listening_message(port)
    return f"port {_format_port(port)} cannot be reached: {error.strerror or error}"


def _not_listening_message(port: HostPort) -> str:
    return f"nothing listens on port {_format_port(port)} yet"


def _format_port(port: HostPort) -> str:
    kind = "/udp" if port.transport is Transport.UDP else ""
    return f"{port.target}{kind}" if port.port == port.target else f"{port.target}{kind} (PORT={port.port})"
