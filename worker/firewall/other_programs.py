"""The life cycle of the ufw rules that keep other programs' ports open. Pure.

Only a rule's comment records which program the rule is for: `kept open for nginx (/usr/sbin/nginx)`. An unused port
does not prove that the program was uninstalled, since it may only be stopped. Nor does a missing executable, since an
upgrade may move the file. So a rule is deleted only if both signs are present:

    on the port          its executable   the rule
    another program      any              stays, and names that program
    no other program     exists           stays
    the swarm's service  is gone          becomes the swarm's own rule, if the swarm would open that port
    nothing for an hour  is gone          is deleted

A node that leaves its swarm cannot wait, so either sign is enough then. A rule that a login may need never changes.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from typing import Final, NamedTuple

from swarmpy.model.cluster.firewall import PortRule
from swarmpy.worker.firewall.plan import (
    KEPT_COMMENT,
    OWN_COMMENT,
    SSH_SERVER,
    HostListener,
    NeededRules,
    allowed_rules,
    as_port_rule,
)
from swarmpy.worker.machine.ufw import UfwRule

UNUSED_S: Final = 3600.0
VPN_SERVERS: Final = ("boringtun", "openvpn", "tailscaled", "wireguard")
"""VPN servers. They listen on UDP ports in the ephemeral range, and the administrator's login may depend on them."""
_LOGIN_SERVERS: Final = (SSH_SERVER, "dropbear", "kernel", *VPN_SERVERS)
"""The programs that a login may depend on. `kernel` is listed because the kernel holds WireGuard's socket."""
_SSH: Final = PortRule.for_port("tcp", 22)
_PATH: Final = r"/[\w/.+@-]{1,150}"
"""Matches the paths that are safe in a rule's comment, which ufw prints in shell syntax."""
_COMMENT: Final = re.compile(rf"{KEPT_COMMENT}(\S*)(?: \(({_PATH})\))?", re.ASCII)


class KeptOpenRule(NamedTuple):
    """The program that a port is kept open for. `executable` is empty if it is unknown."""

    program: str
    executable: str = ""

    @classmethod
    def for_listener(cls, listener: HostListener) -> KeptOpenRule:
        has_path = re.fullmatch(_PATH, listener.executable, re.ASCII) and not _serves_logins(listener.program)
        return cls(listener.program, listener.executable if has_path else "")

    @property
    def comment(self) -> str:
        return KEPT_COMMENT + self.program + (f" ({self.executable})" if self.executable else "")


def _serves_logins(program: str) -> bool:
    return program.startswith(_LOGIN_SERVERS)


def describe(existing: Iterable[UfwRule]) -> tuple[str, ...]:
    """Describe the rules that the node has added for other programs."""
    kept = ((rule, match) for rule in existing if rule.ports and (match := _COMMENT.fullmatch(rule.comment)))
    return tuple(dict.fromkeys(f"{rule.ports[0][0]}/{rule.protocol} ({match[1]})" for rule, match in kept))


def changeable_rules(existing: Sequence[UfwRule]) -> dict[PortRule, KeptOpenRule]:
    """Return the rules that keep other programs' ports open, and that the node may change or delete.

    Such a rule is not needed for logins, and is still as the node wrote it, for both IPv4 and IPv6.
    """
    found = {}
    for rule in existing:
        match, port = _COMMENT.fullmatch(rule.comment), as_port_rule(rule)
        if not match or port is None or port == _SSH or _serves_logins(match[1]):
            continue
        is_plain = rule.action == "allow" and rule.is_for_all_clients and 0 < port.first == port.last
        if is_plain and rule._replace(is_ipv6=not rule.is_ipv6) in existing:
            found[port] = KeptOpenRule(match[1], match[2] or "")
    return found


def _other_programs(listeners: Iterable[HostListener]) -> dict[PortRule, KeptOpenRule]:
    """Return the non-swarm program on each port. If a port has several, a program that serves logins is preferred."""
    others = sorted(listener for listener in listeners if not listener.is_own)
    others.sort(key=lambda listener: _serves_logins(listener.program))
    return {_port_of(other): KeptOpenRule.for_listener(other) for other in others}


def _port_of(listener: HostListener) -> PortRule:
    return PortRule.for_port(listener.protocol, listener.port)


def swarm_ports(ports: Iterable[PortRule], needed: NeededRules, existing: Sequence[UfwRule]) -> set[PortRule]:
    """Return the `ports` that the node would open for the swarm, if they were not kept open for other programs."""
    others = [rule for rule in existing if not rule.comment.startswith(KEPT_COMMENT)]
    return allowed_rules(needed, others).intersection(ports)


def closed_on_leaving(ports: Iterable[PortRule], listeners: Iterable[HostListener]) -> set[PortRule]:
    """Return the `ports` on which no other program is listening now.

    The caller passes the ports that were kept open for programs that are uninstalled or have long stopped using them.
    """
    return set(ports) - _other_programs(listeners).keys()


class KeptOpenChanges(NamedTuple):
    """Changes to the ufw rules that keep other programs' ports open: new comments, and rules to delete."""

    comments: dict[PortRule, str]
    deleted: set[PortRule]


class KeptOpenPortTracker:
    """Records, for each port that is kept open for another program, when it was last in use.

    A worker restart resets these times, which only delays the deletion of rules.

    Attributes:
        abandoned: the ports on which no other program had listened for `UNUSED_S`, as of the last call of `step`.
    """

    def __init__(self) -> None:
        self._used_at_s: dict[PortRule, float] = {}
        self._used_by_other_at_s: dict[PortRule, float] = {}
        self.abandoned: set[PortRule] = set()

    def step(
        self,
        rules: Mapping[PortRule, KeptOpenRule],
        listeners: Collection[HostListener],
        *,
        removed: Set[PortRule],
        wanted: Set[PortRule],
        now_s: float,
    ) -> KeptOpenChanges:
        """Record the host's current listeners, and return the rule changes that the module docstring's table requires.

        Args:
            removed: the ports whose program's executable is gone.
            wanted: the ports that the node would open for the swarm if they were not kept open for other programs.
        """
        others = _other_programs(listeners)
        self._used_at_s = _last_uses(self._used_at_s, rules, set(map(_port_of, listeners)), now_s)
        self._used_by_other_at_s = _last_uses(self._used_by_other_at_s, rules, others, now_s)
        self.abandoned = {port for port, at_s in self._used_by_other_at_s.items() if now_s - at_s >= UNUSED_S}
        changes = KeptOpenChanges({}, set())
        for port, rule in rules.items():
            if port in others:
                if others[port] != rule:
                    changes.comments[port] = others[port].comment
            elif port in removed and port in wanted:
                changes.comments[port] = OWN_COMMENT
            elif port in removed and now_s - self._used_at_s[port] >= UNUSED_S:
                changes.deleted.add(port)
        return changes


def _last_uses(
    before: Mapping[PortRule, float], ports: Iterable[PortRule], in_use: Collection[PortRule], now_s: float
) -> dict[PortRule, float]:
    return {port: now_s if port in in_use else before.get(port, now_s) for port in ports}
