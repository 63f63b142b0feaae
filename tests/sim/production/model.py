"""The stack under test, and what its users know and expect of it."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from msgspec.structs import replace

from swarmpy.client.convergence import Convergence
from swarmpy.manager.access.caller import LOCAL_ADMIN, Principal
from swarmpy.model.access import Grant, Role
from swarmpy.model.route import RouteSpec, TlsMode
from swarmpy.model.service import RegistryAuth
from swarmpy.model.spec import (
    STACK_LABEL,
    ContainerSpec,
    EndpointSpec,
    FileReference,
    Healthcheck,
    Mount,
    PortSpec,
    ServiceMode,
    ServiceSpec,
    TaskSpec,
    UpdateConfig,
)
from swarmpy.model.states import MountType, UpdateOrder
from tests.sim.production.worker import listening_port

STACK = "shop"
WEB, DATABASE, QUORUM = SERVICE_NAMES = ("shop_web", "shop_db", "shop_etcd")
SECRET, SITE, REGISTRY = "shop_password", "shop.example", "registry.example"
SITE_PORT, METRICS_PORT = 8080, 9100
"""Published ports. The second has a target of its own, so adding it creates a version."""
OFFICE = ("192.0.2.0/24",)

ADMIN = LOCAL_ADMIN
DEPLOYER = Principal(
    "ci",
    (
        Grant(
            Role.DEPLOYER, (STACK,), (f"port={SITE_PORT}", f"port={METRICS_PORT}", f"host={SITE}", "host=www.example")
        ),
    ),
)
OPERATOR = Principal("on-call", (Grant(Role.OPERATOR, (STACK,)),))


class LiveSettings(NamedTuple):
    """The settings of the web service that only commands of their own change, so that no undo may."""

    replicas: int = 2
    hosts: frozenset[str] = frozenset({SITE})
    is_restricted: bool = False
    published: frozenset[int] = frozenset()

    @classmethod
    def of(cls, spec: ServiceSpec) -> LiveSettings:
        is_restricted = any(route.allow for route in spec.routes if route.host == SITE)
        hosts = frozenset(route.host for route in spec.routes)
        return cls(spec.mode.replicas, hosts, is_restricted, frozenset(port.published for port in spec.endpoint.ports))

    def applied_to(self, spec: ServiceSpec) -> ServiceSpec:
        """Return the spec with these settings, on the port on which its image listens."""
        port = listening_port(spec.task.container.image)
        routes = tuple(
            RouteSpec(host, port, tls=TlsMode.INTERNAL, allow=OFFICE if self.is_restricted and host == SITE else ())
            for host in sorted(self.hosts)
        )
        targets = {SITE_PORT: port, METRICS_PORT: METRICS_PORT}
        endpoint = EndpointSpec(ports=tuple(PortSpec(targets[number], number) for number in sorted(self.published)))
        return replace(spec, mode=ServiceMode(replicas=self.replicas), routes=routes, endpoint=endpoint)


@dataclass
class Model:
    """Attributes:
    data_nodes: by volume, the node on which a task last used it.
    excused: volumes that a task may leave behind, because a command warned of it or their node was lost.
    left_behind: services that run without their data, and whose users have not acknowledged that.
    waits: by service, the client that waits for the latest command.
    doomed: the ids of the stack deploys that must never be listed as a success.
    violations: what observers noticed inside the control loops, which must not see an exception.
    """

    live: LiveSettings = field(default_factory=LiveSettings)
    data_nodes: dict[str, str] = field(default_factory=dict)
    excused: set[str] = field(default_factory=set)
    left_behind: set[str] = field(default_factory=set)
    waits: dict[str, Convergence] = field(default_factory=dict)
    doomed: set[str] = field(default_factory=set)
    violations: list[str] = field(default_factory=list)


def credentials(number: int) -> RegistryAuth:
    return RegistryAuth(REGISTRY, "ci", f"password-{number}")


def image(number: int, port: int = 8000, *, crashes: bool = False) -> str:
    return f"{REGISTRY}/app:{number}-{port}{'-crash' if crashes else ''}"


def initial_spec(name: str) -> ServiceSpec:
    container = ContainerSpec(
        image=image(0), readiness=Healthcheck(test=("CMD", "check")), secrets=(FileReference(SECRET),)
    )
    spec = ServiceSpec(name=name, labels={STACK_LABEL: STACK}, task=TaskSpec(container=container))
    if name == WEB:
        return LiveSettings().applied_to(replace(spec, update=UpdateConfig(order=UpdateOrder.START_FIRST)))
    source, replicas = ("shop_data", 1) if name == DATABASE else ("shop_member{{.Task.Slot}}", 3)
    container = replace(container, mounts=(Mount(type=MountType.VOLUME, source=source, target="/data"),))
    return replace(spec, task=TaskSpec(container=container), mode=ServiceMode(replicas=replicas))
