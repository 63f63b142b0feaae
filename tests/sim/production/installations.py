"""The releases and the swarm images that the simulated nodes have, and the leader's calls that change them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Self

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.cluster.upgrade import UpgradeArchive
from swarmpy.model.spec.swarm_image import ImageBlob, SwarmImage
from swarmpy.util.clock import Clock
from tests.sim.production.worker import Worker

IMAGE_COPY_S = 2.0


class Installations:
    """Attributes:
    images: by node, the ids of the swarm images that it has.
    broken: the nodes on which a new release fails its trial.
    """

    def __init__(self, workers: Mapping[str, Worker], clock: Clock) -> None:
        self._workers, self._clock = workers, clock
        self.images: defaultdict[str, set[str]] = defaultdict(set)
        self.broken: set[str] = set()

    @asynccontextmanager
    async def connect(self, node_id: str) -> AsyncIterator[NodeInstallation]:
        yield NodeInstallation(self, self._workers[node_id])

    async def hold(self, node_id: str, image: SwarmImage) -> None:
        """Have a node fetch an image from another."""
        await self._clock.sleep(IMAGE_COPY_S)
        self._workers[node_id].check_reachable()
        if not any(image.id in self.images[name] for name, worker in self._workers.items() if worker.is_reachable):
            raise SwarmError(Code.UNAVAILABLE, "no node has the image")
        self.images[node_id].add(image.id)


class NodeInstallation:
    """Stands for one node's `NodeReleases` and `NodeImageCopies`."""

    def __init__(self, installations: Installations, worker: Worker) -> None:
        self._installations, self._worker = installations, worker

    @property
    def image_copies(self) -> Self:
        return self

    async def prepare(self, image: SwarmImage, documents: Sequence[bytes], known: Sequence[str]) -> list[str]:
        self._worker.check_reachable()
        return []

    async def verify(self, image: SwarmImage, layers: Sequence[ImageBlob], *, unpack: bool = False) -> None:
        self._worker.check_reachable()
        self._installations.images[self._worker.name].add(image.id)

    async def stage(self, archive: UpgradeArchive) -> tuple[str, str]:
        self._worker.check_reachable()
        return self._worker.release, ""

    async def switch(self, release: str, attempt: int, *, may_restart: bool, may_confirm: bool) -> bool:
        worker = self._worker
        worker.check_reachable()
        if worker.release == release:
            return may_confirm and worker.has_session
        if worker.name in self._installations.broken:
            raise precondition("the release failed its trial")
        if may_restart:
            worker.restart(release)
        return False

    async def prune(self) -> None:
        self._worker.check_reachable()
