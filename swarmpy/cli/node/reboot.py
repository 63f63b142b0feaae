"""`swarmpy node reboot`: queues nodes for a reboot, which the managers execute, and follows the progress."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.confirmation import confirm, yes_option
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.output.formats import json_option, show_list
from swarmpy.cli.polling import ProgressFollower, continuing_note
from swarmpy.cli.session import Session
from swarmpy.errors import precondition
from swarmpy.model.cluster.node import Capability, Node, turn_key
from swarmpy.model.cluster.reboot import MAX_NODES, RebootStep

if TYPE_CHECKING:
    from swarmpy.client import Client

COLUMNS: Final = {"NODE": "Node", "REBOOT": "Reboot", "MESSAGE": "Message"}
EPILOG: Final = """\b
Examples:
  swarmpy node reboot --required
  swarmpy node reboot node2 node3
  swarmpy node reboot                        show the progress
"""


@click.command(epilog=EPILOG)
@click.argument("refs", metavar="[NODE...]", nargs=-1)
@click.option("--cancel", is_flag=True, help="Cancel the reboots that have not happened yet.")
@click.option("-d", "--detach", is_flag=True, help="Exit immediately instead of following the progress.")
@click.option("--force", is_flag=True, help="Proceed even if a service's members or a node's packages are missing.")
@json_option
@click.option("--required", is_flag=True, help="Reboot the nodes whose system asks for it.")
@yes_option
@click.pass_obj
def reboot(session: Session, /, refs: Sequence[str], cancel: bool, as_json: bool, required: bool, **flags: bool) -> int:
    """Drain and reboot nodes, one at a time.

    Lists what will be interrupted, and asks first. The managers run the reboots, so they continue if this command is
    interrupted. Without arguments, show the nodes that need a reboot or are being rebooted.
    """
    if bool(refs) + cancel + required > 1:
        raise usage_error("pass only one of NODE, --cancel and --required")
    if as_json and (refs or cancel or required):
        raise usage_error("--format applies only to the status: omit NODE, --cancel and --required")
    if not (refs or required):
        if any(flags.values()):
            raise usage_error("--detach, --force and --yes need NODE or --required")
        session.run(lambda client: _cancel(session, client) if cancel else _show(session, client, as_json=as_json))
        return 0
    nodes, skipped = session.run(lambda client: _select(session, client, refs))
    if not nodes:
        session.echo("No node was rebooted." if skipped else "No node requires a reboot.")
        return int(skipped)
    nodes.sort(key=lambda node: turn_key(node, is_leader=node.manager is not None and node.manager.leader))
    if not _start(session, nodes, force=flags["force"], asks=not flags["yes"]):
        session.echo("No node was rebooted.")
        return 1
    if not flags["detach"]:
        with session.if_interrupted(continuing_note("The reboot", "node reboot --cancel")):
            session.run(lambda client: _follow(session, client, nodes))
    return int(skipped)


async def _select(session: Session, client: Client, refs: Sequence[str]) -> tuple[list[Node], bool]:
    """Return the nodes to reboot, and whether any node was skipped.

    Without `refs`, select the nodes that require a reboot, and skip those that the managers cannot reboot.
    """
    if refs:
        named = [await client.nodes.get((await client.node.info()).node_id if ref == "self" else ref) for ref in refs]
        return list({node.id: node for node in named}.values()), False
    nodes, skipped = [], False
    for node in sorted(await client.nodes.list(), key=lambda node: node.name):
        if not node.requires_reboot:
            continue
        if node.reboot or (not node.is_down and Capability.REBOOT in node.description.capabilities):
            nodes.append(node)
        else:
            why = "it is down" if node.is_down else "managers may not reboot it, so do that by hand"
            session.warn(f"Warning: node {node.name} requires a reboot, but is skipped: {why}")
            skipped = True
    return nodes, skipped


def _start(session: Session, nodes: Sequence[Node], *, force: bool, asks: bool) -> bool:
    from swarmpy.cli.swarm.unlock import read_unlock_key

    ids = [node.id for node in nodes]
    warnings = session.run(lambda client: client.nodes.check_reboot(ids, force=force))
    lines = [f"These nodes will be rebooted, one at a time: {', '.join(node.name for node in nodes)}"]
    lines += [f"  - {warning}" for warning in warnings] or ["Their tasks move to other nodes first."]
    if not confirm(session, "\n".join(lines), yes=not asks):
        return False
    has_manager = any(node.manager is not None for node in nodes)
    needs_key = has_manager and session.run(lambda client: client.cluster.get()).cluster.spec.autolock
    unlock_key = read_unlock_key(session) if needs_key else ""

    async def queue(client: Client) -> None:
        for first in range(0, len(ids), MAX_NODES):
            await client.nodes.reboot(ids[first : first + MAX_NODES], force=force, unlock_key=unlock_key)

    session.run(queue)
    session.echo("The managers continue if you press Ctrl-C. To stop them, run `swarmpy node reboot --cancel`.")
    return True


async def _follow(session: Session, client: Client, nodes: Sequence[Node]) -> None:
    """Print each node's steps until all reboots have ended. Raises FAILED_PRECONDITION unless all have succeeded."""
    pending, missed = list(nodes), list[str]()
    follower = ProgressFollower(session, {node.id: f"{node.name}: {RebootStep.QUEUED}" for node in nodes})
    while pending:
        latest = {node.id: node for node in await follower.poll(client.nodes.list)}
        progress = [(node, *_progress(node, latest.get(node.id))) for node in pending]
        follower.show({node.id: f"{node.name}: {text}" for node, text, _ in progress})
        pending = [node for node, _, is_rebooted in progress if is_rebooted is None]
        missed += [node.name for node, _, is_rebooted in progress if is_rebooted is False]
        if failed := next((node for node in latest.values() if node.reboot_step is RebootStep.FAILED), None):
            raise precondition(
                f"the reboot of node {failed.name} failed, so the others are paused: retry with "
                f"`swarmpy node reboot {failed.name}`, or run `swarmpy node reboot --cancel`"
            )
    if missed:
        raise precondition(f"the reboot of these nodes was not completed: {', '.join(missed)}")


