"""`swarmpy node`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import click
import msgspec

from swarmpy.cli.batch import apply_to_each, collect_each_async
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.node.absences import confirm_off, replace_tasks
from swarmpy.cli.node.drain import drain
from swarmpy.cli.node.hosts import add, uninstall, warn_of_two_managers
from swarmpy.cli.node.ping import ping
from swarmpy.cli.node.pretty import format_node
from swarmpy.cli.node.reboot import reboot
from swarmpy.cli.node.stats import stats
from swarmpy.cli.output.filters import filter_option, parse_filters
from swarmpy.cli.output.formats import list_options, show_list, show_objects, show_pretty
from swarmpy.cli.output.table import natural_sort_key
from swarmpy.cli.output.tasks import TaskListing, TaskTableOptions, show_tasks, task_options
from swarmpy.cli.session import Session
from swarmpy.docker_json.node import node_document
from swarmpy.errors import Code, SwarmError, invalid, precondition
from swarmpy.model.cluster.cluster import RootCA
from swarmpy.model.cluster.node import AbsenceCause, CloneState, Node, NodeSpec
from swarmpy.model.cluster.rotation import issuing_digest
from swarmpy.model.spec.labels import has_labels, parse_label_filters
from swarmpy.model.states import Availability, NodeRole, enum_name
from swarmpy.parsing.choices import parse_choice
from swarmpy.parsing.pairs import parse_labels
from swarmpy.reasons import Reason
from swarmpy.util.suppress import suppress_code
from swarmpy.util.template.optional_fields import sorted_by_key

if TYPE_CHECKING:
    from swarmpy.client import Client, ConsensusMember, NodeFilter
    from swarmpy.model.workload.service import Service

_PROMOTION_POLLS: Final = 240
_PROMOTION_POLL_S: Final = 0.5

FILTERS = ("id", "label", "membership", "name", "node.label", "role", "availability")
_MEMBERSHIPS = ("accepted", "pending")
COLUMNS = {
    "ID": "MarkedID",
    "HOSTNAME": "Hostname",
    "STATUS": "Status",
    "AVAILABILITY": "Availability",
    "MANAGER STATUS": "ManagerStatus",
    "VERSION": "EngineVersion",
}


@click.group(cls=CommandGroup)
def node() -> None:
    """Manage swarm nodes."""


for _command in (add, confirm_off, drain, ping, reboot, replace_tasks, stats, uninstall):
    node.add_command(_command)


@node.command()
@filter_option
@list_options
@click.pass_obj
def ls(session: Session, filters: Sequence[str], format_: str, quiet: bool) -> None:
    """List nodes; `*` marks the current node."""
    wanted = parse_filters(filters, FILTERS)
    for membership in wanted["membership"]:
        if membership not in _MEMBERSHIPS:
            raise invalid(f'invalid filter "membership={membership}": use {" or ".join(_MEMBERSHIPS)}')
    labels = parse_label_filters(wanted["label"])  # engine labels; `node.label` filters on spec labels
    shows_tls = "json" in format_ or "TLSStatus" in format_

    async def work(client: Client) -> tuple[list[Node], str, RootCA, dict[str, str]]:
        # No node is ever pending: a valid join token grants membership immediately.
        is_member = not wanted["membership"] or "accepted" in wanted["membership"]
        nodes = await client.nodes.list(_build_filter(wanted)) if is_member else []
        found = [node for node in nodes if has_labels(node.description.engine_labels, labels)]
        root_ca = (await client.cluster.get()).cluster.root_ca if shows_tls else RootCA()
        return found, (await client.node.info()).node_id, root_ca, {} if quiet else await _upgrade_steps(client)

    nodes, local_node_id, root_ca, steps = session.run(work)
    nodes.sort(key=lambda node: (natural_sort_key(node.name), node.id))
    rows = [_row(node, local_node_id, root_ca) | {"Upgrade": steps.get(node.id, "")} for node in nodes]
    columns = COLUMNS | {"REBOOT": "Reboot"} if any(node.reboot_text for node in nodes) else COLUMNS
    if any(node.mesh_text for node in nodes):
        columns = columns | {"MESH": "Mesh"}
    if any(listed.absence and listed.absence.cause is not AbsenceCause.SILENT for listed in nodes):
        columns = columns | {"ABSENCE": "Absence"}
    show_list(session, columns | {"UPGRADE": "Upgrade"} if steps else columns, rows, format_=format_, quiet=quiet)


async def _upgrade_steps(client: Client) -> dict[str, str]:
    """Return each node's step in the current upgrade, by node ID. The result is empty if there is no upgrade."""
    try:
        upgrade = await client.upgrades.get()
    except SwarmError as error:
        if error.code is not Code.PERMISSION_DENIED:
            raise
        # This node is a worker, which may not forward it to the managers.
        return {}
    nodes = () if upgrade is None else upgrade.not_restored if upgrade.has_ended else upgrade.nodes
    return {node.node_id: node.step.capitalize() for node in nodes}


