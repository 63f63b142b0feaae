"""`swarmpy network`."""

from __future__ import annotations

import enum
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec

from swarmpy.cli.batch import apply_to_each, collect_each_async
from swarmpy.cli.confirmation import confirm, force_option
from swarmpy.cli.flags.flag import Flag, add_flags
from swarmpy.cli.flags.prune_filters import parse_prune_filters, prune_filter_option
from swarmpy.cli.flags.unsupported import unsupported_flags
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.output.filters import filter_option, parse_filters
from swarmpy.cli.output.formats import list_options, show_list, show_objects
from swarmpy.cli.output.table import natural_sort_key
from swarmpy.cli.session import Session
from swarmpy.docker_json.filters import matches_labels, matches_name
from swarmpy.docker_json.network import NetworkView, network_document, network_row, service_documents
from swarmpy.errors import Code, invalid
from swarmpy.model.networking.network import (
    ENCRYPTED,
    INGRESS,
    IPV6_ON_LAN_IGNORED,
    IPV6_RANGE_IGNORED,
    Network,
    NetworkSpec,
    drop_docker_options,
)
from swarmpy.model.networking.subnets import clear_host_bits
from swarmpy.model.states import NetworkDriver
from swarmpy.parsing.choices import parse_bool
from swarmpy.parsing.networks import parse_links
from swarmpy.parsing.pairs import parse_labels
from swarmpy.util.suppress import suppress_code

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.docker_json.fragments import Document

FILTERS: Final = ("dangling", "driver", "id", "label", "name", "scope", "type")
COLUMNS: Final = {"NETWORK ID": "ID", "NAME": "Name", "DRIVER": "Driver", "SCOPE": "Scope"}
CREATE_FLAGS: Final = (
    Flag("aux-address", "NAME=ADDRESS", "Reserve an address so that no container is assigned it", many=True),
    Flag("attachable", "", "Allow standalone containers to attach"),
    Flag("config-from", "NETWORK", "Config-only network on this node to take the remaining settings from"),
    Flag("config-only", "", "Create a config-only network on this node, for use with --config-from"),
    Flag(
        "driver",
        "overlay|bridge|macvlan",
        "Network driver: overlay spans all nodes, bridge is per node, macvlan joins the nodes' LAN (default: overlay)",
        short="d",
    ),
    Flag("gateway", "ADDRESS", "Gateway of the subnet (default: its first address)"),
    Flag("ingress", "", "Do nothing, for Docker Swarm setup scripts: published ports need no ingress network"),
    Flag("internal", "", "Block external access from the network"),
    Flag("ip-range", "SUBNET", "Allocate addresses from this part of the subnet (default: all of it)"),
    Flag("ipv6", "", "Let containers reach IPv6 hosts through their node (default: only on nodes without IPv4)"),
    Flag("label", "KEY=VALUE", "Set a label", many=True),
    Flag("scope", "swarm|local", "Scope of the network (default: swarm, if the node is in one)"),
    Flag("opt", "KEY=VALUE", "Driver option: mtu, encrypted or parent", short="o", many=True),
    Flag("subnet", "SUBNET", "Subnet in CIDR notation, such as 10.1.0.0/24 (default: a free subnet)", many=True),
)
_UNNEEDED_NETWORKS: Final = {
    INGRESS: "published ports are served on every node without it",
    "docker_gwbridge": "each node creates its own bridge, on a free subnet",
}
"""Docker Swarm networks that scripts recreate (usually to change the subnet), and why each is unnecessary here."""
PRUNE_WARNING: Final = (
    "WARNING! This will remove all custom networks not used by at least one service or running container."
)


class NetworkScope(enum.IntEnum):
    """Whether a network is swarm-wide or local to one node."""

    SWARM = 0
    LOCAL = 1


@click.group(cls=CommandGroup)
def network() -> None:
    """Manage networks."""


