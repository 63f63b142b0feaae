"""Removal of the working containers that an interrupted buildah leaves in its storage.

`--force-rm` covers a step that fails, and a signal during RUN. At any other time, a signal ends buildah at once. The
storage is shared with the user's other builds, and buildah can neither name nor label a build's containers. It does
record their devices, so each build gives its containers a second /dev/null with a unique name.
"""

from __future__ import annotations

import asyncio
import contextlib
import uuid
from collections.abc import AsyncIterator
from typing import Final

from swarmpy.errors import SwarmError
from swarmpy.image_build.buildah import Buildah
from swarmpy.util.aio.cancellation import run_to_completion

_TIMEOUT_S: Final = 60.0


@contextlib.asynccontextmanager
async def removed_after_failure(buildah: Buildah) -> AsyncIterator[tuple[str, ...]]:
    """Yield options for one `buildah build`, and remove that build's containers if the block raises."""
    mark = f"/dev/.swarmpy-build-{uuid.uuid4().hex}"
    try:
        yield ("--force-rm", f"--device=/dev/null:{mark}")
    except BaseException:
        with contextlib.suppress(SwarmError, TimeoutError):  # the build's error is the one to report
            await run_to_completion(_remove_marked(buildah, mark))
        raise


async def _remove_marked(buildah: Buildah, mark: str) -> None:
    async with asyncio.timeout(_TIMEOUT_S):
        for container in (await buildah.capture("containers", "--quiet", "--notruncate")).split():
            try:
                description = await buildah.capture("inspect", "--type", "container", container)
            except SwarmError:
                continue  # another build has removed this container since the listing
            if mark in description:
                await buildah.capture("rm", container)
