"""Warnings about settings that name an address on Docker's networks, which no swarm task will have. Pure.

An example is the address of a trusted proxy.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator, Mapping, Sequence
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from swarmpy.compose.convert import ConvertedStack
from swarmpy.model.cluster.cluster import DEFAULT_ADDR_POOL, ClusterSpec

_DEFAULT_ADDRESSES: Final = ("172.17.0.1", "172.18.0.2")
"""Addresses on the first two networks that Docker creates by default. Containers reach their host at 172.17.0.1."""
_RANGE: Final = re.compile(r"(?<![\w.])\d{1,3}(?:\.\d{1,3}){3}(?:/\d{1,2})?(?!\w|\.\d)")


def stale_address_warnings(
    stack: ConvertedStack, files: Mapping[str, str], addresses: Sequence[str], cluster: ClusterSpec
) -> Iterator[str]:
    """Yield a warning for each service or file that names an IP address or range on Docker's networks.

    A service or file gets no warning if it also names a range that covers the swarm's address pool for tasks.

    Args:
        addresses: the addresses that Docker's containers have now, if they are known.
        files: the texts of the stack's configuration files, by name.
    """
    texts = dict(files)
    for service in stack.services:
        container = service.spec.task.container
        texts[service.short] = " ".join(
            (*container.env, *container.command, *container.args, *container.labels.values())
        )
    pools = [IPv4Network(pool) for pool in cluster.default_addr_pools or (DEFAULT_ADDR_POOL,)]
    kept = [IPv4Network(network.spec.subnet) for network in stack.networks if network.spec and network.spec.subnet]
    known = map(IPv4Address, (*addresses, *_DEFAULT_ADDRESSES))
    old = [address for address in known if not any(address in subnet for subnet in kept)]
    for name, text in texts.items():
        ranges = list(_ranges(text))
        stale = [named for named in ranges if any(address in named for address in old)]
        if stale and not any(pools[0].subnet_of(named) for named in ranges):
            yield (
                f"{name} names {stale[0]}, which is on Docker's networks, but tasks get addresses in {pools[0]}: if "
                "that is a trusted proxy, add this range, or every client will seem to have the proxy's address; "
                "if it is the host, use a name that `extra_hosts` maps to `host-gateway`"
            )


def _ranges(text: str) -> Iterator[IPv4Network]:
    for word in _RANGE.findall(text):
        with contextlib.suppress(ValueError):  # the word is not an address; it may be a version number
            yield IPv4Network(word, strict=False)