@network.command()
@add_flags(CREATE_FLAGS)
@unsupported_flags("ipam-driver=default ipam-opt= ipv4")
@click.argument("name", metavar="NETWORK")
@click.pass_obj
def create(session: Session, /, name: str, **values: Any) -> None:
    """Create a swarm network for services, or a node-local network for standalone containers."""
    flags = FlagValues(values, CREATE_FLAGS)
    spec, driver, scope = (
        _build_spec(name, flags),
        flags.choice("driver", NetworkDriver),
        flags.choice("scope", NetworkScope),
    )
    options, ignored = drop_docker_options(spec.options)
    if ignored:
        session.warn(f"Warning: ignoring Docker driver options: {', '.join(ignored)}")
        spec = msgspec.structs.replace(spec, options=options)
    for requested in (*flags.items("subnet"), flags.text("ip-range") or ""):
        if (normalized := clear_host_bits(requested)) != requested:
            session.warn(f"Warning: {requested} has host bits set; using {normalized}")
    for subnet in _ignored_subnets(flags):
        session.warn(f"Warning: ignoring the subnet {subnet}: {IPV6_RANGE_IGNORED}")
    if spec.ipv6 and spec.is_lan:
        raise usage_error(f"--ipv6 does not apply to this driver: {IPV6_ON_LAN_IGNORED}")
    if flags.enabled("ingress") or name in _UNNEEDED_NETWORKS:
        if ENCRYPTED in spec.options:
            raise invalid("ingress traffic between nodes cannot be encrypted: use TLS in the service")
        _warn_unneeded(session, name)
        return
    if scope is NetworkScope.LOCAL and driver is NetworkDriver.OVERLAY:
        raise usage_error("an overlay network cannot have local scope: omit --driver or --scope")

    async def work(client: Client) -> Network:
        outside_swarm = (
            scope is None and driver is not NetworkDriver.OVERLAY and not (await client.node.info()).cluster_id
        )
        from swarmpy.client.known_networks import create_network

        is_local = scope is NetworkScope.LOCAL or spec.config_only or outside_swarm
        kind = NetworkDriver.BRIDGE if is_local and not spec.is_lan else spec.driver
        return await create_network(client, msgspec.structs.replace(spec, driver=kind), is_own=is_local)

    session.echo(session.run(work).id)


@network.command()
@filter_option
@list_options
@click.option("--no-trunc", is_flag=True, help="Do not truncate IDs.")
@click.pass_obj
def ls(session: Session, filters: Sequence[str], format_: str, quiet: bool, no_trunc: bool) -> None:
    """List networks, including the predefined ones."""
    wanted = parse_filters(filters, FILTERS)
    for kind in wanted["type"]:
        if kind not in ("builtin", "custom"):
            raise invalid(f'invalid filter "type={kind}": use builtin or custom')
    requested = [parse_bool(value) for value in wanted["dangling"]]

    async def work(client: Client) -> tuple[list[NetworkView], set[str]]:
        from swarmpy.client.known_networks import dangling_networks

        known = await _list_networks(client)
        return known, await dangling_networks(client, known) if requested else set()

    known, dangling = session.run(work)
    selected = [
        view for view in known if _matches(view, wanted) and (not requested or (view.id in dangling) in requested)
    ]
    rows = [
        network_row(view, no_trunc=no_trunc) for view in sorted(selected, key=lambda view: natural_sort_key(view.name))
    ]
    show_list(session, COLUMNS, rows, format_=format_, quiet=quiet)


@network.command()
@click.option("-v", "--verbose", is_flag=True, help="Include the network's services and tasks.")
@click.option("-f", "--format", "format_", default="", metavar="FORMAT", help="Output format: `json` or a Go template.")
@click.argument("refs", metavar="NETWORK...", nargs=-1, required=True)
@click.pass_obj
def inspect(session: Session, refs: Sequence[str], verbose: bool, format_: str) -> int:
    """Show networks in detail."""

    async def work(client: Client) -> tuple[list[tuple[str, Document]], int]:
        from swarmpy.client.known_networks import containers_on, find_network, with_addresses

        known = await _list_networks(client)

        async def inspect_one(client: Client, ref: str) -> Document:
            view = await with_addresses(client, find_network(known, ref))
            document = network_document(view, await containers_on(client, view))
            if verbose:
                document["Services"] = await _attached_services(client, view.id)
            return document

        return await collect_each_async(session, client, refs, inspect_one)

    found, failed = session.run(work)
    show_objects(session, [document for _, document in found], format_=format_)
    return failed


@network.command()
@click.option(
    "--ip", "address", default="", metavar="ADDRESS", help="IPv4 address of the container, on a node-local network."
)
@click.option(
    "--link", "links", multiple=True, metavar="CONTAINER:NAME", help="Add a private alias for another container."
)
@click.option("--alias", "aliases", multiple=True, metavar="NAME", help="Network-scoped alias for the container.")
@unsupported_flags("driver-opt= gw-priority= ip6= link-local-ip=")
@click.argument("ref", metavar="NETWORK")
@click.argument("container")
@click.pass_obj
def connect(
    session: Session, ref: str, container: str, aliases: Sequence[str], address: str, links: Sequence[str]
) -> None:
    """Connect a standalone container on this node to a network.

    For services, use `swarmpy service update --network-add`.
    """
    requested = parse_links(links)
    names = [name for text in aliases for name in text.split(",")]
    session.run(lambda client: client.containers.connect(container, ref, names, address=address, links=requested))


@network.command()
@click.option("-f", "--force", is_flag=True, help="Ignored; accepted for Docker compatibility.")
@click.argument("ref", metavar="NETWORK")
@click.argument("container")
@click.pass_obj
def disconnect(session: Session, ref: str, container: str, force: bool) -> None:
    """Disconnect a standalone container on this node from a network."""
    session.run(lambda client: client.containers.disconnect(container, ref))


