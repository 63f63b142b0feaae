"""`swarmpy resolve`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple

import click

from swarmpy.cli.output.formats import json_option, show_json
from swarmpy.cli.resolve.explanation import (
    NOERROR,
    DnsClusterView,
    DnsExplanation,
    DnsLookupResponse,
    explain_response,
    summarize_response,
)
from swarmpy.cli.resolve.matching import SWARM_DOMAIN, DnsQueryOrigin, candidate_service_names, is_address
from swarmpy.cli.resolve.targets import container_target, service_target
from swarmpy.cli.session import Session
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.old_formats import ipv6_choice
from swarmpy.model.states import NetworkDriver

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.workload.attachment import ContainerAttachment

EMBEDDED_DNS_ADDRESS: Final = "127.0.0.11"
"""Address of the embedded DNS server in a task's own network namespace."""


@click.command()
@click.option(
    "--from",
    "ref",
    metavar="TASK",
    help="Resolve the name from this task: SERVICE.SLOT or a task ID (default: from this node).",
)
@json_option
@click.argument("name")
@click.pass_obj
def resolve(session: Session, name: str, ref: str | None, as_json: bool) -> int:
    """Look up a DNS name as a task or this node would, and explain the result.

    The query goes to the DNS server that the task uses, on whichever node it runs. The response is compared with
    the managers' state.
    """
    if not ref:
        session.require_local("`swarmpy resolve` without --from", "add --from TASK, or run it on a node")

    async def work(client: Client) -> int:
        found = await (_resolve_from_task(client, name, ref) if ref else _resolve_from_node(client, name))
        if not as_json:
            # Print the response before asking the managers for an explanation, since they may be down.
            session.echo(summarize_response(found.name, found.answer))
        explanation = await _explain(session, client, found)
        if as_json:
            show_json(session, _document(found, explanation))
        for line in () if as_json else explanation.lines:
            session.echo(line)
        if explanation.difference:
            session.warn(f"Warning: {explanation.difference}")
        is_usable = found.answer.addresses or (found.answer.ipv6_addresses and found.asker.has_ipv6)
        return int(bool(explanation.difference) or not (is_usable or found.answer.others))

    return session.run(work)


class DnsLookupResult(NamedTuple):
    """The result of a DNS lookup: the final query name, the response, and the querying task or node."""

    name: str
    answer: DnsLookupResponse
    asker: DnsQueryOrigin


async def _explain(session: Session, client: Client, found: DnsLookupResult) -> DnsExplanation:
    """Compare a response with the managers' state. If that is unavailable, warn and return an empty explanation."""
    if is_reverse := is_address(found.name):
        # For a reverse lookup, explain the name in the PTR record. That name may resolve to many tasks.
        ptr_name = next(iter(found.answer.others), "").rstrip(".")
        found = found._replace(name=ptr_name, answer=DnsLookupResponse(found.answer.code, (found.name,)))
    if not found.name:
        return DnsExplanation()
    try:
        explanation = explain_response(found.name, found.answer, found.asker, await _fetch_cluster_view(client, found))
    except SwarmError as error:
        session.warn(f"Warning: cannot get the cluster state from the managers: {error.message}")
        return DnsExplanation()
    # Ignore differences in a reverse lookup, because a task that is not ready still has a PTR record.
    return explanation._replace(difference="") if is_reverse else explanation


def _document(found: DnsLookupResult, explanation: DnsExplanation) -> dict[str, Any]:
    return {
        "Name": found.name,
        "Code": found.answer.code,
        "Addresses": found.answer.addresses,
        "OtherRecords": found.answer.others,
        "Explanation": " ".join(explanation.sentences),
        "Backends": [
            {"Name": backend.name, "Node": backend.node, "Address": backend.address, "Problem": backend.problem}
            for backend in explanation.backends or ()
        ],
        "Difference": explanation.difference,
    }


async def _resolve_from_task(client: Client, name: str, ref: str) -> DnsLookupResult:
    from swarmpy.cli.resolve.dns_client import encode_query, parse_response

    packet = encode_query(name)
    task, _ = await client.tasks.get(ref)
    service = (await client.services.get(task.service_id)).service
    response, server = await client.tasks.ask_name_server(task.id, packet)
    uses_node_dns = not server.startswith(f"{EMBEDDED_DNS_ADDRESS}:")
    if uses_node_dns and name != (full := _with_swarm_suffix(name)):
        name = full
        response, _ = await client.tasks.ask_name_server(task.id, encode_query(name))
    answer = parse_response(response)
    networks, has_ipv6 = frozenset(network.network_id for network in task.networks), False
    # An empty NOERROR response means that the name exists without IPv4 addresses, so ask for IPv6 addresses.
    if answer == DnsLookupResponse(NOERROR):
        response, _ = await client.tasks.ask_name_server(task.id, encode_query(name, "AAAA"))
        answer = answer._replace(ipv6_addresses=parse_response(response).ipv6_addresses)
        specs = [network.spec for network in await client.networks.list() if network.id in networks]
        has_ipv6 = any(ipv6_choice(spec) and not spec.internal for spec in specs)
    return DnsLookupResult(
        name,
        answer,
        DnsQueryOrigin(
            f"{service.name}.{task.slot_id}",
            task.node_id,
            networks,
            uses_node_dns,
            service.stack,
            has_ipv6,
            service.spec.task.container.dns,
        ),
    )


async def _resolve_from_node(client: Client, name: str) -> DnsLookupResult:
    from swarmpy.cli.resolve.dns_client import encode_query, parse_response, send_query

    name = _with_swarm_suffix(name)
    packet = encode_query(name)
    info = await client.node.info()
    if not info.dns_addr:
        raise precondition(
            "this node is not serving DNS: it is not part of a swarm, or its DNS server is not running; "
            "`swarmpy info` shows the reason"
        )
    return DnsLookupResult(
        name, parse_response(await send_query(packet, info.dns_addr)), DnsQueryOrigin("this node", info.node_id)
    )


def _with_swarm_suffix(name: str) -> str:
    """Append the `.swarm` suffix that the node's DNS server expects, unless `name` has it or is an IP address."""
    bare = name.rstrip(".")
    return (
        name if is_address(name) or not bare or bare.lower().endswith(f".{SWARM_DOMAIN}") else f"{bare}.{SWARM_DOMAIN}"
    )


async def _fetch_cluster_view(client: Client, found: DnsLookupResult) -> DnsClusterView:
    """Fetch cluster state from the managers, including the tasks of services that the name could refer to."""
    from swarmpy.client import TaskFilter

    nodes = {node.id: node for node in await client.nodes.list()}
    networks = await client.networks.list()
    services = [listed.service for listed in await client.services.list()]
    candidates = candidate_service_names(found.name)
    service_ids = tuple(
        service.id
        for service in services
        if candidates
        & {n.lower() for n in (service.name, *(a for network in service.spec.task.networks for a in network.aliases))}
        or service.spec.task.container.hostname
    )
    tasks = await client.tasks.list(TaskFilter(service_ids=service_ids)) if service_ids else []
    rows: dict[str, ContainerAttachment] = {}
    for network in networks if found.asker.networks else ():
        rows |= {row.id: row for row in await client.networks.containers(network.id)}
    subjects = [service_target(service, tasks, nodes) for service in services]
    return DnsClusterView(
        (*subjects, *(container_target(row, nodes) for row in rows.values())),
        {network.id: network.name for network in networks},
        {network.id for network in networks if network.spec.driver is NetworkDriver.BRIDGE},
    )
