"""`swarmpy volume recover`, which brings back a volume that was set aside."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from swarmpy.cli.confirmation import confirm, format_effects, yes_option
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.session import Session
from swarmpy.cli.volume.effects import data_at_stake
from swarmpy.cli.volume.transfers import describe_plan, follow
from swarmpy.errors import not_found, precondition
from swarmpy.model.cluster.node import Capability
from swarmpy.model.storage.removed_volume import original_name

if TYPE_CHECKING:
    from swarmpy.client import Client


@click.command()
@click.option("--node", default="", metavar="NODE", help="The node that has the volume (default: search all nodes).")
@yes_option
@click.argument("name", metavar="VOLUME")
@click.pass_obj
def recover(session: Session, name: str, node: str, yes: bool) -> int:
    """Bring back a volume that a deployer has removed, or whose data was replaced.

    VOLUME is the name under which the data is kept, such as shop_data.replaced-ID. For a removed volume, its former
    name is enough. Nothing is copied. If a volume has that name again, its replicas are stopped briefly, and its data
    is kept under another name.
    """
    node_id, kept, is_in_use = session.run(lambda client: _find(client, name, node))
    volume = original_name(kept)
    plan = session.run(lambda client: client.transfers.plan_import(volume, node=node_id))
    if is_in_use or plan.replicas:
        if not yes and not session.is_interactive:
            raise usage_error(f"the recovery would replace the present data of volume {volume}: pass --yes to confirm")
        at_stake = session.run(lambda client: data_at_stake(client, plan))
        if not confirm(session, format_effects(describe_plan(plan), at_stake), yes=yes):
            session.echo("Nothing was recovered.")
            return 1

    async def work(client: Client) -> None:
        await follow(session, client, await client.transfers.recover(kept, node=node_id))

    session.run(work)
    return 0


async def _find(client: Client, name: str, node_ref: str) -> tuple[str, str, bool]:
    """Return the node and the name of the only volume that `name` can mean, and whether its former name is taken."""
    nodes = [await client.nodes.get(node_ref)] if node_ref else await client.nodes.list()
    found = []
    for node in nodes:
        if node_ref or (not node.is_down and Capability.CONTAINER in node.description.capabilities):
            names = {volume.name for volume in await client.on_node(node.id).volumes.list()}
            matches = (kept for kept in sorted(names) if original_name(kept) and name in (kept, original_name(kept)))
            found += [(node, kept, original_name(kept) in names) for kept in matches]
    if not found:
        raise not_found(f"no node that is up has set aside a volume {name}: see `swarmpy volume ls --node NODE`")
    if len(found) > 1:
        commands = "".join(f"\n  swarmpy volume recover --node {node.name} {kept}" for node, kept, _ in found)
        raise precondition(f"{len(found)} copies of volume {name} were set aside; choose one:{commands}")
    return found[0][0].id, *found[0][1:]
