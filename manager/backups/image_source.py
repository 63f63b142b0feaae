"""The source of a new copy of a swarm image: other nodes or, if no node with the image is up, a backup target."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Final

import structlog

from swarmpy.backup.restic.repository import Repository
from swarmpy.backup.restic.snapshots import Bundle
from swarmpy.errors import SwarmError, precondition
from swarmpy.manager.backups.images import Connect, bundles_by_digest, restore_image
from swarmpy.manager.backups.targets import all_targets, unseal_access
from swarmpy.manager.policy.swarm_images import ready_holders
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import BACKUP_TARGETS
from swarmpy.model.spec.swarm_image import SwarmImage
from swarmpy.model.storage.backup_target import BackupTarget, RepositoryAccess
from swarmpy.security.recovery_key import repository_access
from swarmpy.util.clock import Clock

LIST_MAX_AGE_S: Final = 60.0
"""How long a target's list of image backups is cached, since an image without a backup is requested repeatedly."""
_log: Final = structlog.get_logger()


class ImageSource:
    """Gives nodes copies of images.

    Only one image is restored from a backup at a time, since each restore runs restic on the leader.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        open_repository: Callable[[RepositoryAccess], AbstractAsyncContextManager[Repository]],
        connect: Connect,
    ) -> None:
        self._store, self._clock, self._open, self._connect = store, clock, open_repository, connect
        self._lock = asyncio.Lock()
        self._lists: dict[BackupTarget, Mapping[str, Bundle]] = {}
        self._lists_expire_at_s = 0.0

    async def copy_to(self, node_id: str, image: SwarmImage) -> None:
        """Give a node a copy of an image, from other nodes or else from a backup target.

        Other nodes are tried even if the image has no holder, because a node that runs the image has its layers.
        """
        try:
            async with self._connect(node_id) as node:
                await node.image_copies.hold(image)
        except SwarmError:
            view = self._store.view()
            if ready_holders(view, image) or not view.all(BACKUP_TARGETS):
                raise
            await self._restore(node_id, image)

    async def _restore(self, node_id: str, image: SwarmImage) -> None:
        """Use the oldest target that can supply the image, whether it is read-only or not."""
        failures = []
        async with self._lock:
            view = self._store.view()
            for target in all_targets(view):
                try:
                    async with self._open(repository_access(unseal_access(view, target))) as repository:
                        stored = await self._list(target, repository)
                        async with self._connect(node_id) as node:
                            await restore_image(repository, stored, image, node)
                except SwarmError as error:
                    failures.append(f"backup target {target.name}: {error.message}")
                else:
                    _log.info("swarm_image_restored", image=image.id, target=target.name)
                    return
        raise precondition("; ".join(("no node that holds the image is up", *failures)))

    async def _list(self, target: BackupTarget, repository: Repository) -> Mapping[str, Bundle]:
        if self._clock.monotonic() >= self._lists_expire_at_s:
            self._lists, self._lists_expire_at_s = {}, self._clock.monotonic() + LIST_MAX_AGE_S
        if target not in self._lists:
            self._lists[target] = bundles_by_digest(await repository.bundles())
        return self._lists[target]
