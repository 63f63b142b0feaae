"""The sources that may connect to a published port, according to its `allow` list.

The swarm's nodes and tasks always may. Private networks also may, unless the list chooses among them:

    allow                 198.51.100.7   other public   10.1.0.5   other private
    private               no             no             yes        yes
    198.51.100.7          yes            no             yes        yes
    10.1.0.0/16           no             no             yes        no
    any                   yes            yes            yes        yes
"""

from collections.abc import Sequence
from functools import lru_cache
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Final

from swarmpy.util.addresses import PRIVATE_RANGES

IpNetwork = IPv4Network | IPv6Network

ANY: Final = "any"
PRIVATE: Final = "private"
CLOSED_BY_DEFAULT: Final = ("default",)
"""The list that nodes get for a closed database port. It means `private`, plus what the node's ufw allows."""
NON_PUBLIC_RANGES: Final = (*PRIVATE_RANGES, *map(ip_network, ("127.0.0.0/8", "169.254.0.0/16", "fe80::/10")))
_EVERYONE: Final = (ip_network("0.0.0.0/0"), ip_network("::/0"))


@lru_cache(maxsize=1024)
def allowed_networks(allow: tuple[str, ...]) -> tuple[IpNetwork, ...]:
    """Return the networks that a valid `allow` list admits. An empty list restricts nothing."""
    if not allow or ANY in allow:
        return _EVERYONE
    listed = [ip_network(text) for text in allow if text not in (PRIVATE, *CLOSED_BY_DEFAULT)]
    is_narrowed = PRIVATE not in allow and any(_is_within(network, NON_PUBLIC_RANGES) for network in listed)
    return tuple(dict.fromkeys((*listed, *(() if is_narrowed else NON_PUBLIC_RANGES))))


def admits_more(allow: tuple[str, ...], than: tuple[str, ...]) -> bool:
    """Return whether one `allow` list admits a source that the other does not."""
    return not all(_is_within(network, allowed_networks(than)) for network in allowed_networks(allow))


def is_restricted(allow: tuple[str, ...]) -> bool:
    return bool(allow) and ANY not in allow


def is_public_binding(address: str) -> bool:
    """Return whether public clients can reach a port that is published on `address`, which is empty for all."""
    return not (address and _is_within(ip_network(address), NON_PUBLIC_RANGES))


def _is_within(network: IpNetwork, others: Sequence[IpNetwork]) -> bool:
    return any(network[0] in other and network[-1] in other for other in others)
