"""The control loop that keeps the host's ufw in step with the swarm's nodes, routes and published ports."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Set
from typing import Final

import structlog

from swarmpy.errors import SwarmError, precondition
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.cluster.firewall import FirewallReport, FirewallSettings, PortRule
from swarmpy.model.networking.endpoints import EndpointsUpdate, HostPort, NodeAddress, ServicePort
from swarmpy.model.networking.mesh import MeshConfig
from swarmpy.util.clock import Clock, wait_with_timeout
from swarmpy.worker.concurrency.activities import attempt
from swarmpy.worker.firewall import plan
from swarmpy.worker.firewall.plan import NeededRules
from swarmpy.worker.firewall.rules import NodeUfwRules

CHECK_INTERVAL_S: Final = 10.0
MIN_INTERVAL_S: Final = 0.2
"""The minimum time between two reconcile passes. Each pass reads the ports of all services."""
_log = structlog.get_logger()


class FirewallController:
    """Keeps the host's ufw rules up to date. It implements `KernelEndpointState`.

    It changes nothing until the leader has sent the settings and all endpoints.

    Args:
        unsupported: why this node cannot manage the host's firewall; empty if it can.
        control_port: returns the port on which the node listens if it is a manager.
        route_rules: returns the rules for the ports on which the node serves routes.

    Attributes:
        report: the result of the last reconcile pass. None before the first pass, or if the firewall is unmanaged.
    """

    busy: frozenset[str] = frozenset()

    def __init__(
        self,
        node_id: str,
        rules: NodeUfwRules,
        unsupported: str,
        control_port: Callable[[], int],
        route_rules: Callable[[], Iterable[PortRule]],
        clock: Clock,
    ) -> None:
        self._node_id, self._rules, self._unsupported, self._clock = node_id, rules, unsupported, clock
        self._control_port, self._route_rules = control_port, route_rules
        self._settings: FirewallSettings | None = None
        self._is_known = False
        self._mesh: MeshConfig | None = None
        self._peers: dict[str, NodeAddress] = {}
        self._service_ports: dict[str, tuple[ServicePort, ...]] = {}
        self._task_ports: dict[str, tuple[HostPort, ...]] = {}
        self._last_pass: tuple[NeededRules, float] | None = None
        self._changed, self._checked, self._lock = asyncio.Event(), asyncio.Event(), asyncio.Lock()
        self.applied = 0
        self.report: FirewallReport | None = None

    def configure(self, settings: FirewallSettings) -> None:
        self._settings = settings
        self.wake()

    def wake(self) -> None:
        self._changed.set()

    def reset(self, on_applied: Callable[[], None]) -> None:
        self.applied, self._is_known = 0, False

    def apply_update(self, update: EndpointsUpdate) -> None:
        """Accept an endpoint update, and mark it as applied before ufw has been changed.

        That is safe because clients retransmit until the port is open.
        """
        if not update.complete and update.revision < self.applied:
            return
        if update.complete:
            self._is_known, self._peers, self._service_ports, self._task_ports = True, {}, {}, {}
        for rows, removed in (
            (self._peers, update.removed_nodes),
            (self._service_ports, update.removed_services),
            (self._task_ports, update.removed_host_ports),
        ):
            for key in removed:
                rows.pop(key, None)
        self._peers.update((row.node_id, row) for row in update.nodes if row.node_id != self._node_id)
        self._service_ports.update((row.service_id, row.ports) for row in update.services)
        self._task_ports.update((row.task_id, row.ports) for row in update.host_ports if row.node_id == self._node_id)
        self._mesh, self.applied = update.mesh, update.revision
        if self._is_managed:
            self.wake()

    def set_unreachable_nodes(self, node_ids: frozenset[str]) -> None:
        """Do nothing: the ufw rules for an unreachable node must stay, or that node could not reconnect."""

    async def wait_for_check(self) -> None:
        """Wait for the end of a reconcile pass, after which `report` may have changed."""
        await self._checked.wait()
        self._checked.clear()

    async def stop(self) -> Set[PortRule]:
        """Wait for the current reconcile pass, and stop changing rules. The session with the managers must have ended.

        Return the ports that were kept open for other programs but have long been unused, for `NodeUfwRules.remove`.
        """
        self._settings = None
        async with self._lock:
            self.report = None
        return self._rules.abandoned_ports

    async def run(self) -> None:
        """Maintain the rules until cancelled. They stay in ufw afterwards."""
        while True:
            if self._is_managed:
                await wait_with_timeout(self._clock, CHECK_INTERVAL_S, self._changed.wait())
            else:
                await self._changed.wait()
            self._changed.clear()
            with attempt(Activity.HOST_CHECKS, "firewall"):
                async with self._lock:
                    try:
                        await self._reconcile()
                    except SwarmError as error:
                        if self.report is None or self.report.problem != error.message:
                            _log.warning("firewall_not_in_force", error=error.message)
                        self.report = FirewallReport(problem=error.message)
            self._checked.set()
            if self._is_managed:
                await self._clock.sleep(MIN_INTERVAL_S)

    @property
    def _is_managed(self) -> bool:
        return self._settings is not None and self._settings.is_managed

    async def _reconcile(self) -> None:
        if (settings := self._settings) is None:
            return
        if not settings.is_managed:
            self.report = self._last_pass = None
            await self._rules.release()
        elif self._unsupported:
            raise precondition(self._unsupported)
        elif self._is_known:
            needed, now_s, last = self._needed(settings), self._clock.monotonic(), self._last_pass
            if last is None or needed != last[0] or now_s - last[1] >= CHECK_INTERVAL_S:
                self._last_pass = (needed, now_s)
                self.report = await self._rules.apply(needed, now_s)

    def _needed(self, settings: FirewallSettings) -> NeededRules:
        task_ports = [port for ports in self._task_ports.values() for port in ports]
        clients = set(plan.host_mode_rules(task_ports))
        if settings.is_manager and settings.user_port:
            clients.add(PortRule.for_port("tcp", settings.user_port))
        published = {rule for ports in self._service_ports.values() for rule in plan.ingress_rules(ports)}
        routes = frozenset(self._route_rules())
        nodes = plan.node_rules(settings, self._control_port(), self._mesh, self._peers.values())
        private = plan.private_ports(task_ports, settings.data_path_port)
        return NeededRules(nodes, frozenset(clients), routes | published, private, routes)
