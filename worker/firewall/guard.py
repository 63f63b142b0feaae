"""The control loop that closes a node's restricted ports and the ports of its plain processes, with or without ufw."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec
import structlog

from swarmpy.daemon.node_address import default_source
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.networking.endpoints import EndpointsUpdate, PublishMode, ServiceEndpoint, Transport
from swarmpy.model.networking.port_sources import CLOSED_BY_DEFAULT, is_restricted
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.clock import Clock
from swarmpy.util.files import write_atomic
from swarmpy.worker.concurrency.activities import attempt
from swarmpy.worker.dataplane.port_access import GuardRecord, NodeRows, is_listed_by_guard, port_name, read_guard_record
from swarmpy.worker.firewall import guard_plan
from swarmpy.worker.firewall.guard_plan import GuardPlan, LocalTask
from swarmpy.worker.machine.ufw import Ufw, UfwRule
from swarmpy.worker.network.link.names import own_devices
from swarmpy.worker.network.repair_loop import SETTLE_S, keep_repaired

if TYPE_CHECKING:
    from swarmpy.worker.firewall.guard_table import GuardTable
    from swarmpy.worker.machine.netfilter.table import NftTable

_NO_RULES: Final = GuardPlan()
_log = structlog.get_logger()


class PortGuard:
    """Keeps the table of `guard_table` in step with the endpoints and the node's tasks.

    It implements `KernelEndpointState`. It starts from the saved endpoints, so it needs no manager after a reboot.

    Args:
        record: the path of `GUARDED_PORTS_FILE`.
        tasks: returns the node's tasks that hold ports, once `recovered` is set.
        on_admission: called when `admission` has changed.
        passes_ufw: whether ingress ports pass the host's firewall.

    Attributes:
        admission: the rules that each table with DNAT must include; None if no port is restricted.
        problem: why the rules are not in force; empty if they are.
    """

    busy: frozenset[str] = frozenset()

    def __init__(
        self,
        key: str,
        record: Path,
        saved: EndpointsUpdate,
        tasks: Callable[[], Iterable[LocalTask]],
        recovered: asyncio.Event,
        clock: Clock,
        on_admission: Callable[[], None] | None = None,
        *,
        passes_ufw: bool,
    ) -> None:
        self._key, self._record, self._tasks, self._recovered = key, record, tasks, recovered
        self._clock, self._on_admission, self._passes_ufw = clock, on_admission, passes_ufw
        self._rows = NodeRows()
        self._services: dict[str, ServiceEndpoint] = {}
        self._saved = read_guard_record(record)
        self._host_mode = self._saved.host_mode
        self.admission: NftTable | None = None
        self._shared: Collection[tuple[str, int, Transport]] = ()
        self._installed: GuardPlan | None = None if record.exists() else _NO_RULES
        self._changed, self._lock = asyncio.Event(), asyncio.Lock()
        self._has_rules = asyncio.Event()
        self.applied, self.problem = 0, ""
        self.apply_update(saved)

    def reset(self, on_applied: Callable[[], None]) -> None:
        """Keep the rules until a complete update replaces them."""
        self.applied = 0

    def apply_update(self, update: EndpointsUpdate) -> None:
        """Accept an update, and mark it as applied: whatever opens a port calls `enforce` first."""
        if not update.complete and update.revision < self.applied:
            return
        self._rows.apply(update)
        for service_id in [*self._services] if update.complete else update.removed_services:
            self._services.pop(service_id, None)
        for service in update.services:
            self._services.pop(service.service_id, None)
            if any(port.published or port.mode is PublishMode.HOST for port in service.ports):
                self._services[service.service_id] = service
        self.applied = update.revision
        self._changed.set()

    def set_unreachable_nodes(self, node_ids: frozenset[str]) -> None:
        """Do nothing: an unreachable node must be able to reconnect."""

    def exclude(self, ports: Collection[tuple[str, int, Transport]]) -> None:
        """Set the published ports that other programs hold."""
        self._shared = ports
        self._changed.set()

    async def before_start(self, task: LocalTask) -> None:
        """Guard the ports of a task that is about to start.

        Raises:
            SwarmError: FAILED_PRECONDITION if a restricted port of the task would be open to everyone.
        """
        if (task.is_plain_process and task.ports) or any(
            port.address or port.port == port.target for port in task.ports
        ):
            is_enforced = await self.enforce()
            ports = self._host_mode.get(task.id, ())
            if not is_enforced and any(is_restricted(port.allow) for port in ports):
                raise precondition(f"{self.problem}; publish the port in ingress mode, or with allow=any")

    async def run(self) -> None:
        """Maintain the table until cancelled. It stays in the kernel afterwards."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._repair())
            while True:
                await self._changed.wait()
                self._changed.clear()
                await self.enforce()
                await self._clock.sleep(SETTLE_S)

    async def _repair(self) -> None:
        while await self._has_rules.wait():
            repair = partial(self.enforce, verify=True)
            await keep_repaired(repair, asyncio.Event(), self._clock, lambda: self._installed != _NO_RULES)
            self._has_rules.clear()

    async def enforce(self, *, verify: bool = False) -> bool:
        """Bring the table up to date now, and return whether that succeeded. `verify` also reads the table back."""
        await self._recovered.wait()
        async with self._lock:
            try:
                with attempt(Activity.PORT_GUARD):
                    await self._apply(*await self._plan(), verify=verify)
                self.problem = ""
            except SwarmError as error:
                problem = f"the nftables rules that guard this node's ports cannot be installed: {error.message}"
                if problem != self.problem:
                    _log.error("port_guard_failed", error=error.message)
                self.problem = problem
        return not self.problem

    async def _plan(self) -> tuple[GuardPlan, GuardRecord]:
        tasks, group = [*self._tasks()], guard_plan.group_ports
        self._host_mode = {
            task.id: own
            for task in tasks
            if (own := guard_plan.host_mode_ports(self._services, task, self._host_mode.get(task.id, ())))
        }
        ports = [port for own in self._host_mode.values() for port in own if is_restricted(port.allow)]
        ports += guard_plan.ingress_ports(self._services.values(), self._shared)
        ufw = await asyncio.to_thread(_ufw_rules) if any(port.allow == CLOSED_BY_DEFAULT for port in ports) else ()
        sources = [(port, guard_plan.port_sources(port, ufw, passes_ufw=self._passes_ufw)) for port in ports]
        private = frozenset(guard_plan.process_ports(self._services, tasks) if self._rows.nodes else ())
        plan = GuardPlan(
            restricted=group(sources),
            masked=group((port, ()) for port in guard_plan.masked_ports(self._services.values())),
            private=private,
            # Without a route to the placeholder address, the kernel would not send a process's replies.
            masks_private=bool(private and default_source(socket.AF_INET)),
        )
        if plan == _NO_RULES:
            return plan, GuardRecord(host_mode=self._host_mode)
        recorded = {
            port_name(port): port.allow if port.allow != CLOSED_BY_DEFAULT else tuple(map(str, networks))
            for port, networks in sources
            if is_listed_by_guard(port)
        }
        return plan._replace(nodes=self._rows.addresses), GuardRecord(own_devices(self._key), recorded, self._host_mode)

    async def _apply(self, plan: GuardPlan, record: GuardRecord, *, verify: bool) -> None:
        if record != self._saved:
            await run_to_completion(asyncio.to_thread(self._save_record, record))
        if plan != self._installed or verify:
            self._installed, admission = None, self.admission
            self._has_rules.set()
            try:
                await run_to_completion(asyncio.to_thread(self._install, plan, verify=verify))
            finally:
                if self.admission != admission and self._on_admission is not None:
                    self._on_admission()
            self._installed = plan

    @cached_property
    def _table(self) -> GuardTable:
        # Imported lazily, because a node without published ports or plain processes needs no table.
        from swarmpy.worker.firewall.guard_table import GuardTable

        return GuardTable(self._key)

    def _install(self, plan: GuardPlan, *, verify: bool) -> None:
        from swarmpy.worker.firewall.guard_table import ipv4_admission
        from swarmpy.worker.machine.netfilter.sock import NetfilterSocket

        self.admission = ipv4_admission(self._key, plan)
        with NetfilterSocket.open() as sock:
            self._table.sync(sock, plan, verify=verify)
        if plan == _NO_RULES and self._saved == GuardRecord():
            self._record.unlink(missing_ok=True)

    def _save_record(self, record: GuardRecord) -> None:
        try:
            write_atomic(self._record, msgspec.json.encode(record), durable=False)
        except SwarmError as error:  # the disk is full, and the next pass tries again
            _log.warning("guarded_ports_save_failed", error=error.message)
        else:
            self._saved = record


def _ufw_rules() -> Sequence[UfwRule]:
    """Return the rules of an active ufw that denies by default. Rules that cannot be read open nothing."""
    ufw = Ufw()
    try:
        settings = ufw.settings() if ufw.is_installed() else {}
        return (
            ufw.rules() if settings.get("ENABLED") == "yes" and settings.get("DEFAULT_INPUT_POLICY") != "accept" else ()
        )
    except SwarmError:
        return ()