@node.command()
@task_options
@click.argument("refs", metavar="[NODE...]", nargs=-1)
@click.pass_obj
def ps(session: Session, /, refs: Sequence[str], **view: Any) -> int:
    """List the tasks on nodes (default: the current node)."""

    async def work(client: Client) -> tuple[TaskListing | None, int]:
        from swarmpy.client import TaskFilter

        resolved, failed = await collect_each_async(session, client, refs or ("self",), _get_node)
        if not resolved:
            return None, failed
        nodes = [node for _, node in resolved]
        tasks = await client.tasks.list(TaskFilter(node_ids=tuple(node.id for node in nodes)))
        services = await _services_with_ids(client, {task.service_id for task in tasks})
        return await TaskListing.fetch(client, tasks, services, nodes), failed

    listing, failed = session.run(work)
    if listing is not None:
        show_tasks(session, listing, TaskTableOptions(**view))
    return failed


@node.command()
@click.option("--pretty", is_flag=True, help="Print human-readable text instead of JSON.")
@click.option("-f", "--format", "format_", default="", metavar="FORMAT", help="Output format: `json` or a Go template.")
@click.argument("refs", metavar="self|NODE...", nargs=-1, required=True)
@click.pass_obj
def inspect(session: Session, refs: Sequence[str], pretty: bool, format_: str) -> int:
    """Show nodes in detail."""

    async def work(client: Client) -> tuple[list[tuple[Node, ConsensusMember | None]], int]:
        resolved, failed = await collect_each_async(session, client, refs, _get_node)
        nodes = [node for _, node in resolved]
        members: dict[str, ConsensusMember] = {}
        if any(node.manager is not None for node in nodes):
            members = {member.node_id: member for member in (await client.cluster.consensus()).members}
        return [(node, members.get(node.id)) for node in nodes], failed

    found, failed = session.run(work)
    if pretty:
        show_pretty(session, (format_node(*pair) for pair in found))
    else:
        show_objects(session, [node_document(*pair) for pair in found], format_=format_)
    return failed


