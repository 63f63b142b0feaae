"""`swarmpy image push --swarm`."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from pathlib import Path
from typing import TYPE_CHECKING, Final

from swarmpy.cli.console import SessionConsole
from swarmpy.cli.image.layer_progress import LayerProgressPrinter
from swarmpy.compose.convert import check_stack_name
from swarmpy.deploy.packing.archives import pack_archive_stream, read_archive
from swarmpy.deploy.packing.builders import pack_images
from swarmpy.deploy.packing.images import PackedImage
from swarmpy.deploy.packing.layers import Packing
from swarmpy.deploy.packing.platforms import node_platforms
from swarmpy.deploy.packing.shipment import start_shipment
from swarmpy.deploy.uploads import (
    BUILDERS,
    builder_names,
    check_may_upload,
    finish_upload,
    open_builder,
    temporary_directory,
    uploaded_line,
)
from swarmpy.docker_json.layer_stages import PUSH_LABELS
from swarmpy.errors import SwarmError, not_found
from swarmpy.image_build.base_images import find_local_image
from swarmpy.model.spec.image import PullStep
from swarmpy.model.spec.swarm_image import ImageBlob, SwarmImage, image_name
from swarmpy.registry.reference import parse_reference

if TYPE_CHECKING:
    from swarmpy.cli.session import Session
    from swarmpy.client import Client

SLOW_EXPORT_S: Final = 3.0
"""How long an export may take before a message explains the wait."""
_ARCHIVE_SUFFIXES: Final = (".tar", ".tar.gz", ".tgz", ".tar.xz", ".tar.bz2", ".tar.zst")


def push_to_swarm(session: Session, source: str, stack: str, choice: str | None, *, quiet: bool) -> None:
    """Upload an image to the swarm, and print its reference. `source` is an archive file or an image name."""
    if stack:
        check_stack_name(stack)
    path = Path(source)
    is_archive = path.is_file() or source.startswith((".", "/")) or source.endswith(_ARCHIVE_SUFFIXES)
    if is_archive and not path.is_file():
        raise not_found(f"the archive {source} is not a file: check the path")
    name = _archive_name(path, "") if is_archive else _short_name(source)
    printer = LayerProgressPrinter(session.out, PUSH_LABELS, live=session.terminal)

    def show(blob: ImageBlob, done_bytes: int) -> None:
        stage = "done" if done_bytes == blob.size_bytes else "fetching"
        printer(PullStep(digest=blob.digest, stage=stage, done_bytes=done_bytes, total_bytes=blob.size_bytes))

    async def work(client: Client) -> SwarmImage:
        await check_may_upload(client, stack)
        shipment = await start_shipment(client, stack, None if quiet else show)

        async def read(packing: Packing) -> PackedImage:
            nonlocal name
            with session.warn_if_slow(f"Compressing the new layers of {source}...", SLOW_EXPORT_S):
                if not is_archive:
                    return await _pack_named(session, client, source, choice, shipment.known, directory, packing)
                image, saved_as = await asyncio.to_thread(read_archive, path, directory, shipment.known, packing)
                name = _archive_name(path, saved_as)
                return image

        with temporary_directory(SessionConsole(session)) as directory:
            image = await shipment.pack(name, read, is_from_build=False)
            result = await finish_upload(session, shipment, name, image)
        if not quiet:
            session.echo(uploaded_line(name, result))
            session.out.flush()
        return result.status.image

    session.echo(session.run(work).id)


def _archive_name(path: Path, saved_as: str) -> str:
    """Return the name under which to upload the image in the archive at `path`.

    `saved_as` is the image name that the archive records. If it is empty or only a tag, the file name is used instead.
    """
    return _short_name(saved_as) if set("/:") & set(saved_as) else image_name(path.name.partition(".")[0])


def _short_name(reference: str) -> str:
    return image_name(parse_reference(reference).path.rpartition("/")[2])


async def _pack_named(
    session: Session,
    client: Client,
    name: str,
    choice: str | None,
    skip: Collection[str],
    directory: Path,
    packing: Packing,
) -> PackedImage:
    """Pack an image from the first image store that has it.

    If the node is on this machine, its image store is searched before the stores of the installed image builders. A
    remote node's store is searched last.
    """
    stores = list(builder_names(session.environ, choice))
    if choice is None and client.has_node:
        stores.insert(0 if session.remote_context() is None else len(stores), "the node")
    platforms, searched = node_platforms(await client.nodes.list()), []
    for store in stores:
        try:
            builder = await open_builder(session, session.environ, client, store, None) if store in BUILDERS else None
        except SwarmError as error:
            searched.append(f"{store} ({error.message})")
            continue
        searched.append(store)
        if builder is None and await find_local_image(client, name, "") is not None:
            session.warn(f"Using {name} from {store}")
            return await pack_archive_stream(client.images.save([str(parse_reference(name))]), skip, directory, packing)
        if builder is not None and (found := await builder.find(name, platforms)):
            session.warn(f"Using {name} from {store}")
            return await pack_images(builder, found, skip, directory, packing)
    raise not_found(f"there is no image {name} in {', '.join(searched)}: build or pull it first, or name an archive")
