"""`swarmpy image ls`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import click

from swarmpy.cli.flags.node import node_option, on_node
from swarmpy.cli.flags.unsupported import unsupported_flags
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.image.swarm_images import list_images
from swarmpy.cli.output.filters import filter_option, parse_filters
from swarmpy.cli.output.formats import list_options, show_list
from swarmpy.cli.session import Session
from swarmpy.docker_json.image import added_between
from swarmpy.docker_json.timestamps import format_ago, format_timestamp
from swarmpy.model.spec.image import NAMELESS, LocalImage
from swarmpy.model.spec.labels import has_labels, parse_label_filters
from swarmpy.parsing.choices import parse_bool
from swarmpy.registry.reference import matches_pattern
from swarmpy.util import units
from swarmpy.util.ids import short_id

FILTERS: Final = ("before", "dangling", "label", "reference", "since")
COLUMNS: Final = {"REPOSITORY": "Repository", "TAG": "Tag"}
TRAILING_COLUMNS: Final = {"IMAGE ID": "ID", "CREATED": "CreatedSince", "SIZE": "Size"}
NONE: Final = "<none>"


@click.command()
@click.argument("repository", metavar="[REPOSITORY[:TAG]]", default="")
@click.option("-a", "--all", "every", is_flag=True, hidden=True)
@click.option("--digests", is_flag=True, help="Show digests.")
@click.option("--no-trunc", is_flag=True, help="Do not truncate IDs.")
@click.option("--swarm", is_flag=True, help="List the images that the swarm keeps, with their holders and users.")
@unsupported_flags("tree")
@filter_option
@list_options
@node_option
@click.pass_obj
def ls(
    session: Session,
    repository: str,
    every: bool,
    digests: bool,
    no_trunc: bool,
    swarm: bool,
    filters: Sequence[str],
    format_: str,
    quiet: bool,
    node: str | None,
) -> None:
    """List images on this node, newest first.

    With --swarm, REPOSITORY is a stack or STACK/NAME.
    """
    if swarm:
        if node or filters:
            raise usage_error("--swarm cannot be combined with --node or --filter")
        list_images(session, repository, no_trunc=no_trunc, format_=format_, quiet=quiet)
        return
    wanted = parse_filters(filters, FILTERS)
    found = session.run(lambda client: on_node(client, node).images.list())
    rows = [
        row
        for image in added_between(found, wanted["before"], wanted["since"])
        if has_labels(image.labels, parse_label_filters(wanted["label"]))
        for row in image_rows(image, session.now(), no_trunc=no_trunc)
        if _matches(row, repository, wanted)
    ]
    columns = COLUMNS | ({"DIGEST": "Digest"} if digests else {}) | TRAILING_COLUMNS
    if quiet:
        rows = list({row["ID"]: row for row in rows}.values())
    show_list(session, columns, rows, format_=format_, quiet=quiet)


def image_rows(image: LocalImage, now: float, *, no_trunc: bool) -> Iterator[dict[str, Any]]:
    """Yield one table row per tag, or a single `<none>` row for an untagged image."""
    short = short_id(image.id, no_trunc=no_trunc)
    size = units.human_bytes(image.size_bytes) if not image.problem else "damaged"
    for name in image.tags or (NONE,):
        repository, tag = _split_tag(name) if name != NONE else (_repository(image), NONE)
        yield {
            "Repository": repository,
            "Tag": tag,
            "Digest": image.digest,
            "ID": short or NONE,
            "CreatedSince": format_ago(image.created_at or image.added_at, now),
            "CreatedAt": format_timestamp(image.created_at or image.added_at),
            "Size": size,
            "VirtualSize": size,
            "SharedSize": "N/A",
            "UniqueSize": "N/A",
            "Containers": str(len(image.used_by)),
            "Platform": image.platform,
        }


def _repository(image: LocalImage) -> str:
    name = image.names[0].partition("@")[0] if image.names else NAMELESS
    return NONE if name == NAMELESS else name


def _split_tag(name: str) -> tuple[str, str]:
    repository, colon, tag = name.rpartition(":")
    return (repository, tag) if colon and "/" not in tag else (name, "latest")


def _matches(row: Mapping[str, Any], repository: str, wanted: Mapping[str, Sequence[str]]) -> bool:
    name = row["Repository"] + (f"@{row['Digest']}" if row["Tag"] == NONE else f":{row['Tag']}")
    patterns = (*((repository,) if repository else ()), *wanted["reference"])
    if patterns and (row["Repository"] == NONE or not any(matches_pattern(name, p) for p in patterns)):
        return False
    dangling = [parse_bool(value) for value in wanted["dangling"]]
    return not dangling or (row["Tag"] == NONE) in dangling
