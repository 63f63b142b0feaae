"""The leader's decisions about who reaches a service's published ports, and their messages. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.policy.remedies import allow_port, publish_options, publish_value
from swarmpy.manager.store.view import StoreView, cluster_spec
from swarmpy.model.deploys.port_rules import (
    database_ports,
    has_plain_port,
    is_left_open,
    open_database_ports,
    rules_after_rollback,
    rules_after_write,
)
from swarmpy.model.deploys.restrictions import is_host_container
from swarmpy.model.networking.endpoints import PublishMode
from swarmpy.model.networking.port_sources import ANY, PRIVATE
from swarmpy.model.spec.service_spec import PortSpec, ServiceSpec
from swarmpy.model.workload.service import Service
from swarmpy.util.addresses import PUBLIC_CLIENT_ADDRESS

_STACK_KEYS: Final = {"address": "host_ip", "protocol": "app_protocol", "proxy-protocol": "x-proxy-protocol"}
"""The options of `--publish` that have another name in a stack file."""


def with_restored_port_rules(service: Service, restored_version: int) -> Service:
    rules = service.port_rules or rules_after_write(service, service.spec)
    return replace(service, port_rules=rules_after_rollback(rules, restored_version))


def exposed_databases(view: StoreView, service: Service) -> list[PortSpec]:
    """Return the database ports that public clients reach, and about which the user has yet to decide."""
    if not (ports := open_database_ports(service)):
        return []
    is_behind_ufw = cluster_spec(view).firewall and not (service.port_rules and service.port_rules.is_adopted)
    return [port for port in ports if port.mode is PublishMode.HOST or not is_behind_ufw]


def allow_edit(spec: ServiceSpec, port: PortSpec, source: str, *, has_file: bool) -> str:
    """Return the instruction that gives a port an `allow` list, in its stack file or else with a command."""
    if not has_file:
        return f"run {allow_port(spec.name, port, source).quoted}"
    options = {"target": port.target, **publish_options(port)}  # stack files name the target first
    entry = ", ".join(f"{_STACK_KEYS.get(option, option)}: {value}" for option, value in options.items())
    return f"write its entry in `ports` as `{{{entry}, x-allow: [{source}]}}`{_range_note(spec, port)}"


def _range_note(spec: ServiceSpec, port: PortSpec) -> str:
    """Return a note for a port that may come from a range, which the entry for one port must not replace."""
    number = port.published or port.target
    has_neighbor = any(abs((other.published or other.target) - number) == 1 for other in spec.endpoint.ports)
    return " (in addition to a range that includes the port)" if has_neighbor else ""


def twin_fix(spec: ServiceSpec, port: PortSpec, *, has_file: bool) -> str:
    """Return the edits with which a write would not make a port an open twin of a restricted route."""
    flag = f"publish it as `{publish_value(port, PRIVATE)}`{_range_note(spec, port)}"
    edit = allow_edit(spec, port, PRIVATE, has_file=True) if has_file else flag
    is_own = port.mode is PublishMode.HOST and is_host_container(spec)
    removal = "take the service off the host's network" if is_own else "remove the port, which the route does not need"
    return f"{removal}, or {edit}. With `{ANY}` for `{PRIVATE}`, it stays open"


def port_notes(service: Service | None, spec: ServiceSpec, *, has_file: bool = False) -> Iterator[str]:
    """Yield what a write of `spec` changes for the public clients of the service's ports.

    Args:
        has_file: the spec comes from a stack file that swarmpy reads. Docker's tools would ignore our keys in it.
    """
    if not spec.endpoint.ports:
        return
    rules = rules_after_write(service, spec)
    edit = partial(allow_edit, spec, has_file=has_file)
    known = database_ports(service.spec) if service else ()
    for port in database_ports(spec):
        subject = f"the database port {port.published or port.target} of {spec.name}"
        if service is None and rules.is_adopted:
            yield f"{subject} stays open to public clients, as under Docker: to close it, {edit(port, 'private')}"
        elif port not in known and not is_left_open(rules, port):
            yield f"{subject} is closed to public clients: connect with `swarmpy service port-forward`"
            yield f"to open that port to an address, or to `any`, {edit(port, 'ADDRESS')}"
    if (
        service
        and rules.masked_since
        and not service.masks_clients
        and has_plain_port(service.spec)
        and has_plain_port(spec)
    ):
        yield (
            f"public clients of the published ports of {spec.name} now appear as {PUBLIC_CLIENT_ADDRESS}, not as a "
            "node: if the application must trust them, add that address to its list. A rollback undoes this"
        )
