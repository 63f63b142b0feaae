"""The commands that open a swarm's ports in a host's firewall, and the checks for `--firewall`. Pure.

`firewalls` in `host.sh` names a host's firewalls: `ufw`, `firewalld`, `iptables`, `ip6tables`, and
`nft:HOOK:FAMILY:TABLE:CHAIN` for each nftables chain that drops by default.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.firewall import SAVED_RULES_PROBLEM, PortRule, manager_rule, peer_rules, route_rules

UFW: Final = "ufw"
_MESH_DEVICES: Final = '"spmesh*"'
_NODE_DEVICES: Final = '"sp*"'


def needed_rules(spec: ClusterSpec, *, control_port: int, peers: Iterable[str]) -> list[PortRule]:
    """Return the firewall rules that a host needs, apart from the rules for published ports.

    Args:
        control_port: 0 for a worker.
        peers: the addresses of the nodes that send traffic to this host directly, not through a WireGuard mesh.
    """
    rules = [manager_rule(control_port)] if control_port else []
    rules += [PortRule.for_port("udp", spec.mesh.port)] if spec.mesh else []
    rules += route_rules(spec.edge)
    rules += [PortRule.for_port("tcp", spec.access.port)] if control_port and spec.access.port else []
    return rules + [rule for peer in peers for rule in peer_rules(peer, spec.data_path_port)]


def commands(firewalls: str, rules: Sequence[PortRule], *, with_devices: bool = False) -> list[str]:
    """Return the shell commands that add `rules` to a host's `firewalls`, for the user to run as root.

    Args:
        with_devices: also accept packets from the mesh interface and from containers, in firewalls where the node does
            not add such rules itself.
    """
    lines: list[str] = []
    for name in firewalls.split():
        kind, *chain = name.split(":", 4)
        if kind == UFW:
            lines += (shlex.join((UFW, "allow", *rule.ufw_arguments)) for rule in rules)
        elif kind == "firewalld":
            lines += (*map(_firewalld_command, rules), "firewall-cmd --reload")
        elif kind == "nft":
            lines += _nft_commands(chain, rules, with_devices=with_devices)
        else:
            lines += (_iptables_command(kind, rule) for rule in rules if _fits(rule, is_ipv6=kind == "ip6tables"))
    if any(line.startswith("nft ") for line in lines):
        lines.append("# To keep them after a reboot, add the same rules to /etc/nftables.conf.")
    if any(line.startswith(("iptables ", "ip6tables ")) for line in lines):
        lines.append("# To keep them after a reboot, add the same rules to your saved ones, as in /etc/iptables.")
    return lines


def _fits(rule: PortRule, *, is_ipv6: bool) -> bool:
    return not rule.source or (":" in rule.source) == is_ipv6


def _firewalld_command(rule: PortRule) -> str:
    option = f"--add-port={rule.ports('-')}/{rule.protocol}"
    if rule.source:
        what = f"port port={rule.ports('-')} protocol=" if rule.first else "protocol value="
        family = "ipv6" if ":" in rule.source else "ipv4"
        option = f"--add-rich-rule=rule family={family} source address={rule.source} {what}{rule.protocol} accept"
    return shlex.join(("firewall-cmd", "--permanent", option))


def _iptables_command(program: str, rule: PortRule) -> str:
    source, ports = ("-s", rule.source) if rule.source else (), ("--dport", rule.ports(":")) if rule.first else ()
    return shlex.join((program, "-I", "INPUT", *source, "-p", rule.protocol, *ports, "-j", "ACCEPT"))


def _nft_commands(chain: Sequence[str], rules: Sequence[PortRule], *, with_devices: bool) -> Iterator[str]:
    hook, family, *names = chain
    matches = []
    if hook == "input":
        matches += [_nft_match(rule) for rule in rules if family == "inet" or _fits(rule, is_ipv6=family == "ip6")]
    if with_devices and family != "ip6":
        devices = (f"iifname {_NODE_DEVICES}", f"oifname {_NODE_DEVICES}")
        matches += [f"iifname {_MESH_DEVICES}"] if hook == "input" else devices
    for match in matches:
        yield shlex.join(("nft", "insert", "rule", family, *names, f"{match} accept"))


def _nft_match(rule: PortRule) -> str:
    source = f"{'ip6' if ':' in rule.source else 'ip'} saddr {rule.source} " if rule.source else ""
    return source + (f"{rule.protocol} dport {rule.ports('-')}" if rule.first else f"meta l4proto {rule.protocol}")


def management_problems(firewalls: str, *, can_have_ufw: bool, has_saved_rules: bool = False) -> Iterator[str]:
    """Check that `--firewall` can work on a host: ufw must be available, and no other firewall may be in charge."""
    others = [name for name in firewalls.split() if name != UFW and not name.startswith("nft:forward:")]
    if has_saved_rules and UFW not in firewalls.split():
        yield SAVED_RULES_PROBLEM
    elif others:
        kind, *chain = others[0].split(":", 4)
        name = f"the nftables chain `{' '.join(chain[1:])}`" if chain else kind
        yield (
            f"{name} is in charge there, and --firewall manages only ufw: turn that firewall off, or manage the "
            "swarm's firewalls yourself (`--firewall=false` of `swarm init` or `swarm update`)"
        )
    elif not can_have_ufw:
        yield "--firewall needs ufw, which is installed only with apt: install it first"
