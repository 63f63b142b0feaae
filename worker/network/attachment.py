"""The network settings that a runtime needs to start a task, including its resolv.conf. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from swarmpy.model.spec.service_spec import ContainerSpec
from swarmpy.worker.dataplane.protocol import TASK_NAME_SERVER

if TYPE_CHECKING:
    from swarmpy.worker.network.link.veth import VethPair
    from swarmpy.worker.network.wiring import TaskNetworkConfig


_NDOTS: Final = "ndots:"


@dataclass(frozen=True, slots=True)
class ResolvConf:
    """The contents of a resolv.conf."""

    servers: tuple[str, ...] = ()
    search: tuple[str, ...] = ()
    options: tuple[str, ...] = ()


EMPTY_RESOLV_CONF: Final = ResolvConf()


def parse_resolv_conf(text: str) -> ResolvConf:
    """Parse a resolv.conf, ignoring unknown lines."""
    servers: list[str] = []
    search: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    for line in text.splitlines():
        match line.split():
            case ["nameserver", address, *_]:
                servers.append(address)
            case ["search" | "domain", *names]:
                search = tuple(names)
            case ["options", *values]:
                options = tuple(values)
    return ResolvConf(tuple(servers), search, options)


def task_resolv_conf(container: ContainerSpec, host: ResolvConf) -> ResolvConf:
    """Return the resolv.conf of a task that has its own network namespace.

    The task's only name server is the one in its namespace. That server resolves cluster names, and forwards other
    queries to the user's name servers.

    Args:
        host: the host's resolv.conf.
    """
    options = container.dns_options or host.options
    if not any(option.startswith(_NDOTS) for option in container.dns_options):
        # Try names as given before appending search domains, so that cluster names resolve first.
        options = (*(option for option in options if not option.startswith(_NDOTS)), f"{_NDOTS}0")
    return ResolvConf((TASK_NAME_SERVER,), container.dns_search or host.search, options)


@dataclass(frozen=True, slots=True)
class Attachment:
    """The result of attaching a task to its networks.

    Attributes:
        netns: the path of its network namespace; empty for host networking.
        address: the address at which the node reaches the task; empty if it cannot.
        own: the task's addresses as other tasks see them, for its hosts file.
        node: the address at which the task reaches the node; empty if it cannot.
    """

    netns: str
    address: str
    resolver: ResolvConf = EMPTY_RESOLV_CONF
    own: tuple[str, ...] = ()
    node: str = ""


def make_attachment(wiring: TaskNetworkConfig, veth: VethPair, resolver: ResolvConf) -> Attachment:
    """Return the runtime's network settings for a task, given its network configuration and its veth pair."""
    own = tuple(link.address for link in wiring.links) or (str(veth.address.ip),)
    node = "" if veth.gateway is None else str(veth.gateway)
    return Attachment(str(veth.namespace), str(veth.address.ip), resolver, own, node)
