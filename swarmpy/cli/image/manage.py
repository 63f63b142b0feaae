"""`swarmpy image tag`, `rm` and `prune`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import click

from swarmpy.cli.batch import collect_each, print_reclaimed_space
from swarmpy.cli.confirmation import confirm, force_option
from swarmpy.cli.flags.node import node_option, on_node, warning_for_node
from swarmpy.cli.flags.prune_filters import parse_prune_filters, prune_filter_option
from swarmpy.cli.flags.unsupported import unsupported_flags
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.image.swarm_images import remove_images
from swarmpy.cli.session import Session
from swarmpy.model.spec.labels import PruneFilter

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.images import RemovedImages

PRUNE_DANGLING_WARNING: Final = "WARNING! This will remove all dangling images."
PRUNE_ALL_WARNING: Final = "WARNING! This will remove all images without at least one container associated to them."


@click.command()
@click.argument("image", metavar="IMAGE")
@click.argument("name", metavar="NAME[:TAG]")
@click.pass_obj
def tag(session: Session, image: str, name: str) -> None:
    """Add a tag to an image."""
    session.run(lambda client: client.images.tag(image, name))


@click.command()
@click.option(
    "-f", "--force", is_flag=True, help="Remove tags that stopped containers still use, and ignore missing images."
)
@click.option(
    "--swarm", is_flag=True, help="Remove images that the swarm keeps; with --force, those of earlier versions too."
)
@unsupported_flags("no-prune platform=")
@click.argument("refs", metavar="IMAGE...", nargs=-1, required=True)
@node_option
@click.pass_obj
def rm(session: Session, refs: Sequence[str], force: bool, swarm: bool, node: str | None) -> int:
    """Remove images. An image with several tags is only untagged."""
    if swarm:
        if node:
            raise usage_error("--swarm cannot be combined with --node")
        return remove_images(session, refs, force=force)

    async def remove(client: Client, ref: str) -> None:
        _print_removed(session, await on_node(client, node).images.remove(ref, force=force))

    return collect_each(session, refs, remove, absent_is_fine=force)[1]


@click.command()
@click.option("-a", "--all", "every", is_flag=True, help="Remove all unused images, not only dangling ones.")
@force_option
@prune_filter_option
@node_option
@click.pass_obj
def prune(session: Session, every: bool, force: bool, filters: Sequence[str], node: str | None) -> None:
    """Remove dangling images, or all unused images with -a."""
    prune_filter = parse_prune_filters(filters, session.now())
    if force or confirm(session, warning_for_node(PRUNE_ALL_WARNING if every else PRUNE_DANGLING_WARNING, node)):
        print_reclaimed_space(session, remove_unused(session, prune_filter, every=every, node=node))


def remove_unused(session: Session, prune_filter: PruneFilter, *, every: bool, node: str | None = None) -> int:
    """Remove unused images, print their names, and return the bytes freed."""
    removed = session.run(
        lambda client: on_node(client, node).images.prune(
            every=every, before=prune_filter.before, labels=prune_filter.labels, kept=prune_filter.kept
        )
    )
    if removed.untagged or removed.deleted:
        session.echo("Deleted Images:")
        _print_removed(session, removed)
        session.echo()
    return removed.reclaimed_bytes


def _print_removed(session: Session, removed: RemovedImages) -> None:
    for name in removed.untagged:
        session.echo(f"Untagged: {name}")
    for digest in removed.deleted:
        session.echo(f"Deleted: {digest}")
