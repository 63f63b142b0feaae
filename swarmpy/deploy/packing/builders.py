"""The interface of the programs that build images on the client, and the options that they share."""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Protocol

from swarmpy.compose.builds import ComposeBuild
from swarmpy.compose.files.paths import is_remote_context
from swarmpy.deploy.packing.images import ImageConfig, PackedImage
from swarmpy.deploy.packing.layers import DEFAULT_PACKING, PackedLayer, Packing
from swarmpy.errors import Code, SwarmError
from swarmpy.registry.names import IMAGE_CONTEXT_PREFIX
from swarmpy.registry.platforms import Platform


@dataclass(frozen=True)
class StoredImage:
    """An image for one platform in a builder's storage.

    `uncompressed_bytes` is its size, if the builder is known to store it uncompressed, and otherwise 0.
    """

    id: str
    config: ImageConfig
    has_tag: bool = True
    uncompressed_bytes: int = 0


@dataclass(frozen=True)
class BuildRequest:
    """One build for one platform.

    Attributes:
        tag: the image's name in the builder's storage. The next build moves this tag to its own image.
        bases: the tags of the images that are additional contexts, by the context's name.
        directory: an empty private directory, which is removed after the build.
    """

    build: ComposeBuild
    platform: Platform
    tag: str
    bases: Mapping[str, str]
    directory: Path

    @property
    def contexts(self) -> dict[str, str]:
        images = {name: f"{IMAGE_CONTEXT_PREFIX}{tag}" for name, tag in self.bases.items()}
        return {**self.build.additional_contexts, **images}


class Builder(Protocol):
    """Builds and stores images. All methods raise FAILED_PRECONDITION if the program fails."""

    name: str

    def check(self, build: ComposeBuild) -> Sequence[str]:
        """Return warnings about the `build` keys that this builder ignores.

        Raise NOT_SUPPORTED for an unsupported key that cannot be ignored.
        """

    async def build(self, request: BuildRequest) -> StoredImage: ...

    async def find(self, name: str, platforms: Sequence[Platform]) -> Sequence[StoredImage]:
        """Return the stored image `name`, or its variants for `platforms` if it is multi-platform; empty if missing."""

    async def export(
        self, image: StoredImage, diff_ids: Collection[str], directory: Path, packing: Packing = DEFAULT_PACKING
    ) -> Mapping[str, PackedLayer]:
        """Pack at least the layers with the given diff IDs into the empty `directory`, and return them by diff ID."""


async def pack_images(
    builder: Builder, images: Sequence[StoredImage], skip: Collection[str], directory: Path, packing: Packing
) -> PackedImage:
    """Export the layers of an image's platforms from its builder, except those whose diff IDs are in `skip`."""
    if len(images) > 1:  # send no layers early: a node could unpack those of only one platform
        packing = replace(packing, on_packed=None)
    layers: dict[str, PackedLayer] = {}
    for image in images:
        if missing := set(image.config.diff_ids).difference(skip, layers):
            exported = await builder.export(image, missing, Path(tempfile.mkdtemp(dir=directory)), packing)
            if absent := missing - exported.keys():
                raise SwarmError(
                    Code.CORRUPT, f"{builder.name} did not export layer {min(absent)}: build the image again"
                )
            for diff_id in missing:
                layers[diff_id] = exported[diff_id]
                if packing.on_packed is not None:
                    packing.on_packed(exported[diff_id], image.config.diff_ids)
    return PackedImage(tuple(image.config for image in images), layers)


def write_dockerfile(request: BuildRequest) -> str:
    """Return the path of a build's Dockerfile, after writing it to a file if it is inline or a symbolic link."""
    build = request.build
    if build.dockerfile_inline:
        path = request.directory / "inline.Dockerfile"
        path.write_text(build.dockerfile_inline, "utf-8")
        return str(path)
    if is_remote_context(build.context):
        return build.dockerfile
    path = Path(build.context, build.dockerfile)
    if not path.is_symlink():
        return str(path)
    # Copy the Dockerfile, because BuildKit does not follow a symlink out of the Dockerfile's directory. The ignore
    # file's name is derived from the symlink's name, not from its target's.
    copy = request.directory / "linked.Dockerfile"
    for suffix in ("", ".dockerignore", ".containerignore"):
        if (source := Path(f"{path}{suffix}")).is_file():
            shutil.copyfile(source, f"{copy}{suffix}")
    return str(copy)


def write_secrets(request: BuildRequest) -> list[str]:
    """Put a build's secrets into its private directory, and return the `--secret` options for them.

    A secret that is already a file gets a symlink there, because the syntax of `--secret` cannot express every path.
    """
    options = []
    for number, secret in enumerate(request.build.secrets):
        path = request.directory / f"secret-{number}"
        if secret.file is None:
            path.write_text(secret.text, "utf-8", "surrogateescape")
        else:
            path.symlink_to(secret.file)
        options.append(f"--secret=id={secret.id},src={path}")
    return options


def common_options(build: ComposeBuild) -> list[str]:
    """Return the options that Docker and buildah spell alike."""
    single = {"target": build.target, "network": build.network, "shm-size": build.shm_size}
    return [
        *(f"--{name}={value}" for name, value in single.items() if value and (name, value) != ("network", "default")),
        *(("--no-cache",) if build.no_cache else ()),
        *(f"--tag={tag}" for tag in build.tags),
        *(f"--label={name}={value}" for name, value in build.labels.items()),
        *(f"--ssh={entry}" for entry in build.ssh),
        *(f"--add-host={entry}" for entry in build.extra_hosts),
        *(f"--ulimit={ulimit.name}={ulimit.soft}:{ulimit.hard}" for ulimit in build.ulimits),
    ]
