"""`swarmpy system`: disk usage, pruning and node shutdown."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.batch import print_reclaimed_space
from swarmpy.cli.confirmation import confirm, force_option
from swarmpy.cli.container.lifecycle import remove_stopped
from swarmpy.cli.container.ls import ls as list_containers
from swarmpy.cli.flags.node import node_option, on_node, warning_for_node
from swarmpy.cli.flags.prune_filters import parse_prune_filters, prune_filter_option
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.image.ls import ls as list_images
from swarmpy.cli.image.manage import remove_unused as remove_unused_images
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.network.group import prune as prune_networks
from swarmpy.cli.output.formats import show_list
from swarmpy.cli.session import Session
from swarmpy.cli.system.events import events
from swarmpy.cli.system.info import info
from swarmpy.cli.system.remote_access import dial_stdio, serve_status
from swarmpy.cli.system.restart_haproxy import restart_haproxy
from swarmpy.cli.system.shutdown import shutdown
from swarmpy.cli.volume.group import ls as list_volumes
from swarmpy.cli.volume.group import remove_unused as remove_unused_volumes
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.util import units
from swarmpy.util.suppress import suppress_code

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.spec.labels import PruneFilter

COLUMNS: Final = {
    "TYPE": "Type",
    "TOTAL": "TotalCount",
    "ACTIVE": "Active",
    "SIZE": "Size",
    "RECLAIMABLE": "Reclaimable",
}

VERBOSE_SECTIONS: Final = (
    (
        "Images",
        list_images,
        r"{{.Repository}}\t{{.Tag}}\t{{.ID}}\t{{.CreatedSince}}\t{{.Size}}\t{{.SharedSize}}\t{{.UniqueSize}}\t{{.Containers}}",
    ),
    (
        "Containers",
        list_containers,
        r"{{.ID}}\t{{.Image}}\t{{.Command}}\t{{.LocalVolumes}}\t{{.Size}}\t{{.RunningFor}}\t{{.Status}}\t{{.Names}}",
    ),
    ("Local Volumes", list_volumes, r"{{.Name}}\t{{.Links}}\t{{.Size}}"),
)


@click.group(cls=CommandGroup)
def system() -> None:
    """Show disk usage, remove unused data, or shut down this node."""


system.add_command(dial_stdio)
system.add_command(events)
system.add_command(info)
system.add_command(restart_haproxy)
system.add_command(serve_status)
system.add_command(shutdown)


@system.command()
@click.option(
    "--format", "format_", default="table", metavar="FORMAT", help="Output format: `table`, `json` or a Go template."
)
@click.option("-v", "--verbose", is_flag=True, help="Show each image, container and volume.")
@node_option
@click.pass_context
def df(ctx: click.Context, format_: str, verbose: bool, node: str | None) -> None:
    """Show the disk usage of images, containers, volumes and the build cache."""
    session: Session = ctx.obj
    if verbose:
        if format_ != "table":
            raise usage_error("--format cannot be combined with --verbose: use `image ls`, `ps -as` or `volume ls`")
        for title, command, columns in VERBOSE_SECTIONS:
            session.echo(f"{title} space usage:\n")
            every = {"every": True} if command is list_containers else {}
            ctx.invoke(command, format_=f"table {columns}", node=node, **every)
            session.echo()
        return

    async def work(client: Client) -> list[dict[str, Any]]:
        images = await on_node(client, node).images.list()
        containers = await on_node(client, node).containers.list(every=True, sizes=True)
        volumes = await on_node(client, node).volumes.list(sizes=True)
        return [
            _row("Images", ((image.size_bytes, bool(image.used_by)) for image in images)),
            _row(
                "Containers", ((container.written_bytes or 0, not container.state.is_over) for container in containers)
            ),
            _row("Local Volumes", ((volume.size_bytes or 0, bool(volume.used_by)) for volume in volumes)),
            *(await _build_cache_rows(session) if node is None and session.remote_context() is None else ()),
        ]

    show_list(session, COLUMNS, session.run(work), format_=format_, quiet=False)


async def _build_cache_rows(session: Session) -> list[dict[str, Any]]:
    """Return the row of buildah's storage on this machine, if that has images."""
    from swarmpy.image_build.cache import find_build_cache

    try:
        if (cache := find_build_cache(session.environ)) is None or not (images := await cache.images()):
            return []
        size = units.human_bytes(await cache.size_bytes())
    except SwarmError as error:
        session.warn(f"Warning: the size of the build cache is unknown: {error.message}")
        return []
    return [{**_row("Build Cache", ()), "TotalCount": len(images), "Size": size, "Reclaimable": size}]


def _row(kind: str, found: Iterable[tuple[int, bool]]) -> dict[str, Any]:
    """Return a `system df` row from (size in bytes, in use) pairs."""
    rows = list(found)
    return {
        "Type": kind,
        "TotalCount": len(rows),
        "Active": sum(used for _, used in rows),
        "Size": units.human_bytes(sum(size for size, _ in rows)),
        "Reclaimable": units.human_bytes(sum(size for size, used in rows if not used)),
    }


@system.command()
@click.option("-a", "--all", "every", is_flag=True, help="Remove all unused images, not only dangling ones.")
@click.option("--volumes", is_flag=True, help="Also remove unused anonymous volumes.")
@force_option
@prune_filter_option
@node_option
@click.pass_context
def prune(ctx: click.Context, every: bool, volumes: bool, force: bool, filters: Sequence[str], node: str | None) -> int:
    """Remove stopped containers, unused networks and dangling images."""
    session: Session = ctx.obj
    if node is None:
        session.require_one_host("`swarmpy system prune`", "add --node NODE")
    if volumes and any(text.startswith("until=") for text in filters):
        raise invalid('the "until" filter cannot be combined with --volumes: the last use of a volume is not recorded')
    networks = "networks" if node is None else "node-local networks"
    removed = ["all stopped containers", f"all {networks} not used by at least one service or container"]
    removed += ["all anonymous volumes not used by at least one container"] if volumes else []
    removed += ["all images without at least one container associated to them" if every else "all dangling images"]
    warning = "\n".join(("WARNING! This will remove:", *(f"  - {what}" for what in removed), ""))
    if not force and not confirm(session, warning_for_node(warning, node)):
        return 0
    prune_filter = parse_prune_filters(filters, session.now())
    freed_bytes, failed = remove_stopped(session, prune_filter, node)
    with suppress_code(Code.FAILED_PRECONDITION):  # only managers can prune swarm networks
        if node is None:
            ctx.invoke(prune_networks, force=True, filters=filters)
        else:
            _remove_local_networks(session, prune_filter, node)
    if volumes:
        freed_bytes += remove_unused_volumes(session, prune_filter, every=False, node=node)
    freed_bytes += remove_unused_images(session, prune_filter, every=every, node=node)
    print_reclaimed_space(session, freed_bytes)
    return failed


def _remove_local_networks(session: Session, prune_filter: PruneFilter, node: str) -> None:
    """Remove another node's unused local networks and print their names. Swarm networks are kept."""
    from swarmpy.client.pruning import prune_local_networks

    names = session.run(lambda client: prune_local_networks(client.on_node(node).local_networks, prune_filter))
    if names:
        session.echo("\n".join(("Deleted Networks:", *names)))
