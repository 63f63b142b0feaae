"""`swarmpy volume adopt`."""

from __future__ import annotations

from collections.abc import Sequence

import click

from swarmpy.cli.session import Session


@click.command()
@click.option("--node", required=True, metavar="NODE", help="The node that has the volumes.")
@click.argument("names", metavar="VOLUME...", nargs=-1, required=True)
@click.pass_obj
def adopt(session: Session, names: Sequence[str], node: str) -> None:
    """Use a node's volumes, such as copies made by hand, as their replicas' data.

    The replicas that use volumes of these names then start on that node. Nothing is copied or deleted. Stop a replica
    first if it is running on other data. A name can also be the path of a directory that `alert issues` reports as
    outdated.
    """
    replicas = session.run(lambda client: client.transfers.adopt(names, node=node))
    users = ", ".join(replicas) or "The next replica to mount it"
    session.echo(f"{users} will use {', '.join(names)} on node {node}")
