"""Parsing and validation of a task's health, readiness and primary checks from its spec."""

from __future__ import annotations

import enum
import re
from collections.abc import Iterable
from dataclasses import dataclass, replace
from typing import Final

from msgspec.structs import replace as replace_struct

from swarmpy.errors import SwarmError, invalid
from swarmpy.model.networking.endpoints import HostPort, TargetPort, Transport
from swarmpy.model.spec.service_spec import ContainerSpec, Healthcheck
from swarmpy.worker.oci.inputs import HealthDefaults

DEFAULT_HEALTHCHECK: Final = Healthcheck(interval_s=30.0, timeout_s=30.0, retries=3, start_interval_s=2.0)
DEFAULT_READINESS: Final = replace_struct(DEFAULT_HEALTHCHECK, interval_s=1.0)
_PORT_PATH: Final = re.compile(r":(\d+)(/.*)?")


class HealthCheckKind(enum.Enum):
    COMMAND = "CMD"
    SHELL = "CMD-SHELL"
    HTTP = "HTTP"
    TCP = "TCP"


@dataclass(frozen=True, slots=True)
class HealthCheckConfig:
    """A parsed check and its timing, in seconds.

    `argv` is for COMMAND and SHELL checks, `ports` (host ports with their targets) for TCP and HTTP, and `path` for
    HTTP. `headers` replace or add to the default headers of an HTTP request, and `reads_location` asks for the target
    of a redirect.

    An `inferred` check probes ports that no configured check covers, and the module `port_wait` schedules
    it. With `explain`, a failed port probe also lists the task's listening sockets. `exposed` has the TCP ports that
    the task's image exposes.
    """

    kind: HealthCheckKind
    argv: tuple[str, ...] = ()
    ports: tuple[HostPort, ...] = ()
    path: str = "/"
    interval_s: float = DEFAULT_HEALTHCHECK.interval_s
    timeout_s: float = DEFAULT_HEALTHCHECK.timeout_s
    retries: int = DEFAULT_HEALTHCHECK.retries
    start_period_s: float = DEFAULT_HEALTHCHECK.start_period_s
    start_interval_s: float = DEFAULT_HEALTHCHECK.start_interval_s
    inferred: bool = False
    explain: bool = False
    exposed: frozenset[int] = frozenset()
    headers: tuple[tuple[str, str], ...] = ()
    reads_location: bool = False


@dataclass(frozen=True, slots=True)
class TaskHealthChecks:
    """A task's checks.

    `health` must pass before the task becomes RUNNING, and the task is unhealthy if it fails. `readiness` only affects
    routing. If the task has either check, `ports` probes the remaining TCP ports, only to report those that have no
    listener. `primary` decides whether the task claims to be its service's primary.
    """

    health: HealthCheckConfig | None = None
    readiness: HealthCheckConfig | None = None
    ports: HealthCheckConfig | None = None
    primary: HealthCheckConfig | None = None

    def tcp_port(self, target: int) -> HostPort | None:
        """Return the host port at which the checks probe a TCP target port; None if they do not probe it."""
        ports = (port for check in (self.health, self.readiness, self.ports) if check for port in check.ports)
        return next((port for port in ports if port.target_port == TargetPort(target)), None)


def build_health_plan(
    container: ContainerSpec,
    host_ports: tuple[HostPort, ...],
    *,
    image: HealthDefaults | None = None,
    exposed: frozenset[int] = frozenset(),
    any_port: bool = False,
) -> TaskHealthChecks:
    """Return a task's checks. If it has none, readiness is inferred from its ports.

    Args:
        image: the image's health check, which supplies values that the spec leaves unset.
        exposed: the TCP ports that the image exposes.
        any_port: allow checks on ports that are not target ports, as a container owns all its ports.

    Raises:
        SwarmError: INVALID_ARGUMENT if a test is malformed or names a port that the task does not have.
    """
    health = _parse_check(
        _merge_with_defaults(container.healthcheck, image), host_ports, "healthcheck", any_port=any_port
    )
    readiness = _parse_check(
        _merge_with_defaults(container.readiness, defaults=DEFAULT_READINESS),
        host_ports,
        "readiness check",
        any_port=any_port,
    )
    primary = _parse_check(
        _merge_with_defaults(container.primary, defaults=DEFAULT_READINESS),
        host_ports,
        "primary check",
        any_port=any_port,
    )
    if readiness is None and health is None:
        return TaskHealthChecks(readiness=_port_check(host_ports, exposed), primary=primary)
    checked = {port.target for check in (health, readiness) if check is not None for port in check.ports}
    others = tuple(port for port in host_ports if port.transport is Transport.TCP and port.target not in checked)
    return TaskHealthChecks(health, readiness, _port_check(others, exposed), primary)


