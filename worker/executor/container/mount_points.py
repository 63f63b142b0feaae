"""The mount points that a container needs inside its uploaded directories, as for a volume at `/app/node_modules`."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from swarmpy.errors import precondition
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.worker.concurrency.fairness import run_disk_write
from swarmpy.worker.executor.container.mount_setup import SOURCE_TIMEOUT_S
from swarmpy.worker.oci.inputs import BindMountSpec, TmpfsMountSpec
from swarmpy.worker.secrets.trees import create_mount_point


async def create_mount_points(trees: Sequence[BindMountSpec], mounts: Sequence[BindMountSpec | TmpfsMountSpec]) -> None:
    """Create a mount point for each container mount that lies inside one of the uploaded directories (`trees`).

    Raises:
        SwarmError: FAILED_PRECONDITION.
    """
    for tree in trees:
        for mount in (mount for mount in mounts if mount.target.startswith(f"{tree.target}/")):
            relative = mount.target.removeprefix(f"{tree.target}/")
            try:
                is_directory = isinstance(mount, TmpfsMountSpec) or await run_in_dedicated_thread(
                    Path(mount.source).is_dir, SOURCE_TIMEOUT_S
                )
                await run_disk_write(create_mount_point, Path(tree.source), relative, is_directory=is_directory)
            except OSError as error:
                cause = (error.strerror or "its source does not respond").lower()
                raise precondition(
                    f"cannot mount {mount.target} inside the uploaded directory {tree.target}: {cause}"
                ) from error