@network.command()
@click.option("-f", "--force", is_flag=True, help="Ignore missing networks.")
@click.argument("refs", metavar="NETWORK...", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, refs: Sequence[str], force: bool) -> int:
    """Remove networks that no service or running container uses."""

    async def remove(client: Client, ref: str) -> None:
        from swarmpy.client.known_networks import find_network, remove_network

        known = await _list_networks(client)
        if ref in _UNNEEDED_NETWORKS and all(ref != other.name for other in known):
            _warn_unneeded(session, ref, print_name=False)
            return
        await remove_network(client, find_network(known, ref))

    return apply_to_each(session, refs, remove, absent_is_fine=force)


@network.command()
@force_option
@prune_filter_option
@click.pass_obj
def prune(session: Session, filters: Sequence[str], force: bool) -> None:
    """Remove all networks that no service or running container uses."""
    requested = parse_prune_filters(filters, session.now())
    if not force and not confirm(session, PRUNE_WARNING):
        return

    async def work(client: Client) -> list[str]:
        from swarmpy.client.known_networks import remove_network

        removed = []
        for view in sorted(await _list_networks(client), key=lambda n: n.name):
            if view.network is None or view.spec.config_only:
                continue
            if not requested.takes(view.spec.labels, view.network.created_at):
                continue
            with suppress_code(Code.FAILED_PRECONDITION, Code.NOT_FOUND):
                await remove_network(client, view)
                removed.append(view.name)
        return removed

    removed = session.run(work)
    if removed:
        session.echo("\n".join(("Deleted Networks:", *removed)))


def _warn_unneeded(session: Session, name: str, *, print_name: bool = True) -> None:
    """Warn that a Docker Swarm system network is not needed and that nothing was done."""
    session.warn(
        f"{name} is not needed, so nothing was done: {_UNNEEDED_NETWORKS.get(name, _UNNEEDED_NETWORKS[INGRESS])}"
    )
    if print_name:
        session.echo(name)


async def _list_networks(client: Client) -> list[NetworkView]:
    """Return all networks known to this node. The import is deferred because most commands do not need it."""
    from swarmpy.client.known_networks import known_networks

    return await known_networks(client)


def _ignored_subnets(flags: FlagValues) -> list[str]:
    """Return the IPv6 `--subnet` values given together with `--ipv6`, which are accepted but ignored.

    Scripts pass such a subnet because Docker long required one with `--ipv6`.
    """
    return [subnet for subnet in flags.items("subnet") if ":" in subnet and flags.enabled("ipv6")]


def _build_spec(name: str, flags: FlagValues) -> NetworkSpec:
    subnets = [subnet for subnet in flags.items("subnet") if subnet not in _ignored_subnets(flags)]
    if len(subnets) > 1:
        raise usage_error("--subnet is given more than once: a network has one subnet")
    labels: dict[str, str] = {}
    for item in flags.parse_items("label", lambda text: parse_labels((text,))):
        labels |= item
    options: dict[str, str] = {}
    for item in flags.parse_items("opt", lambda text: parse_labels((text,))):
        options |= item
    aux_addresses: dict[str, str] = {}
    for item in flags.parse_items("aux-address", lambda text: parse_labels((text,))):
        aux_addresses |= item
    return NetworkSpec(
        name=name,
        labels=labels,
        driver=flags.choice("driver", NetworkDriver) or NetworkDriver.OVERLAY,
        subnet=clear_host_bits(subnets[0]) if subnets else "",
        gateway=flags.text("gateway") or "",
        ip_range=clear_host_bits(flags.text("ip-range") or ""),
        internal=flags.enabled("internal"),
        attachable=flags.enabled("attachable"),
        options=options,
        aux_addresses=aux_addresses,
        config_only=flags.enabled("config-only"),
        config_from=flags.text("config-from") or "",
        ipv6=flags.optional_bool("ipv6"),
    )


def _matches(view: NetworkView, wanted: dict[str, tuple[str, ...]]) -> bool:
    return (
        (not wanted["id"] or view.id.startswith(wanted["id"]))
        and matches_name(view.name, wanted["name"])
        and matches_labels(view.spec.labels, wanted["label"])
        and (not wanted["driver"] or view.driver in wanted["driver"])
        and (not wanted["scope"] or view.scope in wanted["scope"])
        and (not wanted["type"] or ("builtin" if view.is_predefined else "custom") in wanted["type"])
    )


async def _attached_services(client: Client, network_id: str) -> Document:
    """Return the services attached to a network, with their tasks, keyed by service name."""
    from swarmpy.client import TaskFilter

    joined = [
        service.service
        for service in await client.services.list()
        if any(joined.target == network_id for joined in service.service.spec.task.networks)
    ]
    tasks = await client.tasks.list(TaskFilter(service_ids=tuple(s.id for s in joined))) if joined else []
    nodes = {node.id: node for node in await client.nodes.list()}
    return service_documents(network_id, joined, tasks, nodes)
