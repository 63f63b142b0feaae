"""The feature levels that a spec needs before it may be stored.

The leader checks them in its transaction. A follower checks them before it relays a request, because a leader of an
older release would silently drop the fields that it does not know.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final

import msgspec

from swarmpy.model import features
from swarmpy.model.access_spec import DEFAULT_ACCESS
from swarmpy.model.attachment import ContainerAttachment
from swarmpy.model.cluster import ClusterSpec
from swarmpy.model.config import ConfigSpec
from swarmpy.model.constraints import normalize_constraint, parse
from swarmpy.model.endpoints import PublishMode, Transport
from swarmpy.model.logs.log_options import needs_newer_release
from swarmpy.model.logs.settings import DEFAULT_LOG_SETTINGS
from swarmpy.model.network import NetworkSpec
from swarmpy.model.route import DEFAULT_EDGE
from swarmpy.model.secret import SecretSpec
from swarmpy.model.secret_variables import secret_variables
from swarmpy.model.spec import TMPFS_BOOLEAN_OPTIONS, TMPFS_NUMERIC_OPTIONS, PortSpec, ServiceSpec
from swarmpy.model.spec_fields import fields_by_path, paths_in_use
from swarmpy.model.states import ModeKind, enum_name
from swarmpy.model.template import target_ports

Spec = ServiceSpec | NetworkSpec | ConfigSpec | SecretSpec | ClusterSpec | ContainerAttachment
Requirement = tuple[str, int]
"""A feature that a spec uses: its name for the error message, and the feature level that it needs."""

_FEATURE_NAMES: Final = {
    "autoscaling": "services with autoscaling",
    "backup": "services with backups",
    "release": "services with a canary, error limits, an update deadline or a hook",
    "routes": "services with routes",
    "task.container.configs": "services with secrets or configs",
    "task.container.secrets": "services with secrets or configs",
    "task.container.secrets.archive_part": "services with uploaded files",
    "task.container.isolation": "services with devices, privileges or security options",
    "task.container.isolation.runtime": "services with a custom runtime",
    "task.container.mounts.driver": "services with these mount options",
    "task.container.mounts.driver_options": "services with volume driver options",
    "task.container.open_stdin": "services that keep stdin open",
    "task.networks.driver_options": "services with network driver options",
    "task.placement.preferences": "services with placement preferences",
    "task.placement.strategy": "services with these constraints or a placement strategy",
    "task.placement.volume_affinity": "services with a volume affinity",
    "task.reservations.generic": "services with generic resources",
}
"""Names for error messages, by field path. Other fields are named by their flags."""


def required_levels(spec: Spec) -> Iterator[Requirement]:
    """Yield each feature that a valid spec uses, with the cluster feature level that it needs."""
    match spec:
        case ServiceSpec():
            yield from _value_requirements(spec)
            yield from _field_requirements(spec)
        case NetworkSpec():
            yield from _network_requirements(spec)
        case ConfigSpec() | SecretSpec():
            yield ("configs", features.CONFIGS) if isinstance(spec, ConfigSpec) else ("secrets", features.SECRETS)
            if spec.template_driver:
                yield "templates", features.FILES
        case ClusterSpec():
            if spec.rebalance_after_s:
                yield "a setting for automatic rebalancing", features.MOVES
            if spec.autolock:
                yield "the autolock setting", features.AUTOLOCK
            if spec.edge != DEFAULT_EDGE:
                yield "settings for routes", features.ROUTES
            if spec.edge.acme_dns.provider:
                yield "a DNS provider", features.ACME_DNS
            if spec.edge.large_headers is not None:
                yield "a choice of the limit on headers", features.HEADER_LIMITS
            if spec.edge.proxy_protocol != DEFAULT_EDGE.proxy_protocol:
                yield "the PROXY protocol for routes", features.PROXY_PROTOCOL
            if spec.access != DEFAULT_ACCESS:
                yield "settings for remote users", features.USERS
            if spec.logs != DEFAULT_LOG_SETTINGS:
                yield "settings for logs", features.KEPT_LOGS
            if spec.mesh is not None:
                yield "a mesh", features.MESH
            if spec.firewall is not None:
                yield "managed firewalls", features.MANAGED_FIREWALLS
            if spec.defaults:
                yield "a choice of defaults", features.SAFE_DEFAULTS
        case ContainerAttachment():
            yield "standalone containers on cluster networks", features.ATTACHMENTS
            if any(network.address for network in spec.networks):
                yield "containers with a static address", features.MACVLAN


def _field_requirements(spec: ServiceSpec) -> Iterator[Requirement]:
    """Yield the feature level that `spec_fields.py` requires for each field that the spec sets."""
    for path in dict.fromkeys(paths_in_use(spec)):
        field = fields_by_path()[path]
        if field.level > 0:
            flag, _, option = field.flag.partition(" ")
            by_flag = f"routes with {option}" if flag == "--route" else f"services with {field.flag or path}"
            yield _FEATURE_NAMES.get(path, by_flag), field.level


def _value_requirements(spec: ServiceSpec) -> Iterator[Requirement]:
    """Yield the feature levels that depend on a field's value. `spec_fields.py` marks such fields `BY_VALUE`."""
    if any(map(_is_new_port, spec.endpoint.ports)):
        yield "services with these port options", features.PORTS
    on_host = Counter((port.target, port.transport) for port in target_ports(spec) if port.mode is PublishMode.HOST)
    if any(count > 1 for count in on_host.values()):
        yield "services with several host-mode ports for one target", features.HOST_PORTS
    if spec.mode.kind is not ModeKind.REPLICATED:
        yield f"services in {enum_name(spec.mode.kind)} mode", features.MODES
    constraints = spec.task.placement.constraints
    if not all(parse(text).is_of_swarm and normalize_constraint(text) == text for text in constraints):
        yield "services with these constraints or a placement strategy", features.PLACEMENT
    if needs_newer_release(spec.task.log_driver):
        yield "services with this log driver or its options", features.LOGS
    if secret_variables(spec.task.container):
        yield "services with secrets as environment variables", features.SECRET_VARIABLES
    newer = {*TMPFS_NUMERIC_OPTIONS, *TMPFS_BOOLEAN_OPTIONS, "subpath"}
    if any(newer & mount.options.keys() for mount in spec.task.container.mounts):
        yield "services with these mount options", features.MOUNTS


def _is_new_port(port: PortSpec) -> bool:
    """Return whether a port uses options that earlier releases did not accept, and would misread in a stored spec."""
    plain = msgspec.structs.replace(port, transport=Transport.TCP, mode=PublishMode.INGRESS, address="")
    return port != plain or port.proxy_protocol != 0


def _network_requirements(spec: NetworkSpec) -> Iterator[Requirement]:
    yield "networks", features.NETWORKS
    if spec.is_encrypted:
        yield "encrypted networks", features.ENCRYPTION
    if spec.is_lan:
        yield "macvlan networks", features.MACVLAN
    if spec.aux_addresses:
        yield "auxiliary addresses", features.MACVLAN
    if spec.config_from:
        yield "networks with --config-from", features.MACVLAN
    if spec.given:
        yield "networks with IPv6 or similar options", features.DRIVER_OPTIONS
    if spec.ipv6 is not None:
        yield "networks with IPv6", features.IPV6
