"""`swarmpy volume`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import click

from swarmpy.cli.batch import apply_to_each, collect_each, print_reclaimed_space
from swarmpy.cli.confirmation import confirm, force_option
from swarmpy.cli.flags.flag import Flag, add_flags
from swarmpy.cli.flags.node import node_option, on_node, warning_for_node
from swarmpy.cli.flags.unsupported import unsupported_flags
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.output.filters import filter_option, parse_filters
from swarmpy.cli.output.formats import list_options, show_list, show_objects
from swarmpy.cli.output.table import natural_sort_key
from swarmpy.cli.session import Session
from swarmpy.cli.volume.adopt import adopt
from swarmpy.cli.volume.recover import recover
from swarmpy.cli.volume.restore import restore
from swarmpy.cli.volume.transfers import cancel, export, import_, move, transfers
from swarmpy.docker_json.filters import VOLUME_FILTERS, matches_volume
from swarmpy.docker_json.volume import volume_with_users
from swarmpy.model.spec.labels import PruneFilter, parse_prune_filter
from swarmpy.model.storage.volume import LOCAL, LocalVolume
from swarmpy.parsing.choices import parse_bool
from swarmpy.parsing.mounts import parse_driver_options
from swarmpy.parsing.pairs import parse_labels
from swarmpy.util import units

COLUMNS: Final = {"DRIVER": "Driver", "VOLUME NAME": "Name"}
CREATE_FLAGS: Final = (
    Flag("driver", "DRIVER", "Volume driver: local, or a volume plugin on this node (default: local)", short="d"),
    Flag("label", "KEY=VALUE", "Set a label", many=True),
    Flag(
        "opt",
        "NAME=VALUE",
        "Driver option; for the local driver, such as type=nfs, device=:/export, o=addr=10.0.0.9,rw",
        short="o",
        many=True,
    ),
)
CLUSTER_VOLUME_FLAGS: Final = """
availability= group= limit-bytes= required-bytes= scope= secret= sharing= topology-preferred= topology-required= type=
"""
PRUNE_ANONYMOUS_WARNING: Final = "WARNING! This will remove anonymous local volumes not used by at least one container."
PRUNE_ALL_WARNING: Final = "WARNING! This will remove all local volumes not used by at least one container."


@click.group(cls=CommandGroup)
def volume() -> None:
    """Manage the volumes of a node, and move, restore and import the swarm's volumes."""


for _command in (adopt, cancel, export, import_, move, recover, restore, transfers):
    volume.add_command(_command)


@volume.command()
@add_flags(CREATE_FLAGS)
@unsupported_flags(CLUSTER_VOLUME_FLAGS)
@click.option("--name", "named", default="", hidden=True)  # Docker's syntax before 1.13
@click.argument("name", metavar="[NAME]", default="")
@node_option
@click.pass_obj
def create(session: Session, /, name: str, named: str, node: str | None, **values: Any) -> None:
    """Create a volume. If NAME is omitted, a name is generated."""
    if name and named:
        raise usage_error("specify the volume name with either --name or NAME, not both")
    name = name or named
    flags = FlagValues(values, CREATE_FLAGS)
    driver = flags.text("driver") or ""
    labels = parse_labels(flags.items("label"))
    options = parse_driver_options(flags.items("opt"), "" if driver == LOCAL else driver)
    created = session.run(lambda client: on_node(client, node).volumes.create(name, labels, options, driver))
    session.echo(created.name)


@volume.command()
@filter_option
@list_options
@unsupported_flags("cluster")
@node_option
@click.pass_obj
def ls(session: Session, filters: Sequence[str], format_: str, quiet: bool, node: str | None) -> None:
    """List volumes."""
    wanted = parse_filters(filters, VOLUME_FILTERS)
    found = session.run(lambda client: on_node(client, node).volumes.list(sizes=".Size" in format_))
    chosen = sorted(
        (volume for volume in found if matches_volume(volume, wanted)), key=lambda volume: natural_sort_key(volume.name)
    )
    rows = [
        {**volume_with_users(volume), "Links": len(volume.used_by), "Size": _format_size(volume)} for volume in chosen
    ]
    show_list(session, COLUMNS, rows, format_=format_, quiet=quiet, key="Name")


def _format_size(volume: LocalVolume) -> str:
    return "N/A" if volume.size_bytes is None else units.human_bytes(volume.size_bytes)


@volume.command()
@click.option("-f", "--format", "format_", default="", metavar="FORMAT", help="Output format: `json` or a Go template.")
@click.argument("names", metavar="VOLUME...", nargs=-1, required=True)
@node_option
@click.pass_obj
def inspect(session: Session, names: Sequence[str], format_: str, node: str | None) -> int:
    """Show volumes in detail."""

    found, failed = collect_each(session, names, lambda client, name: on_node(client, node).volumes.get(name))
    show_objects(session, [volume_with_users(volume) for _, volume in found], format_=format_)
    return failed


@volume.command()
@click.option("-f", "--force", is_flag=True, help="Ignore missing volumes; forget those whose plugin is down.")
@click.argument("names", metavar="VOLUME...", nargs=-1, required=True)
@node_option
@click.pass_obj
def rm(session: Session, names: Sequence[str], force: bool, node: str | None) -> int:
    """Remove volumes that no container uses."""
    from swarmpy.cli.volume.remove import remove_volume

    if node is None:
        session.require_one_host("`swarmpy volume rm`", "add --node NODE")
    return apply_to_each(session, names, lambda client, name: remove_volume(client, node, name, force=force))


@volume.command()
@click.option("-a", "--all", "every", is_flag=True, help="Remove all unused volumes, not only anonymous ones.")
@force_option
@click.option(
    "--filter",
    "filters",
    multiple=True,
    metavar="KEY=VALUE",
    help="Only remove volumes that match a filter: label, label!; all=1 is the same as -a.",
)
@node_option
@click.pass_obj
def prune(session: Session, every: bool, force: bool, filters: Sequence[str], node: str | None) -> None:
    """Remove unused anonymous volumes, or all unused volumes with -a."""
    if node is None:
        session.require_one_host("`swarmpy volume prune`", "add --node NODE")
    wanted = parse_filters(filters, ("all", "label", "label!"))
    prune_filter = parse_prune_filter(wanted, float)  # no `until` filter, so the time parser is unused
    every = every or any(map(parse_bool, wanted["all"]))
    if force or confirm(session, warning_for_node(PRUNE_ALL_WARNING if every else PRUNE_ANONYMOUS_WARNING, node)):
        print_reclaimed_space(session, remove_unused(session, prune_filter, every=every, node=node))


def remove_unused(session: Session, prune_filter: PruneFilter, *, every: bool, node: str | None = None) -> int:
    """Remove unused volumes, print their names, and return the bytes freed."""
    names, freed_bytes = session.run(
        lambda client: on_node(client, node).volumes.prune(
            every=every, labels=prune_filter.labels, kept=prune_filter.kept
        )
    )
    if names:
        session.echo("Deleted Volumes:\n" + "\n".join(names) + "\n")
    return freed_bytes
