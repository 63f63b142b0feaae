"""The node description that is sent to the leader, and the loops that resend it when the machine changes."""

from __future__ import annotations

import asyncio
import itertools
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from swarmpy.model.cluster.firewall import FirewallReport
from swarmpy.model.cluster.node import Capability, NodeDescription
from swarmpy.model.networking.mesh import MeshReport
from swarmpy.util.backoff import exponential_s
from swarmpy.util.clock import Clock, until_tick_s
from swarmpy.worker.firewall.controller import FirewallController
from swarmpy.worker.machine import hostname, reboot, routes
from swarmpy.worker.machine.source_addresses import host_addresses
from swarmpy.worker.runtime import TaskRuntime
from swarmpy.worker.session.session import Session

if TYPE_CHECKING:
    from swarmpy.worker.volume.plugins.drivers import VolumeDrivers

_KEPT_WHILE_LEAVING: Final = (Capability.DATA_PLANE, Capability.EDGE, Capability.FORWARD_AUTH)
"""The capabilities that a leaving node still advertises.

The node needs them to drain connections, and to keep its routes across a reboot.
"""
_MAX_RUNTIME_RETRY_S: Final = 300.0


class NodeDescriber:
    """Describes the node, and remembers the last description in order to notice when it is outdated.

    Attributes:
        is_leaving: the node is shutting down or leaving the cluster, so it advertises no capability to run tasks.
        image_port: where the node serves swarm images; 0 if it does not.
    """

    def __init__(self, runtime: TaskRuntime, firewall: FirewallController, clock: Clock) -> None:
        self._runtime, self._firewall, self._clock = runtime, firewall, clock
        self._reported_ufw: FirewallReport | None = None
        self._reported_subnets: frozenset[str] = frozenset()
        self._reported_addresses: frozenset[str] = frozenset()
        self._reported_firewall_problems: tuple[str, ...] = ()
        self._reported_reboot_status: tuple[str, ...] = ()
        self._reported_mesh: MeshReport | None = None
        self._lacks_container_runtime = asyncio.Event()
        self.is_leaving = False
        self.image_port = 0

    async def describe(self) -> NodeDescription:
        description = await self._runtime.describe()
        self._reported_subnets, self._reported_mesh = frozenset(description.subnets), description.mesh
        self._reported_addresses = frozenset(description.addresses)
        if description.container_runtime:
            self._lacks_container_runtime.clear()
        else:
            self._lacks_container_runtime.set()
        if (networks := self._runtime.networks) is not None:
            self._reported_firewall_problems = networks.problems
            description = replace(description, firewall_problems=networks.problems)
        self._reported_ufw = self._firewall.report
        description = replace(description, firewall=self._reported_ufw)
        self._reported_reboot_status = status = await self._runtime.rebooter.capabilities()
        if self.is_leaving:
            kept = tuple(capability for capability in description.capabilities if capability in _KEPT_WHILE_LEAVING)
            return replace(description, capabilities=kept)
        return replace(description, capabilities=(*description.capabilities, *status), image_port=self.image_port)

    async def report_changes(self, session: Session) -> None:
        """Have the session send the description again whenever it is outdated, until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.report_routes(session))
            group.create_task(self._report_firewall_problems(session))
            group.create_task(self._report_ufw(session))
            group.create_task(self._report_reboot_status(session))
            group.create_task(self._report_mesh(session))
            group.create_task(self._report_hostname(session))
            group.create_task(self._report_programs(session))
            if self._runtime.api is not None:
                group.create_task(self.report_container_runtime(session))
                group.create_task(_report_volume_drivers(session, self._runtime.api.containers.volume_drivers))

    async def report_container_runtime(self, session: Session) -> None:
        """Send the node's description again once containerd responds, if the last one lacked containerd's version.

        The version is missing if containerd was restarting or slow at the time.
        """
        while True:
            await self._lacks_container_runtime.wait()
            for attempt in itertools.count():
                await self._clock.sleep(exponential_s(attempt, base_s=1.0, cap_s=_MAX_RUNTIME_RETRY_S))
                if not self._lacks_container_runtime.is_set():
                    break
                if (await self._runtime.describe()).container_runtime:
                    self._lacks_container_runtime.clear()
                    session.resend_description("containerd responds again")
                    break

    async def report_routes(self, session: Session) -> None:
        """Report newly routed subnets to the managers, so that they do not allocate them to task networks.

        Also report the machine's new IP addresses, which always appear together with a route. Ports that accept the
        PROXY protocol must refuse connections from the nodes' own addresses.
        """
        async for _ in routes.watch_changes(self._clock):
            if not self._reported_addresses:
                continue  # the node has not been described yet
            if new := frozenset(self._runtime.routed_subnets()) - self._reported_subnets:
                session.resend_description(f"the machine has new routes to {', '.join(sorted(new))}")
            elif new := frozenset(host_addresses()) - self._reported_addresses:
                self._reported_addresses |= new
                session.resend_description(f"the machine has the new addresses {', '.join(sorted(new))}")

    async def _report_firewall_problems(self, session: Session) -> None:
        """Report to the managers when a firewall starts or stops blocking task traffic."""
        while (networks := self._runtime.networks) is not None:
            await networks.wait_for_check()
            # The problems may have changed while a session was being opened.
            if networks.problems != self._reported_firewall_problems:
                self._reported_firewall_problems = networks.problems
                session.resend_description("the machine's firewall has changed")

    async def _report_ufw(self, session: Session) -> None:
        """Report to the managers when ufw starts or stops enforcing the swarm's rules."""
        while True:
            await self._firewall.wait_for_check()
            if self._firewall.report != self._reported_ufw:
                self._reported_ufw = self._firewall.report
                session.resend_description("the status of ufw has changed")

    async def _report_reboot_status(self, session: Session) -> None:
        """Report to the managers when the host starts to need a reboot, or managed reboots are turned on or off."""
        while True:
            await self._clock.sleep(until_tick_s(self._clock, reboot.CHECK_INTERVAL_S))
            status = await self._runtime.rebooter.capabilities()
            if status != self._reported_reboot_status and session.connected_to:
                session.resend_description("the machine's reboot status has changed")

    async def _report_hostname(self, session: Session) -> None:
        reported = self._runtime.hostname.value
        while True:
            await self._clock.sleep(until_tick_s(self._clock, hostname.CHECK_INTERVAL_S))
            if reported != self._runtime.hostname.value:
                reported = self._runtime.hostname.value
                session.resend_description(f"the hostname has changed to {reported}")

    async def _report_programs(self, session: Session) -> None:
        programs = self._runtime.programs
        await programs.is_checked.wait()
        while True:
            await programs.wait_for_change()
            session.resend_description("the state of the machine's programs has changed")

    async def _report_mesh(self, session: Session) -> None:
        """Report to the managers when this node's WireGuard key, its endpoints or its mesh error changes."""
        mesh = self._runtime.mesh
        while True:
            await mesh.wait_for_check()
            if mesh.report != self._reported_mesh and session.connected_to:
                self._reported_mesh = mesh.report
                session.resend_description("the node's mesh status has changed")


async def _report_volume_drivers(session: Session, drivers: VolumeDrivers) -> None:
    """Report volume driver changes to the managers, since tasks may be waiting for a driver."""
    async for names in drivers.changes():
        session.resend_description(f"the node's volume drivers changed to {', '.join(('local', *names))}")
