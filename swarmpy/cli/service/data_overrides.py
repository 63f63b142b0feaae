"""`swarmpy service abandon-data`, `proceed` and `acknowledge`, which accept a risk to a service's data."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from swarmpy.cli.batch import collect_each, collect_each_async
from swarmpy.cli.session import Session
from swarmpy.model.workload.members import member_names

if TYPE_CHECKING:
    from swarmpy.client import Client


@click.command("abandon-data")
@click.argument("refs", metavar="SERVICE[.SLOT]...", nargs=-1, required=True)
@click.pass_obj
def abandon_data(session: Session, refs: Sequence[str]) -> int:
    """Let tasks that are waiting for their volume's node start on another node.

    Each task uses the new node's volume of the same name, which is empty or an older copy. The data on the old
    node is not deleted. Without a slot, all waiting tasks of the service are released.
    """

    async def release_one(client: Client, ref: str) -> None:
        service, dot, slot = ref.rpartition(".")
        if not (dot and slot.isdecimal() and 0 < len(slot) < 10 and int(slot)):
            service, slot = ref, "0"
        for released in await client.services.release(service, slot=int(slot)):
            session.echo(f"{service}.{released} is released")

    async def work(client: Client) -> int:
        _, failed = await collect_each_async(session, client, refs, release_one)
        return failed

    return session.run(work)


@click.command()
@click.argument("refs", metavar="SERVICE...", nargs=-1, required=True)
@click.pass_obj
def proceed(session: Session, refs: Sequence[str]) -> int:
    """Let updates and operations stop the members of a service although another member, or a primary, is missing.

    Members are replicas with per-slot volumes. If they form a quorum, it may be lost. This applies to the update,
    drains, reboots and volume transfers that are in progress now and to the node that is switching to the mesh, not to
    later ones. It applies to backups until the missing member returns.
    """

    async def proceed_one(client: Client, ref: str) -> None:
        override = (await client.services.proceed(ref)).member_override
        assert override is not None, "the call stores it"
        session.echo(f"{ref} no longer waits for {member_names(ref, override.missing) or 'a primary'}")

    return collect_each(session, refs, proceed_one)[1]


@click.command()
@click.argument("refs", metavar="SERVICE...", nargs=-1, required=True)
@click.pass_obj
def acknowledge(session: Session, refs: Sequence[str]) -> int:
    """End the issue and the alert about a service's data that is on other nodes, outside volumes, or half initialized.

    Nothing is copied, and the tasks stay where they are. Files that later tasks write at the same paths are not
    reported again. Nodes may delete the older of the service's present rescued volumes.
    """

    async def acknowledge_one(client: Client, ref: str) -> None:
        for data in await client.services.acknowledge(ref):
            session.echo(f"{ref}: {data} is no longer reported")

    return collect_each(session, refs, acknowledge_one)[1]
