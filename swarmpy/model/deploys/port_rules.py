"""The changes of a service's `PortRules`, which protect its published ports without disturbing existing clients.

write                                    database port 5432     public clients of port 8080
(a service from before the rules)        open, with an issue    appear as a node
deploy of a new image                    open, with an issue    appear as 192.88.99.1
rollback                                 open, with an issue    appear as a node
deploy with `allow=198.51.100.7`         open to that address   appear as a node
deploy without the list                  closed                 appear as a node
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.model.cluster.firewall import exposes_database
from swarmpy.model.networking.endpoints import PublishMode, ServicePort
from swarmpy.model.networking.port_sources import ANY, CLOSED_BY_DEFAULT
from swarmpy.model.spec.service_spec import PortSpec, ServiceSpec
from swarmpy.model.states import enum_name
from swarmpy.model.workload.service import PortRules, Service
from swarmpy.model.workload.template import lasting_template

ADOPTED_PORTS_LABEL: Final = "swarmpy.ports.adopted"
"""The label with which a new service keeps the database ports open that it had under Docker."""


def database_ports(spec: ServiceSpec) -> list[PortSpec]:
    """Return the published database ports for which the spec does not say who may connect."""
    return [port for port in spec.endpoint.ports if port.publish and not port.allow and exposes_database(port)]


def adoption_labels(spec: ServiceSpec) -> dict[str, str]:
    """Return the labels to add to a service that is taken over from Docker."""
    return {ADOPTED_PORTS_LABEL: "true"} if database_ports(spec) else {}


def has_plain_port(spec: ServiceSpec) -> bool:
    """Return whether nodes relay a port's connections without passing on the client's address."""
    return any(
        port.publish and port.mode is PublishMode.INGRESS and not port.proxy_protocol for port in spec.endpoint.ports
    )


def is_left_open(rules: PortRules | None, port: ServicePort) -> bool:
    return rules is None or _key(port) in rules.open_ports


def open_database_ports(service: Service) -> list[PortSpec]:
    """Return the database ports that are open to public clients, although the user has not chosen that."""
    return [port for port in database_ports(service.spec) if is_left_open(service.port_rules, port)]


def rules_after_write(service: Service | None, spec: ServiceSpec) -> PortRules:
    """Return the rules of a service that is created with, or updated to, `spec`.

    A port that was open just before the write stays listed even if `spec` drops it, so that a rollback reopens it.
    """
    if service is None:
        adopted = database_ports(spec) if ADOPTED_PORTS_LABEL in spec.labels else ()
        return PortRules(tuple(map(_key, adopted)), is_adopted=bool(adopted), masked_since=1)
    rules = replace(service.port_rules or PortRules(), open_ports=tuple(map(_key, open_database_ports(service))))
    if rules.masked_since:
        return rules
    if (
        lasting_template(spec) != lasting_template(service.spec)
        or spec.task.force_update != service.spec.task.force_update
    ):
        return replace(rules, masked_since=service.spec_version + 1)
    return rules if has_plain_port(service.spec) else replace(rules, masked_since=service.spec_version)


def rules_after_rollback(rules: PortRules | None, restored_version: int) -> PortRules | None:
    """Return the rules after a rollback. `restored_version` is 0 if the restored spec has no version."""
    return replace(rules, masked_since=0) if rules and 0 < restored_version < rules.masked_since else rules


def served_ports(service: Service) -> tuple[ServicePort, ...]:
    """Return the service's allocated ports, each with the `allow` list that nodes enforce."""
    rules, chosen = service.port_rules, {port.published for port in service.spec.endpoint.ports}

    def served(port: ServicePort) -> ServicePort:
        is_published = port.published or port.mode is PublishMode.HOST
        if rules is None or port.allow or not (is_published and exposes_database(port)):
            return port
        if is_left_open(rules, port) or (
            port.published not in chosen and is_left_open(rules, replace(port, published=0))
        ):
            return replace(port, allow=(ANY,)) if rules.is_adopted else port
        return replace(port, allow=CLOSED_BY_DEFAULT)

    return tuple(map(served, service.endpoint.ports))


def _key(port: ServicePort) -> str:
    return f"{port.published}:{port.target}/{enum_name(port.mode)}"
