"""Which images `--build` leaves alone: those of services with a primary check, while their build files are unchanged.

Without a build cache, a step such as `apt-get install` produces other files each time, so every deploy from a fresh CI
runner would replace all members of a cluster. Their service therefore has a label with a digest of what its image was
built from. The digest also covers the image's reference, so the label lapses if anything else changes the image.
"""

from __future__ import annotations

import hashlib
import stat
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from swarmpy.compose.builds import StackImage, with_base_images
from swarmpy.compose.files.paths import is_remote_context
from swarmpy.compose.order import StackService
from swarmpy.deploy.packing.platforms import needed_platforms
from swarmpy.model.cluster.node import Node
from swarmpy.model.workload.primary import has_primary_check

BUILD_LABEL: Final = "swarmpy.image.build"
_MAX_CONTEXT_BYTES: Final = 100 << 20


def inputs_digest(
    image: StackImage, images: Sequence[StackImage], services: Mapping[str, StackService], nodes: Sequence[Node]
) -> str:
    """Return a digest of all that an image of members is built from; empty if the image is built in every deploy.

    This reads the whole context except `.git`, also the files that the builder ignores.

    Args:
        images: all images of the stack.
        services: all services of the stack, by short name.
    """
    build, users = image.build, [services[short] for short in image.services]
    if not all(has_primary_check(service.spec) for service in users):
        return ""
    has_other_inputs = build.additional_contexts or build.no_cache_filter or build.secrets or build.ssh
    if has_other_inputs or is_remote_context(build.context) or _is_chained(image, images):
        return ""
    platforms = build.platforms or {platform for user in users for platform in needed_platforms(user.spec, nodes)}
    settings = (sorted(build.args.items()), sorted(build.labels.items()), build.target, sorted(map(str, platforms)))
    context = Path(build.context)
    try:
        paths = sorted(_context_files(context))
        if sum(path.lstat().st_size for path in paths) > _MAX_CONTEXT_BYTES:
            return ""
        dockerfile = build.dockerfile_inline or (context / build.dockerfile).read_bytes()
        files = [(path.relative_to(context).as_posix(), _describe(path)) for path in paths]
    except OSError:  # the builder reports the file if it needs it
        return ""
    return hashlib.sha256(ascii((settings, dockerfile, files)).encode()).hexdigest()


def build_label(inputs: str, reference: str) -> str:
    """Return the value of `BUILD_LABEL` for an image that was built from `inputs`; empty without them."""
    return inputs and hashlib.sha256(f"{inputs} {reference}".encode()).hexdigest()[:32]


def _is_chained(image: StackImage, images: Sequence[StackImage]) -> bool:
    """Return whether an image is built on another one of the stack, or the reverse."""
    others = [other for other in images if other is not image]
    return len(with_base_images(images, [image])) > 1 or image in with_base_images(images, others)


def _context_files(directory: Path) -> Iterator[Path]:
    for path in directory.iterdir():
        if path.name == ".git":
            continue
        if path.is_dir() and not path.is_symlink():
            yield from _context_files(path)
        else:
            yield path


def _describe(path: Path) -> str:
    """Return what Git would record of a file. Its time, owner and other permissions differ between checkouts."""
    mode = path.lstat().st_mode
    if stat.S_ISLNK(mode):
        return f"link {path.readlink()}"
    if not stat.S_ISREG(mode):
        return "special"
    with path.open("rb") as file:
        return f"{mode & stat.S_IXUSR} {hashlib.file_digest(file, 'sha256').hexdigest()}"
