"""The two HAProxy maps that control access to the PROXY protocol ports: a source must be listed and not excluded."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Final, TypeAlias

from swarmpy.worker.edge.maps import PRESENT
from swarmpy.worker.edge.plan import Command
from swarmpy.worker.edge.state import EdgeState

LocalSourceReader: TypeAlias = Callable[[], Iterable[IPv4Network | IPv6Network]]
"""Returns the networks of this machine and its containers."""
ADMISSION_MAPS: Final = ("excluded", "sources")
"""Entries are added in this order and removed in reverse, so that an excluded source is never briefly allowed."""


def desired_admission(state: EdgeState, local: Iterable[IPv4Network | IPv6Network]) -> dict[str, set[str]]:
    """Return the keys of the HAProxy maps that allow (`sources`) and deny (`excluded`) PROXY protocol senders.

    The exclusions from the leader cover the other nodes. `local` adds the networks of this node's own containers.
    """
    sources = [ip_network(cidr) for cidr in state.settings.proxy_protocol.sources]
    listed = (network for network in local if any(map(network.overlaps, sources)))
    excluded = (*map(ip_network, state.excluded_sources), *listed)
    return {"excluded": set(map(str, excluded)), "sources": set(map(str, sources))}


def plan_admission(current: Mapping[str, Set[str]], desired: Mapping[str, Set[str]]) -> Iterator[Command]:
    for name in ADMISSION_MAPS:
        yield from (("add", "map", f"{name}.map", key, PRESENT) for key in sorted(desired[name] - current[name]))
    for name in reversed(ADMISSION_MAPS):
        yield from (("del", "map", f"{name}.map", key) for key in sorted(current[name] - desired[name]))