@node.command()
@click.option("--availability", metavar="active|pause|drain", help="Availability of the node for tasks.")
@click.option("--keep-machine", metavar="ADDRESS", help="Of a node and its clones, the machine that stays the node.")
@click.option("--label-add", multiple=True, metavar="KEY=VALUE", help="Add or replace a label.")
@click.option("--label-rm", multiple=True, metavar="KEY", help="Remove a label.")
@click.option("--role", metavar="worker|manager", help="Role of the node.")
@click.argument("ref", metavar="self|NODE")
@click.pass_obj
def update(
    session: Session,
    ref: str,
    availability: str | None,
    keep_machine: str | None,
    label_add: Sequence[str],
    label_rm: Sequence[str],
    role: str | None,
) -> None:
    """Update a node."""
    changes: dict[str, Any] = {}
    if availability is not None:
        changes["availability"] = _parse_choice_flag("availability", availability, Availability)
    if role is not None:
        changes["role"] = _parse_choice_flag("role", role, NodeRole)
    added = parse_labels(label_add)
    if keep_machine is not None:
        if changes or added or label_rm:
            raise usage_error("--keep-machine cannot be combined with other changes: make those afterwards")
        _keep_machine(session, ref, keep_machine)
        return
    if not changes and not added and not label_rm:
        raise usage_error("nothing to update: specify --availability, --role, --label-add or --label-rm")

    def changed(spec: NodeSpec) -> NodeSpec:
        labels = {key: value for key, value in spec.labels.items() if key not in label_rm} | added
        return msgspec.structs.replace(spec, labels=labels, **changes)

    async def work(client: Client) -> None:
        node = await _get_node(client, ref)
        await _update_node(session, client, node, changed(node.spec))

    session.run_update(work)
    session.echo(ref)


def _keep_machine(session: Session, ref: str, machine: str) -> None:
    async def work(client: Client) -> Node:
        return await client.nodes.keep_machine(await _get_node(client, ref), machine)

    updated = session.run(work)
    others = ", ".join(clone.addr for clone in updated.clones if clone.state is CloneState.REJECTED)
    session.echo(f"The machine at {machine} is node {updated.name}.")
    if others:
        session.echo(f"Nothing runs at {others}, whose data stays. To reuse it, run `swarmpy swarm leave` there.")


@node.command()
@click.argument("refs", metavar="NODE...", nargs=-1, required=True)
@click.pass_obj
def promote(session: Session, refs: Sequence[str]) -> None:
    """Promote nodes to managers."""
    _set_role(session, refs, NodeRole.MANAGER)


@node.command()
@click.argument("refs", metavar="NODE...", nargs=-1, required=True)
@click.pass_obj
def demote(session: Session, refs: Sequence[str]) -> None:
    """Demote managers to workers."""
    _set_role(session, refs, NodeRole.WORKER)


@node.command()
@click.option(
    "-f",
    "--force",
    is_flag=True,
    help="Remove a node even if it is not down, has the only copy of data, or may run a task with --at-most-one.",
)
@click.argument("refs", metavar="NODE...", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, refs: Sequence[str], force: bool) -> int:
    """Remove nodes that are down.

    To undo `node add` for a host that is running, use `node uninstall`.
    """

    async def remove(client: Client, ref: str) -> str:
        node = await _get_node(client, ref)
        # The managers remove only a worker that is down, or any worker with --force. Other cases need no warning.
        if node.role is NodeRole.WORKER and (force or node.is_down):
            _warn(session, await client.nodes.impact(node.id))
        removed = await client.nodes.remove(node.id, force=force)
        if client.remote is not None:
            await client.remote.update_hosts()
        return removed

    return apply_to_each(session, refs, remove)


def _set_role(session: Session, refs: Sequence[str], role: NodeRole) -> None:
    async def work(client: Client) -> None:
        # List the roles first, because the node that serves these calls may be demoted below.
        roles = {node.id: node.spec.role for node in await client.nodes.list()}
        for ref in refs:
            node = await _get_node(client, ref)
            roles[node.id] = role
            if node.spec.role is role:
                session.echo(f"Node {ref} is already a {enum_name(role)}.")
                continue
            await _update_node(session, client, node, msgspec.structs.replace(node.spec, role=role))
            done = "promoted to a manager in" if role is NodeRole.MANAGER else "demoted in"
            session.echo(f"Node {ref} {done} the swarm.")
        warn_of_two_managers(session, roles.values())

    session.run(work)


async def _update_node(session: Session, client: Client, node: Node, spec: NodeSpec) -> None:
    _warn(session, await client.nodes.impact(node.id, spec))
    try:
        await client.nodes.update(node, spec)
    except SwarmError as error:
        if error.reason is not Reason.LAST_MANAGER:
            raise
        await _wait_for_promotion(session, client, node, error)
        await client.nodes.update(node, spec)


