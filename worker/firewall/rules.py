"""Writes the node's rules in ufw. No other module changes them.

ufw stores the rules, so they are in force during a boot and while no manager is reachable. The file `worker/firewall`
exists while the node may have rules. The file contains `enabled` once ufw has been active. From then on, if an
administrator runs `ufw disable`, the node reports a problem and does not enable ufw again.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable, Mapping, Sequence, Set
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import SwarmError, precondition
from swarmpy.model.cluster.firewall import SAVED_RULES_PROBLEM, FirewallReport, PortRule
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.files import write_atomic
from swarmpy.worker.firewall import other_programs, plan
from swarmpy.worker.firewall.host import FirewallHost
from swarmpy.worker.firewall.plan import HostListener, NeededRules
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.machine.ufw import Ufw, UfwRule

_ENABLED: Final = b"enabled"
_log = structlog.get_logger()


class NodeUfwRules:
    """Changes ufw, with one command for each rule. `marker` is the path of `worker/firewall`."""

    def __init__(self, ufw: Ufw, host: FirewallHost, marker: Path) -> None:
        self._ufw, self._host, self._marker = ufw, host, marker
        self._tcp_ports: set[int] = set()
        self._kept_ports = other_programs.KeptOpenPortTracker()
        self._scanned_sockets: set[int] | None = None
        self._scanned_listeners: set[HostListener] = set()

    @classmethod
    def of_node(cls, node_env: NodeEnvironment, key: str) -> NodeUfwRules:
        return cls(Ufw(), FirewallHost(node_env, key), node_env.state_dir / "worker" / "firewall")

    @property
    def abandoned_ports(self) -> Set[PortRule]:
        """The ports that are kept open for other programs, but that those programs have not used for a long time."""
        return self._kept_ports.abandoned

    async def apply(self, needed: NeededRules, now_s: float) -> FirewallReport:
        """Bring the rules up to date, and enable ufw if it never was active.

        Raises:
            SwarmError: ufw cannot enforce these rules, or the user's rules conflict with them. The message has the fix.
        """
        other = await asyncio.to_thread(self._host.other_firewall)
        if (other or not self._ufw.is_installed()) and await asyncio.to_thread(self._host.has_saved_rules):
            raise precondition(SAVED_RULES_PROBLEM)  # installing ufw would remove that package, and so its rules
        if other:
            raise precondition(
                f"{other} is in charge of this node's firewall, but swarmpy manages only ufw: turn off {other}"
            )
        if not self._ufw.is_installed():
            raise precondition("ufw is not installed: run `apt-get install ufw`")
        settings, existing = await asyncio.to_thread(lambda: (self._ufw.settings(), self._ufw.rules()))
        is_active = settings.get("ENABLED") == "yes" and await asyncio.to_thread(self._host.has_ufw_loaded)
        was_active = await self._was_active()
        # Keep the rules current even while ufw is disabled, so that it is safe to enable. The exception is a ufw that
        # is enabled but has not loaded its rules into the kernel, because it rejects changes.
        if is_active or settings.get("ENABLED") != "yes":
            await self._update(needed, existing)
        if not is_active and was_active:
            raise precondition("ufw has been turned off: run `ufw enable`")
        if settings.get("DEFAULT_INPUT_POLICY") == "accept":
            raise precondition("ufw allows all incoming connections: allow SSH, and run `ufw default deny incoming`")
        if not is_active:
            await self._enable(needed, existing, settings)
        if not was_active:
            await self._mark(_ENABLED)
        await self._follow_ssh()
        await self._follow_kept_programs(needed, now_s)
        container_ports, updated = await asyncio.to_thread(lambda: (self._host.container_ports(), self._ufw.rules()))
        if conflicts := "; ".join(plan.conflicts(needed, container_ports, updated)):
            raise precondition(conflicts)
        return FirewallReport(kept_open=other_programs.describe(updated))

    async def open_early(self, rule: PortRule) -> None:
        """Add one rule before the node has a session with the managers.

        A failure is only logged here. The first call to `apply` reports its cause.
        """
        try:
            if self._ufw.is_installed():
                existing = await asyncio.to_thread(self._ufw.rules)
                if not self._marker.exists():
                    await self._mark(b"")
                await self._change(("allow",), plan.allowed_rules(NeededRules(frozenset([rule])), existing))
        except SwarmError as error:
            _log.warning("firewall_update_failed", error=error.message)

    async def release(self) -> None:
        """Stop managing ufw, and leave its rules as they are. A later `apply` may enable ufw again."""
        self._kept_ports = other_programs.KeptOpenPortTracker()
        if self._marker.exists() and await self._was_active():
            await self._mark(b"")

    async def remove(self, abandoned_ports: Set[PortRule] = frozenset()) -> None:
        """Delete the node's own ufw rules, and the rules that it added for programs that are now gone.

        ufw stays enabled with its other rules.

        Args:
            abandoned_ports: the ports that were kept open for other programs but have long been unused, as recorded by
                the instance that maintained the rules.
        """
        if not self._marker.exists():
            return
        try:
            existing = await asyncio.to_thread(self._ufw.rules)
            await self._change(("delete", "allow"), plan.own_rules(existing))
            rules = other_programs.changeable_rules(existing)
            if gone := await self._ports_of_removed_programs(rules) | (rules.keys() & abandoned_ports):
                listeners = await asyncio.to_thread(self._host.listeners)
                await self._delete_kept(other_programs.closed_on_leaving(gone, listeners), rules)
        except SwarmError as error:
            _log.warning("firewall_cleanup_failed", error=error.message)
        else:
            self._marker.unlink()

    async def _update(self, needed: NeededRules, existing: Sequence[UfwRule]) -> None:
        wanted, present = plan.allowed_rules(needed, existing), plan.own_rules(existing)
        # The rules for other nodes come first, since the cluster depends on them.
        await self._change(("allow",), (wanted & needed.nodes) - present)
        if new := plan.still_closed(wanted & needed.published, present):
            wanted -= plan.exposing_rules(new, await asyncio.to_thread(self._host.listeners))
        for_clients = plan.merge_ranges(wanted - needed.nodes)
        await self._change(("allow",), for_clients - present)
        await self._change(("delete", "allow"), present - for_clients - (wanted & needed.nodes))
        for rule, can_move in plan.shadowing_rules(existing).items():
            # Move only rules for clients, so that a deny rule for a wide range cannot cut off other nodes.
            if can_move and rule in for_clients:
                await run_to_completion(self._move_to_end(rule))

    async def _move_to_end(self, rule: PortRule) -> None:
        """Delete a rule and add it again, so that it comes last.

        ufw rejects duplicates, so the port is closed between the two commands. New clients retransmit meanwhile.
        """
        await self._change(("delete", "allow"), [rule])
        await self._change(("allow",), [rule])

    async def _enable(self, needed: NeededRules, existing: Sequence[UfwRule], settings: dict[str, str]) -> None:
        listeners = await asyncio.to_thread(self._host.listeners)
        if risk := plan.lockout_risk(settings, existing, plan.ssh_rules(listeners)):
            raise precondition(f"ufw is inactive, and {risk}: check `ufw show added`, and run `ufw enable` yourself")
        for rule, listener in plan.ports_to_keep(listeners, needed, existing).items():
            await self._change(("allow",), [rule], other_programs.KeptOpenRule.for_listener(listener).comment)
        await asyncio.to_thread(self._host.accept_task_traffic)
        await self._run("--force", "enable")

    async def _follow_ssh(self) -> None:
        ports = await asyncio.to_thread(self._host.tcp_ports)
        if not ports <= self._tcp_ports:
            rules = await asyncio.to_thread(lambda: plan.new_ssh_rules(self._host.listeners(), self._ufw.rules()))
            await self._change(("allow",), rules, plan.KEPT_COMMENT + plan.SSH_SERVER)
        self._tcp_ports = ports

    async def _follow_kept_programs(self, needed: NeededRules, now_s: float) -> None:
        existing = await asyncio.to_thread(self._ufw.rules)
        rules = other_programs.changeable_rules(existing)
        sockets = await asyncio.to_thread(self._host.sockets, rules) if rules else set()
        if sockets != self._scanned_sockets:
            self._scanned_listeners = await asyncio.to_thread(self._host.listeners) if sockets else set()
            self._scanned_sockets = sockets
        removed = await self._ports_of_removed_programs(rules)
        wanted = other_programs.swarm_ports(removed, needed, existing) if removed else set()
        changes = self._kept_ports.step(rules, self._scanned_listeners, removed=removed, wanted=wanted, now_s=now_s)
        for port, comment in changes.comments.items():
            await self._change(("allow",), [port], comment)  # ufw replaces the comment, and the port stays open
        await self._delete_kept(changes.deleted, rules)

    async def _ports_of_removed_programs(self, rules: Mapping[PortRule, other_programs.KeptOpenRule]) -> set[PortRule]:
        return await asyncio.to_thread(lambda: {port for port, rule in rules.items() if self._host.is_removed(*rule)})

    async def _delete_kept(
        self, ports: Iterable[PortRule], rules: Mapping[PortRule, other_programs.KeptOpenRule]
    ) -> None:
        for port in sorted(ports):
            await self._change(("delete", "allow"), [port], rules[port].comment)

    async def _change(self, verb: Sequence[str], rules: Iterable[PortRule], comment: str = plan.OWN_COMMENT) -> None:
        """Add or delete rules. ufw deletes a rule only if it has the given comment."""
        for rule in sorted(rules):
            await self._run(*verb, *rule.ufw_arguments, "comment", comment)

    async def _run(self, *arguments: str) -> None:
        await run_to_completion(asyncio.to_thread(self._ufw.run, *arguments))
        _log.info("firewall_changed", command=" ".join(("ufw", *arguments)))

    async def _was_active(self) -> bool:
        """Return whether the marker file records that ufw has been active. Create the file if it is missing."""
        try:
            return await asyncio.to_thread(self._marker.read_bytes) == _ENABLED
        except FileNotFoundError:
            await self._mark(b"")
            return False

    async def _mark(self, content: bytes) -> None:
        try:
            await asyncio.to_thread(write_atomic, self._marker, content)
        except OSError as error:
            raise precondition(f"cannot write {self._marker}: {error.strerror}") from error


def ufw_unsupported_reason(node_env: NodeEnvironment) -> str:
    """Return why a node must not touch its host's ufw; empty if it may."""
    if ip_address(node_env.public_addr).is_loopback:
        return "the node has a loopback address, and may share its host: start swarmpyd with another --addr"
    return "ufw needs root: run swarmpyd as root" if os.geteuid() else ""
