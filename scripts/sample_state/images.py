"""The sample's images. They are as small as possible, because the manager's images are part of the archive."""

from __future__ import annotations

import struct
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from scripts.cluster import Node
from swarmpy.model.spec.service_spec import (
    STACK_LABEL,
    ContainerSpec,
    Placement,
    ServiceSpec,
    TaskSpec,
)
from swarmpy.model.workload.service import SourceRevision
from tests.support.images import Entry, ImageBuilder, busybox_image, directory, write_layout_tar
from tests.support.swarm_images import upload

MACHINE_CODE: Final = bytes.fromhex("833c240175076a22580f05ebf96a075f6a3c580f05")
"""x86-64 code that calls exit(7) if it has an argument, and otherwise calls pause() forever."""


def pause_image(empty_directory: str) -> ImageBuilder:
    return ImageBuilder().layer([directory(empty_directory), Entry("pause", _build_pause_binary(), 0o755)])


def _build_pause_binary() -> bytes:
    """Return a 141-byte static executable: an ELF header, one segment that maps the whole file, and the code."""
    top, start = 0x400000, 64 + 56
    size = start + len(MACHINE_CODE)
    magic = b"\x7fELF\x02\x01\x01".ljust(16, b"\0")
    header = struct.pack("<HHIQQQIHHHHHH", 2, 62, 1, top + start, 64, 0, 0, 64, 56, 1, 0, 0, 0)
    return magic + header + struct.pack("<IIQQQQQQ", 1, 5, 0, top, top, size, size, 4096) + MACHINE_CODE


async def add_swarm_images(node: Node) -> None:
    """Upload an image that no service uses, and one that a service of a deployer's stack runs on the manager."""
    await upload(node.client, "shop", pause_image("unused").build({}), name="unused", fingerprint="sha256:" + "3" * 64)
    uploaded = await upload(node.client, "shop", pause_image("shipped").build({"Entrypoint": ["/pause"]}))
    container = ContainerSpec(image=uploaded.status.image.id, stop_signal="SIGKILL")
    task = TaskSpec(container=container, placement=Placement(constraints=("node.hostname==node1",)))
    spec = ServiceSpec(name="shop_web", labels={STACK_LABEL: "shop"}, task=task)
    await node.client.services.create(spec, source=SourceRevision(commit="1" * 40))
    await node.cli("service", "scale", "shop_web=1")  # waits for the task
    changed = replace(spec, task=replace(task, force_update=1))
    source = SourceRevision(commit="2" * 40, is_dirty=True)
    await node.client.services.update((await node.client.services.get(spec.name)).service, changed, source=source)


async def import_wiki_images(worker: Node, root: Path) -> None:
    """Give a worker two versions of an image with a shell. On the manager, they would double the archive's size."""
    for version in (1, 2):
        files = [directory("www"), Entry("www/index.html", b"%d" % version)]
        write_layout_tar(root / "wiki.tar", {f"wiki:{version}": busybox_image(files=files, Volumes={"/data": {}})})
        await worker.cli("image", "import", str(root / "wiki.tar"), f"wiki:{version}")
