"""Validation of a service's ports and endpoint mode."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from ipaddress import AddressValueError, IPv4Address
from typing import Final

from swarmpy.errors import Problem
from swarmpy.model.networking.endpoints import AppProtocol, PublishMode, Transport, addresses_conflict
from swarmpy.model.networking.network import HOST
from swarmpy.model.networking.port_sources import ANY, PRIVATE
from swarmpy.model.spec.service_spec import EndpointSpec, PortSpec, TaskSpec
from swarmpy.model.states import EndpointMode, Runtime, enum_name
from swarmpy.model.validate.routes import check_networks

MAX_PORTS: Final = 1000
_MAX_PORT_NUMBER: Final = 65_535
_PROXY_PROTOCOLS: Final = (1, 2)


def check_endpoint(endpoint: EndpointSpec) -> Iterator[Problem]:
    """Check each port, then the ports against each other."""
    if len(endpoint.ports) > MAX_PORTS:
        yield Problem("endpoint.ports", f"has {len(endpoint.ports)} ports: the maximum is {MAX_PORTS}")
        return
    for number, port in enumerate(endpoint.ports):
        path = f"endpoint.ports[{number}]"
        yield from _check_port(path, port)
        yield from _check_conflicts(path, port, endpoint.ports[:number])
        if endpoint.mode is EndpointMode.DNSRR and port.publish and port.mode is PublishMode.INGRESS:
            yield Problem(
                f"{path}.mode",
                "a service with endpoint mode dnsrr cannot publish ports: use endpoint mode vip, or mode host",
            )


def check_process_host_ports(task: TaskSpec, ports: Sequence[PortSpec]) -> Iterator[Problem]:
    """Reject a second host-mode port for one target of a plain process, which binds the host port itself.

    Containers and processes on networks are reached by port forwarding, so they may have any number.
    """
    if task.runtime is not Runtime.PROCESS or any(joined.target != HOST for joined in task.networks):
        return
    seen: set[tuple[int, Transport]] = set()
    for number, port in enumerate(ports):
        target = (port.target, port.transport)
        if port.publish and port.mode is PublishMode.HOST:
            if target in seen:
                message = (
                    f"a plain process can listen on only one host port for {port.target}/{enum_name(port.transport)}: "
                    "publish the others in ingress mode, or attach it to a network"
                )
                yield Problem(f"endpoint.ports[{number}].target", message)
            seen.add(target)


def _check_conflicts(path: str, port: PortSpec, others: Sequence[PortSpec]) -> Iterator[Problem]:
    """Check `port` for conflicts with `others`.

    A published port may have only one target. A target may have at most one dynamically assigned port per publish mode.
    """
    transport = enum_name(port.transport)
    for other in others:
        if other.transport is not port.transport:
            continue
        if port.published and port.published == other.published and addresses_conflict(port.address, other.address):
            message = (
                f"{port.published}/{transport} is already published for target {other.target}: choose another port"
            )
            yield Problem(f"{path}.published", message)
            return
        if port.target != other.target:
            continue
        is_duplicate = 0 == port.published == other.published and port.mode is other.mode
        if is_duplicate or not (port.publish and other.publish):
            message = f"{port.target}/{transport} is already the target of another port: remove one"
            yield Problem(f"{path}.target", message)
            return


def _check_port(path: str, port: PortSpec) -> Iterator[Problem]:
    if not 1 <= port.target <= _MAX_PORT_NUMBER:
        yield Problem(f"{path}.target", f"{port.target} is not a port: use 1 to {_MAX_PORT_NUMBER}")
    if not 0 <= port.published <= _MAX_PORT_NUMBER:
        yield Problem(
            f"{path}.published",
            f"{port.published} is not a port: use 1 to {_MAX_PORT_NUMBER}, or 0 to have one assigned",
        )
    elif port.published and not port.publish:
        yield Problem(
            f"{path}.published",
            f"{port.published} is set for a port that is not published: remove it, or publish the port",
        )
    if port.transport is not Transport.TCP and port.app_protocol is AppProtocol.HTTP:
        yield Problem(f"{path}.app_protocol", "http needs tcp: use protocol http alone")
    yield from _check_proxy_protocol(f"{path}.proxy_protocol", port)
    yield from _check_address(path, port)
    yield from _check_allow(f"{path}.allow", port)


def _check_allow(path: str, port: PortSpec) -> Iterator[Problem]:
    if port.allow and not port.publish:
        yield Problem(path, "is set for a port that is not published: remove it, or publish the port")
    elif not {"0.0.0.0/32", "::/128"}.isdisjoint(port.allow):
        yield Problem(path, f"no client has the address 0.0.0.0 or `::`: to allow all clients, write {ANY}")
    elif len(set(port.allow)) < len(port.allow):
        yield Problem(path, "has a source twice: remove one")
    yield from check_networks(path, tuple(source for source in port.allow if source not in (ANY, PRIVATE)))


def _check_proxy_protocol(path: str, port: PortSpec) -> Iterator[Problem]:
    if port.proxy_protocol not in (0, *_PROXY_PROTOCOLS):
        yield Problem(path, f"{port.proxy_protocol} is not a PROXY protocol version: use 1 or 2, or 0 for none")
    elif port.proxy_protocol and port.transport is not Transport.TCP:
        yield Problem(path, "the PROXY protocol requires tcp or http: remove it")
    elif port.proxy_protocol and port.mode is PublishMode.HOST:
        yield Problem(path, "in host mode, tasks already see their clients' addresses: remove the PROXY protocol")


def _check_address(path: str, port: PortSpec) -> Iterator[Problem]:
    if not port.address:
        return
    if not port.publish:
        yield Problem(f"{path}.address", "is set for a port that is not published: remove it, or publish the port")
        return
    try:
        address = IPv4Address(port.address)
    except AddressValueError:
        yield Problem(
            f"{path}.address", f"{port.address!r} is not an address to publish on: use one such as 10.0.0.5 or 0.0.0.0"
        )
        return
    if address.is_multicast or address.is_reserved:
        yield Problem(f"{path}.address", f"{port.address} is not a host address: use one such as 10.0.0.5")
