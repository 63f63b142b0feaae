"""The steps that builds and `image push --swarm` share: the choice of a builder, and the upload to the swarm."""

from __future__ import annotations

import asyncio
import contextlib
import shutil
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from swarmpy.client.manager_check import require_current_managers
from swarmpy.deploy.credentials import find_auth
from swarmpy.deploy.packing.buildah import BuildahBuilder
from swarmpy.deploy.packing.builders import Builder
from swarmpy.deploy.packing.docker import DockerBuilder
from swarmpy.deploy.packing.images import PackedImage
from swarmpy.deploy.packing.podman import PodmanBuilder
from swarmpy.deploy.packing.scratch import scratch_directory
from swarmpy.deploy.packing.shipment import Shipment
from swarmpy.errors import Code, SwarmError, invalid, precondition
from swarmpy.image_build.buildah import Buildah
from swarmpy.image_build.program import OutputCallback, Program
from swarmpy.model.access.users import Role, is_granted
from swarmpy.util.units import human_bytes

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.swarm_images import UploadResult
    from swarmpy.deploy.console import Console
    from swarmpy.deploy.listener import MessageListener

BUILDER_ENV_VAR: Final = "SWARMPY_BUILDER"
BUILDERS: Final = ("docker", "buildah", "podman")
_PROBE_TIMEOUT_S: Final = 30.0


async def check_may_upload(client: Client, stack: str) -> None:
    """Raise an error now if an image upload for the stack would be refused, before a slow build or export starts."""
    require_current_managers((await client.cluster.get()).cluster.feature_level)
    if client.has_node or is_granted((await client.users.whoami()).grants, Role.DEPLOYER, stack):
        return
    if not stack:
        raise SwarmError(Code.PERMISSION_DENIED, "you may upload images only for your own stacks: add --stack STACK")
    raise SwarmError(
        Code.PERMISSION_DENIED, f"you may not deploy stack {stack}: ask an admin for the deployer role on that stack"
    )


async def choose_builder(
    listener: MessageListener, environ: Mapping[str, str], client: Client, choice: str | None, on_output: OutputCallback
) -> Builder:
    """Return the chosen builder or else the first that works.

    Raises:
        SwarmError: FAILED_PRECONDITION if no builder works. The message gives each builder's problem.
    """
    problems = []
    for name in builder_names(environ, choice):
        try:
            return await open_builder(listener, environ, client, name, on_output)
        except SwarmError as error:
            problems.append(f"\n  {name}: {error.message}")
    raise precondition(
        "this machine cannot build images: install and start Podman or Docker with buildx, or install buildah"
        + "".join(problems)
    )


def builder_names(environ: Mapping[str, str], choice: str | None) -> Sequence[str]:
    choice = choice or environ.get(BUILDER_ENV_VAR)
    if choice and choice not in BUILDERS:
        raise invalid(f"{BUILDER_ENV_VAR}={choice}: use {' or '.join(BUILDERS)}")
    return (choice,) if choice else BUILDERS


async def open_builder(
    listener: MessageListener, environ: Mapping[str, str], client: Client, name: str, on_output: OutputCallback | None
) -> Builder:
    """Return the builder `name`, or raise an error if it does not work.

    Without `on_output`, the builder is used only to read images, so Docker needs no buildx plugin.
    """
    path = shutil.which(name, path=environ.get("PATH"))
    if path is None:
        raise precondition("it is not installed")
    if name == "buildah":
        node = client if client.has_node and client.remote is None else None  # only a node on this machine
        return BuildahBuilder(Buildah(environ, on_output), node, partial(find_auth, listener, environ, needed=False))
    program = Program(path, environ, on_output)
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
def temporary_directory(console: Console) -> Iterator[Path]:
    """Provide a private directory for layers, and turn file errors, such as a full disk, into advice."""
    try:
        with console.cancel_on_sigterm(), scratch_directory("swarmpy-upload-") as directory:
            yield directory
    except OSError as error:
        where = error.filename or tempfile.gettempdir()
        raise precondition(
            f"cannot prepare the image on this machine: {where}: {error.strerror or error}; new layers need space in "
            "the temporary directory, which TMPDIR selects"
        ) from error


async def finish_upload(listener: MessageListener, shipment: Shipment, name: str, image: PackedImage) -> UploadResult:
    """Upload the rest of a packed image, and report the warnings."""
    result = await shipment.finish(name, image)
    for warning in result.warnings:
        listener.warn(f"Warning: {warning}")
    return result


def uploaded_line(name: str, result: UploadResult) -> str:
    total, holders = len(result.status.image.layers), ", ".join(result.status.holders)
    sent = f"{result.sent_layers} of {total} layer{'' if total == 1 else 's'}, {human_bytes(result.sent_bytes)}"
    return f"Uploaded {name}: {sent}; held by {holders}"
