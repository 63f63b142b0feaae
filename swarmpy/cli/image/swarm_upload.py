"""Uploads to the swarm: the choice of a builder, progress output, and `swarmpy image push --swarm`."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import signal
import tempfile
import threading
from collections.abc import Collection, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from swarmpy.build.base_images import find_local_image
from swarmpy.build.buildah import Buildah
from swarmpy.build.program import OutputCallback, Program
from swarmpy.cli.image.credentials import auth_for
from swarmpy.cli.image.layer_progress import LayerProgressPrinter
from swarmpy.docker_json.layer_stages import PUSH_LABELS
from swarmpy.errors import Code, SwarmError, invalid, not_found, precondition
from swarmpy.model import features
from swarmpy.model.access import Role, is_granted
from swarmpy.model.image import PullStep
from swarmpy.model.swarm_image import ImageBlob, SwarmImage, image_name
from swarmpy.registry.reference import parse_reference
from swarmpy.shipping.archives import pack_archive_stream, read_archive
from swarmpy.shipping.buildah import BuildahBuilder
from swarmpy.shipping.builders import Builder, pack_images
from swarmpy.shipping.docker import DockerBuilder
from swarmpy.shipping.images import PackedImage
from swarmpy.shipping.layers import Packing
from swarmpy.shipping.platforms import node_platforms
from swarmpy.shipping.podman import PodmanBuilder
from swarmpy.shipping.shipment import Shipment, start_shipment
from swarmpy.stack.convert import check_stack_name
from swarmpy.units import human_bytes

if TYPE_CHECKING:
    from swarmpy.cli.session import Session
    from swarmpy.client import Client
    from swarmpy.client.swarm_images import UploadResult

BUILDER_ENV_VAR: Final = "SWARMPY_BUILDER"
SLOW_EXPORT_S: Final = 3.0
"""How long an export may take before a message explains the wait."""
_BUILDERS: Final = ("docker", "buildah", "podman")
_PROBE_TIMEOUT_S: Final = 30.0
_ARCHIVE_SUFFIXES: Final = (".tar", ".tar.gz", ".tgz", ".tar.xz", ".tar.bz2")


async def check_may_upload(client: Client, stack: str) -> None:
    """Raise what would refuse an upload for a stack, before a build or an export takes its time."""
    if (await client.cluster.get()).cluster.feature_level < features.SWARM_IMAGES:
        raise precondition(
            "the swarm cannot keep images while a manager runs an older release or an upgrade is not finalized: see "
            "`swarmpy swarm upgrade`, or push the images to a registry"
        )
    if client.has_node or is_granted((await client.users.whoami()).grants, Role.DEPLOYER, stack):
        return
    if not stack:
        raise SwarmError(Code.PERMISSION_DENIED, "you may upload images only for your own stacks: add --stack STACK")
    raise SwarmError(
        Code.PERMISSION_DENIED, f"you may not deploy stack {stack}: ask an admin for the role deployer on it"
    )


async def choose_builder(session: Session, client: Client, choice: str | None, on_output: OutputCallback) -> Builder:
    """Return the chosen builder or else the first that works.

    Raises:
        SwarmError: FAILED_PRECONDITION, with the problem of each.
    """
    problems = []
    for name in _builder_names(session, choice):
        try:
            return await _open_builder(session, client, name, on_output)
        except SwarmError as error:
            problems.append(f"\n  {name}: {error.message}")
    raise precondition(
        "this machine cannot build images: install and start Podman or Docker with buildx, or install buildah"
        + "".join(problems)
    )


def _builder_names(session: Session, choice: str | None) -> Sequence[str]:
    choice = choice or session.environ.get(BUILDER_ENV_VAR)
    if choice and choice not in _BUILDERS:
        raise invalid(f"{BUILDER_ENV_VAR}={choice}: use {' or '.join(_BUILDERS)}")
    return (choice,) if choice else _BUILDERS


async def _open_builder(session: Session, client: Client, name: str, on_output: OutputCallback | None) -> Builder:
    """Return a builder that works. Without `on_output`, it only needs to read images."""
    path = shutil.which(name, path=session.environ.get("PATH"))
    if path is None:
        raise precondition("it is not installed")
    if name == "buildah":
        node = client if session.remote_context() is None else None
        return BuildahBuilder(Buildah(session.environ, on_output), node, partial(auth_for, session, needed=False))
    program = Program(path, session.environ, on_output)
    try:
        async with asyncio.timeout(_PROBE_TIMEOUT_S):
            version = await program.capture("version")  # it fails if the server does not respond
    except TimeoutError:
        raise precondition(f"its daemon did not respond within {_PROBE_TIMEOUT_S:g} s") from None
    if name == "podman" or version.split()[:2] == ["Client:", "Podman"]:  # Podman is often installed as `docker`
        return PodmanBuilder(program)
    if on_output is not None:
        try:
            await program.capture("buildx", "version")
        except SwarmError as error:
            raise precondition("it has no buildx plugin") from error
    return DockerBuilder(program)


@contextlib.contextmanager
def temporary_directory() -> Iterator[Path]:
    """Provide a private directory for layers, and turn file errors, such as a full disk, into advice."""
    try:
        with _unwind_on_sigterm(), tempfile.TemporaryDirectory(prefix="swarmpy-upload-") as directory:
            yield Path(directory)
    except OSError as error:
        where = error.filename or tempfile.gettempdir()
        raise precondition(
            f"cannot prepare the image on this machine: {where}: {error.strerror or error}; new layers need space in "
            "the temporary directory, which TMPDIR selects"
        ) from error


@contextlib.contextmanager
def _unwind_on_sigterm() -> Iterator[None]:
    """Make SIGTERM cancel the block before it ends the process.

    CI systems cancel jobs that way, which must stop the builder and remove the files, build secrets among them.
    """
    loop, task, received = asyncio.get_running_loop(), asyncio.current_task(), asyncio.Event()
    if task is None or threading.current_thread() is not threading.main_thread():
        yield
        return

    def cancel() -> None:
        received.set()
        task.cancel()

    loop.add_signal_handler(signal.SIGTERM, cancel)
    try:
        yield
    finally:
        loop.remove_signal_handler(signal.SIGTERM)
        if received.is_set():
            signal.raise_signal(signal.SIGTERM)


async def finish_upload(session: Session, shipment: Shipment, name: str, image: PackedImage) -> UploadResult:
    """Upload the rest of a packed image, and print the warnings."""
    result = await shipment.finish(name, image)
    for warning in result.warnings:
        session.warn(f"Warning: {warning}")
    return result


def uploaded_line(name: str, result: UploadResult) -> str:
    total, holders = len(result.status.image.layers), ", ".join(result.status.holders)
    sent = f"{result.sent_layers} of {total} layer{'' if total == 1 else 's'}, {human_bytes(result.sent_bytes)}"
    return f"Uploaded {name}: {sent}; held by {holders}"


def push_to_swarm(session: Session, source: str, stack: str, choice: str | None, *, quiet: bool) -> None:
    """Upload the image in the archive file `source`, or the one of that name, and print its reference."""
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

        with temporary_directory() as directory:
            image = await shipment.pack(name, read)
            result = await finish_upload(session, shipment, name, image)
        if not quiet:
            session.echo(uploaded_line(name, result))
            session.out.flush()
        return result.status.image

    session.echo(session.run(work).id)


def _archive_name(path: Path, saved_as: str) -> str:
    """Return the name of the image in an archive or, if it has none or only a tag, that of the file."""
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
    """Pack an image from the first store that has it. A node on this machine is the first, any other the last."""
    stores = list(_builder_names(session, choice))
    if choice is None and client.has_node:
        stores.insert(0 if session.remote_context() is None else len(stores), "the node")
    platforms, searched = node_platforms(await client.nodes.list()), []
    for store in stores:
        try:
            builder = await _open_builder(session, client, store, None) if store in _BUILDERS else None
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