async def _wait_for_promotion(session: Session, client: Client, last: Node, refusal: SwarmError) -> None:
    """Wait until a node other than `last` has become a voting manager. Raise `refusal` if none is being promoted."""
    from swarmpy.util.clock import SystemClock

    clock = session.clock or SystemClock()
    for attempt in range(_PROMOTION_POLLS):
        nodes = [node for node in await client.nodes.list() if node.id != last.id and not node.is_down]
        promoted = [node for node in nodes if node.spec.role is NodeRole.MANAGER]
        if not promoted:
            raise refusal
        if any(node.manager is not None and not node.manager.learner for node in promoted):
            return
        if attempt == 0:
            session.warn(f"Waiting for {promoted[0].name} to become a manager")
        await clock.sleep(_PROMOTION_POLL_S)
    raise precondition(
        f"{last.name} is still the last manager, because {promoted[0].name} has not finished its promotion: "
        "see `swarmpy node ls`, and try again"
    )


def _warn(session: Session, warnings: Sequence[str]) -> None:
    for warning in warnings:
        session.warn(f"Warning: {warning}")


async def _get_node(client: Client, ref: str) -> Node:
    return await client.nodes.get(await _resolve_self(client, ref))


async def _resolve_self(client: Client, ref: str) -> str:
    return (await client.node.info()).node_id if ref == "self" else ref


def _parse_choice_flag(flag: str, text: str, choices: Any) -> Any:
    try:
        return parse_choice(text.lower(), choices)
    except SwarmError as error:
        raise usage_error(f'invalid argument "{text}" for "--{flag}": {error}') from error


def _row(node: Node, local_node_id: str, root_ca: RootCA) -> dict[str, Any]:
    manager, security = node.manager, node.security
    is_current = security is None or (security.issuer, security.trusted) == (issuing_digest(root_ca), root_ca.digest)
    return {
        "ID": node.id,
        "MarkedID": f"{node.id} *" if node.id == local_node_id else node.id,
        "Self": node.id == local_node_id,
        "Hostname": node.name,
        "Status": node.status_text,
        "Availability": enum_name(node.spec.availability).title(),
        "ManagerStatus": ""
        if manager is None
        else "Leader"
        if manager.leader
        else "Reachable"
        if manager.reachable
        else "Unreachable",
        "EngineVersion": node.description.engine_version,
        "Addr": node.addr,
        "Absence": node.absence.cause.capitalize() if node.absence else "",
        "Reboot": node.reboot_text.capitalize(),
        "Mesh": node.mesh_text.capitalize(),
        "TLSStatus": "Unknown" if not node.description.hostname else "Ready" if is_current else "Needs Rotation",
        "Labels": sorted_by_key(node.spec.labels),
    }


def _build_filter(wanted: dict[str, tuple[str, ...]]) -> NodeFilter:
    from swarmpy.client import NodeFilter

    return NodeFilter(
        ids=wanted["id"],
        names=wanted["name"],
        labels=parse_label_filters(wanted["node.label"]),
        roles=tuple(parse_choice(text, NodeRole) for text in wanted["role"]),
        availabilities=tuple(parse_choice(text, Availability) for text in wanted["availability"]),
    )


async def _services_with_ids(client: Client, ids: set[str]) -> list[Service]:
    """Return the existing services with these IDs.

    That includes the jobs that run a service's before-update command. `services.list` omits those jobs, so they are
    fetched one by one.
    """
    listed = [service.service for service in await client.services.list()]
    services = [service for service in listed if service.id in ids]
    for job_id in ids & {service.hook_run.job_id for service in listed if service.hook_run is not None}:
        with suppress_code(Code.NOT_FOUND):
            services.append((await client.services.get(job_id)).service)
    return services