def _progress(before: Node, node: Node | None) -> tuple[str, bool | None]:
    """Return a node's progress as text, and whether it was rebooted. The second value is None until the reboot ends."""
    if node is None:
        return "removed from the swarm", False
    if node.reboot is not None and not node.reboot.is_canceled:
        return ": ".join(filter(None, (node.reboot.step, node.reboot.message))), None
    old_boot_id = before.reboot.boot_id if before.reboot and not before.reboot.is_canceled else before.boot_id
    if node.boot_id not in ("", old_boot_id):
        return "rebooted", True
    return "skipped, because it is down" if node.is_down and not node.reboot else "canceled", False


async def _cancel(session: Session, client: Client) -> None:
    canceled = await client.nodes.cancel_reboots()
    nodes = [node for node in await client.nodes.list() if node.id in canceled or node.reboot]
    if not nodes:
        session.echo("No reboot is in progress.")
    for node in sorted(nodes, key=lambda node: node.name):
        if node.reboot_step is RebootStep.REBOOTING:
            session.echo(f"{node.name}: may be rebooting already; replicas with data there keep waiting for it")
        elif node.reboot is not None:
            session.echo(f"{node.name}: canceled; it is listed until the replicas with data there are back or released")
        else:
            session.echo(f"{node.name}: canceled")


async def _show(session: Session, client: Client, *, as_json: bool) -> None:
    nodes = sorted((node for node in await client.nodes.list() if node.reboot_text), key=lambda node: node.name)
    if nodes or as_json:
        show_list(session, COLUMNS, [*map(_row, nodes)], format_="json" if as_json else "table", quiet=False)
    else:
        session.echo("No node requires a reboot, and no reboot is in progress.")


def _row(node: Node) -> dict[str, Any]:
    progress = node.reboot
    return {
        "ID": node.id,
        "Node": node.name,
        "Reboot": node.reboot_text,
        "Required": node.requires_reboot,
        "Step": progress.step if progress else "",
        "Canceled": progress is not None and progress.is_canceled,
        "Message": progress.message if progress else "",
    }
