"""Validation of the cluster's settings, including the user port, and of node specs."""

from __future__ import annotations

import re
from collections.abc import Iterator
from ipaddress import IPv4Network
from typing import Final

from swarmpy.errors import Problem
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.node import NodeSpec
from swarmpy.model.logs.settings import LogSettings
from swarmpy.model.validate.checks import check_at_least, check_labels
from swarmpy.model.validate.mesh import check_mesh
from swarmpy.model.validate.names import check_node_name
from swarmpy.model.validate.network import MAX_PREFIX_LENGTH, MIN_PREFIX_LENGTH, check_subnet
from swarmpy.model.validate.routes import check_edge
from swarmpy.model.validate.sizes import check_sizes
from swarmpy.model.validate.task import check_log_driver
from swarmpy.util import units
from swarmpy.util.addresses import BOOTSTRAP_OFFSET, CONTROL_PORT, USER_PORT, is_data_path_port, is_ip_address

MIN_HEARTBEAT_S: Final = 0.1
MAX_HEARTBEAT_S: Final = 600.0
MIN_REMOVE_DEAD_MANAGERS_AFTER_S: Final = 60.0
MIN_REBALANCE_AFTER_S: Final = 10.0
MIN_LOG_BUDGET_BYTES: Final = 1 << 20
MIN_CERT_EXPIRY_S: Final = 3600.0
_NAME: Final = "default"

MAX_USER_PORT_NAMES: Final = 32
_LABEL: Final = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_DNS_NAME: Final = re.compile(rf"(?:{_LABEL}\.)*{_LABEL}")


def validate_cluster_spec(spec: ClusterSpec) -> list[Problem]:
    """Return every problem of the cluster's settings."""
    return list(_check_spec(spec))


def _check_spec(spec: ClusterSpec) -> Iterator[Problem]:
    if spec.name != _NAME:
        yield Problem("name", f"{spec.name!r} cannot be set: a cluster's name is always {_NAME!r}")
    yield from check_labels("labels", spec.labels)
    if not MIN_HEARTBEAT_S <= spec.heartbeat_period_s <= MAX_HEARTBEAT_S:
        yield Problem(
            "heartbeat_period_s",
            f"{spec.heartbeat_period_s:g}s is out of range: use {units.format_duration(MIN_HEARTBEAT_S)} to "
            f"{units.format_duration(MAX_HEARTBEAT_S)}",
        )
    yield from check_at_least("task_history_limit", spec.task_history_limit, 0)
    if not MIN_CERT_EXPIRY_S <= spec.node_cert_expiry_s < float("inf"):
        yield Problem("node_cert_expiry_s", f"{spec.node_cert_expiry_s:g}s is too short: use 1h or more")
    yield from check_at_least("snapshot_interval", spec.snapshot_interval, 1, "log entries between two snapshots")
    if (
        spec.remove_dead_managers_after_s
        and not MIN_REMOVE_DEAD_MANAGERS_AFTER_S <= spec.remove_dead_managers_after_s < float("inf")
    ):
        yield Problem(
            "remove_dead_managers_after_s",
            f"{spec.remove_dead_managers_after_s:g}s is too short: use 1m or more, or 0 for never",
        )
    if spec.rebalance_after_s and not MIN_REBALANCE_AFTER_S <= spec.rebalance_after_s < float("inf"):
        yield Problem(
            "rebalance_after_s",
            f"{spec.rebalance_after_s:g}s is too short: use 10s or more, or 0 for never",
        )
    yield from check_at_least("keep_old_snapshots", spec.keep_old_snapshots, 0)
    if not is_data_path_port(spec.data_path_port):
        yield Problem("data_path_port", f"{spec.data_path_port} is out of range: use 1024 to 19999")
    yield from _check_address_pools(spec)
    yield from check_sizes(spec.edge) or check_edge(spec.edge)
    yield from check_user_port(spec)
    yield from _check_logs(spec.logs)
    yield from check_mesh(spec)


def _check_logs(logs: LogSettings) -> Iterator[Problem]:
    if not 0 <= logs.retention_s < float("inf"):
        yield Problem("logs.retention_s", f"{logs.retention_s:g}s is out of range: use a duration such as 14d, or 0")
    if logs.budget_bytes < MIN_LOG_BUDGET_BYTES:
        yield Problem("logs.budget_bytes", f"{logs.budget_bytes} bytes are too few: use 1M or more")
    yield from check_sizes(logs) or check_log_driver("logs.default_driver", logs.default_driver)


def _check_address_pools(spec: ClusterSpec) -> Iterator[Problem]:
    pools: list[IPv4Network] = []
    for number, text in enumerate(spec.default_addr_pools):
        path = f"default_addr_pools[{number}]"
        problems = list(check_subnet(path, text))
        yield from problems
        if problems:
            continue
        pool = IPv4Network(text)
        overlapped = next((other for other in pools if other.overlaps(pool)), None)
        if overlapped is not None:
            yield Problem(path, f"{pool} overlaps {overlapped}: remove one")
        elif pool.prefixlen > spec.default_addr_mask:
            yield Problem(path, f"{pool} is too small for a /{spec.default_addr_mask} subnet: use a larger pool")
        pools.append(pool)
    if not MIN_PREFIX_LENGTH <= spec.default_addr_mask <= MAX_PREFIX_LENGTH:
        yield Problem(
            "default_addr_mask",
            f"{spec.default_addr_mask} is out of range: use {MIN_PREFIX_LENGTH} to {MAX_PREFIX_LENGTH}",
        )


def check_user_port(spec: ClusterSpec) -> Iterator[Problem]:
    port, names = spec.access.port, spec.access.names
    taken = {CONTROL_PORT: "nodes", CONTROL_PORT + BOOTSTRAP_OFFSET: "joining nodes"}
    taken |= dict.fromkeys(spec.edge.ports, "routes")
    if not 0 <= port <= 65535:
        yield Problem("access.port", f"{port} is out of range: use 1 to 65535, or 0 to close the port")
    elif port and port in taken:
        yield Problem("access.port", f"{port} is the port for {taken[port]}: use another, such as {USER_PORT}")
    if len(names) > MAX_USER_PORT_NAMES:
        yield Problem("access.names", f"{len(names)} names are too many: use at most {MAX_USER_PORT_NAMES}")
        return
    for name in names:
        # With such a name, the user port's certificate could be mistaken for a node's certificate.
        if name.rpartition(".")[2] == "swarmpy":
            yield Problem("access.names", f"{name[:80]!r} is in the domain of node certificates: use another name")
        elif not is_ip_address(name) and not (len(name) <= 253 and _DNS_NAME.fullmatch(name)):
            yield Problem("access.names", f"{name[:80]!r} is invalid: use a lowercase DNS name or an IP address")


def validate_node_spec(spec: NodeSpec) -> list[Problem]:
    """Return every problem of a node's spec."""
    return check_sizes(spec) or [*check_node_name("name", spec.name), *check_labels("labels", spec.labels)]
