"""The leader's loop that keeps enough copies of each swarm image, and removes the images that have expired."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Container
from functools import cache, partial
from typing import Any, Final

import structlog
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.images import plan
from swarmpy.manager.policy.swarm_images import image_uses
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES, SWARM_IMAGES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import Watch, keep_watching
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.swarm_image import SwarmImage
from swarmpy.util.aio.cancellation import race
from swarmpy.util.clock import Clock, ClockJumpDetector

POLL_INTERVAL_S: Final = 10.0
"""Services are polled instead of watched, because they change often and affect only when an image expires."""
RETRY_DELAY_S: Final = 20.0
MAX_COPIES_AT_ONCE: Final = 8
MAX_PROBLEM_LENGTH: Final = 600

_log: Final = structlog.get_logger()


class ImageReplicator:
    """Adds and removes the nodes that hold each image. `hold(node_id, image)` makes a node fetch a copy."""

    def __init__(self, store: Store, clock: Clock, hold: Callable[[str, SwarmImage], Awaitable[None]]) -> None:
        self._store, self._clock, self._hold = store, clock, hold
        self._copying: dict[str, str] = {}
        """The image that is being copied, by stack. A stack's images share layers, so only one is copied at a time."""
        self._jumps = ClockJumpDetector(clock)
        self._copy_ended = asyncio.Event()
        self._retry_at_s: dict[str, float] = {}
        self._failed_at_s: dict[str, float] = {}

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            await keep_watching("swarm images", self._store, partial(self._follow, group), SWARM_IMAGES, NODES)

    async def _follow(self, group: asyncio.TaskGroup, watch: Watch) -> None:
        while True:
            watch.drain()
            self._copy_ended.clear()
            if self._store.view().all(SWARM_IMAGES):
                self._start_copies(group)
                await self._reconcile()
            await race(watch.wait(), self._wait_for_copy_end(), self._clock.sleep(POLL_INTERVAL_S))

    async def _wait_for_copy_end(self) -> None:
        await self._copy_ended.wait()

    async def _reconcile(self) -> None:
        uses_at: Callable[[Any], Container[str]] = cache(image_uses)  # cached, so it runs once per store view

        def desired(view: StoreView, image: SwarmImage) -> SwarmImage | None:
            # This leader is not copying the image, so any `new_holder` was left behind by an earlier leader.
            if image.id not in self._copying.values():
                image = replace(image, new_holder="")
            now_s, jumped_at = self._clock.now(), self._jumps.last_jump_at()
            return plan.reconciled(view, image, is_used=image.id in uses_at(view), now_s=now_s, jumped_at=jumped_at)

        def write(tx: Transaction, image_id: str) -> None:
            if (image := tx.get(SWARM_IMAGES, image_id)) is None:
                return
            if (wanted := desired(tx, image)) is None:
                _log.info("swarm_image_expired", image=image_id)
                tx.delete(SWARM_IMAGES, image_id)
            elif wanted != image:
                tx.update(SWARM_IMAGES, wanted)

        view = self._store.view()
        await self._store.update_each(
            [image.id for image in view.all(SWARM_IMAGES) if desired(view, image) != image], write
        )

    def _start_copies(self, group: asyncio.TaskGroup) -> None:
        view, now_s = self._store.view(), self._clock.monotonic()
        self._retry_at_s = {image_id: at_s for image_id, at_s in self._retry_at_s.items() if at_s > now_s}
        for image in sorted(view.all(SWARM_IMAGES), key=lambda image: -image.pushed_at):
            if len(self._copying) >= MAX_COPIES_AT_ONCE:
                return
            if image.stack in self._copying or image.id in self._retry_at_s:
                continue
            if nodes := sorted(plan.new_holders(view, image), key=lambda node: self._failed_at_s.get(node.id, 0.0)):
                self._copying[image.stack] = image.id
                group.create_task(self._add_holder(image, nodes[: plan.MAX_ATTEMPTS]))

    async def _add_holder(self, image: SwarmImage, nodes: list[Node]) -> None:
        problems = []
        try:
            for node in nodes:
                if not (problem := await self._copy_to(node, image)):
                    return
                problems.append(problem)
            self._retry_at_s[image.id] = self._clock.monotonic() + RETRY_DELAY_S
            await self._change(image, lambda _: {"new_holder": "", "problem": problems[0][:MAX_PROBLEM_LENGTH]})
        finally:
            del self._copying[image.stack]
            self._copy_ended.set()

    async def _copy_to(self, node: Node, image: SwarmImage) -> str:
        """Copy an image to a node and record that the node holds it. Return why that failed, or "" on success."""
        await self._change(image, lambda _: {"new_holder": node.id})
        try:
            await self._hold(node.id, image)
        except SwarmError as error:
            _log.warning("swarm_image_copy_failed", image=image.id, node=node.name, reason=error.message)
            self._failed_at_s[node.id] = self._clock.monotonic()
            return f"a copy failed: {error.message}"  # the message names the node
        _log.info("swarm_image_copied", image=image.id, node=node.name)
        self._failed_at_s.pop(node.id, None)
        await self._change(
            image,
            lambda stored: {
                "holders": tuple(dict.fromkeys((*stored.holders, node.id))),
                "new_holder": "",
                "problem": "",
            },
        )
        return ""

    async def _change(self, image: SwarmImage, fields: Callable[[SwarmImage], dict[str, Any]]) -> None:
        def write(tx: Transaction) -> None:
            stored = tx.get(SWARM_IMAGES, image.id)
            # The image may have been removed meanwhile, and a new upload of it may have started.
            if stored is not None and stored.is_complete:
                tx.update(SWARM_IMAGES, replace(stored, **fields(stored)))

        await self._store.update(write)
