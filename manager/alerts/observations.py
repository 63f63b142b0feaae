"""The input of all detectors of issues: the stored rows, and what the leader has observed. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import NamedTuple

from swarmpy.manager.alerts.error_streaks import ServerErrors
from swarmpy.manager.alerts.failed_loops import LoopFailures
from swarmpy.manager.certificates.needs import HostCertificates
from swarmpy.manager.policy.routes import edge_settings, serves_routes
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.ping import PeerFault
from swarmpy.model.reports.stats_report import StatsReport


class FaultReport(NamedTuple):
    """A node's latest report of broken network paths, and how long ago it arrived."""

    faults: Sequence[PeerFault]
    age_s: float = 0.0


class DeliveryFailure(NamedTuple):
    """Why the last delivery to a receiver failed.

    `dropped_at` is the time of the first message dropped after the last successful delivery, or None if there is none.
    """

    reason: str = ""
    dropped_at: float | None = None


@dataclass(frozen=True)
class Observations:
    """The cluster at the Unix time `now`. A node that has not reported to this leader is absent from the mappings.

    Attributes:
        reports, route_problems, peer_faults: each node's latest stats, problems with routes and broken network paths.
        silent_nodes: for how many seconds a node's stats have been missing, if that matters.
        clock_offsets: how many seconds each node's clock is ahead of the leader's; None leaves clocks unchecked.
        loop_failures: the state of this manager's control loops.
        denied_pulls, vanished_images: see `RegistryLoginMonitor`'s methods of these names.
        delivery_errors: why the last attempt to send to an alert receiver failed, by receiver id.
        server_errors: see `ServerErrorTracker.by_service`.
    """

    view: StoreView
    now: float
    reports: Mapping[str, StatsReport] = field(default_factory=dict)
    route_problems: Mapping[str, Sequence[str]] = field(default_factory=dict)
    peer_faults: Mapping[str, FaultReport] = field(default_factory=dict)
    silent_nodes: Mapping[str, float] = field(default_factory=dict)
    clock_offsets: Mapping[str, float] | None = None
    loop_failures: LoopFailures = field(default_factory=dict)
    denied_pulls: Mapping[str, bool | None] = field(default_factory=dict)
    vanished_images: Mapping[str, bool | None] = field(default_factory=dict)
    delivery_errors: Mapping[str, DeliveryFailure] = field(default_factory=dict)
    server_errors: Mapping[str, Sequence[ServerErrors]] = field(default_factory=dict)

    @cached_property
    def down(self) -> Mapping[str, Node]:
        """The nodes that are down, by id."""
        return {node.id: node for node in self.view.all(NODES) if node.is_down}

    @cached_property
    def has_edge(self) -> bool:
        """Whether a node that is up serves routes."""
        settings = edge_settings(self.view)
        return any(not node.is_down and serves_routes(node, settings) for node in self.view.all(NODES))

    @cached_property
    def certificates(self) -> HostCertificates:
        return HostCertificates(self.view)