def _port_check(ports: tuple[HostPort, ...], exposed: frozenset[int]) -> HealthCheckConfig | None:
    check = HealthCheckConfig(HealthCheckKind.TCP, ports=ports, timeout_s=2.0, inferred=True, exposed=exposed)
    return check if ports else None


def with_host_ports(check: HealthCheckConfig, host_ports: Iterable[HostPort]) -> HealthCheckConfig:
    """Return the check with its ports replaced by the task's current host ports.

    A port whose host port number equals its target port number is left unchanged.
    """
    current = {(port.target, port.transport): port for port in host_ports}
    ports = tuple(
        port if port.port == port.target else current.get((port.target, port.transport), port) for port in check.ports
    )
    return check if ports == check.ports else replace(check, ports=ports)


def _merge_with_defaults(
    configured: Healthcheck | None, image: HealthDefaults | None = None, *, defaults: Healthcheck = DEFAULT_HEALTHCHECK
) -> Healthcheck | None:
    """Merge a check with the image's check and the defaults, in that order of precedence."""
    specified = [check for check in (configured, image) if check is not None]
    if not specified:
        return None
    fields = {
        name: [getattr(check, name) for check in (*specified, defaults)] for name in Healthcheck.__struct_fields__
    }
    return Healthcheck(**{name: next(filter(None, values), values[-1]) for name, values in fields.items()})


def _parse_check(
    spec: Healthcheck | None, host_ports: tuple[HostPort, ...], check_name: str, *, any_port: bool
) -> HealthCheckConfig | None:
    if spec is None or not spec.test or spec.test[0] == "NONE":
        return None
    argv: tuple[str, ...] = ()
    ports: tuple[HostPort, ...] = ()
    path = "/"
    match spec.test:
        case ("CMD", _, *_):
            kind, argv = HealthCheckKind.COMMAND, spec.test[1:]
        case ("CMD-SHELL", line):
            kind, argv = HealthCheckKind.SHELL, ("/bin/sh", "-c", line)
        case ("HTTP" | "TCP" as word, address):
            kind = HealthCheckKind(word)
            port, path = _parse_target(address, host_ports, check_name, any_port=any_port)
            ports = (port,)
        case _:
            raise invalid(
                f"invalid {check_name} {list(spec.test)}; use CMD with a command, CMD-SHELL with one line, HTTP with "
                ":PORT/PATH, TCP with :PORT, or NONE"
            )
    return HealthCheckConfig(
        kind,
        argv,
        ports,
        path,
        interval_s=spec.interval_s,
        timeout_s=spec.timeout_s,
        retries=spec.retries,
        start_period_s=spec.start_period_s,
        start_interval_s=spec.start_interval_s,
    )


def _parse_target(
    address: str, host_ports: tuple[HostPort, ...], check_name: str, *, any_port: bool
) -> tuple[HostPort, str]:
    match = _PORT_PATH.fullmatch(address)
    if match is None:
        raise invalid(f"the {check_name}'s address {address!r} is not of the form :PORT or :PORT/PATH")
    target = int(match[1])
    for port in host_ports:
        if port.target == target and port.transport is Transport.TCP:
            return port, match[2] or "/"
    if any_port:
        return HostPort(target=target, port=target), match[2] or "/"
    raise _no_such_port(target, host_ports, check_name)


def _no_such_port(target: int, host_ports: tuple[HostPort, ...], check_name: str) -> SwarmError:
    known = ", ".join(str(p.target) for p in host_ports if p.transport is Transport.TCP) or "none"
    return invalid(
        f"the {check_name} uses port {target}, which is not a TCP target port of the service (available: {known})"
    )
