"""The last step of a restore: waits until the swarm has the images that its services need, and reports the others."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.cli.session import Session
from swarmpy.model.spec.swarm_image import SwarmImageStatus
from swarmpy.util.clock import SystemClock

if TYPE_CHECKING:
    from swarmpy.client import Client

POLL_INTERVAL_S: Final = 0.25
IDLE_TIMEOUT_S: Final = 60.0
"""How long to wait in total while no image is being copied. The time for `DOWN_AFTER_HEARTBEATS` is added."""
DOWN_AFTER_HEARTBEATS: Final = 15
"""How many heartbeat periods it can take to mark nodes as down.

An image is restored from a backup only once the nodes that stored it are marked down.
"""


async def wait_for_images(session: Session, client: Client) -> list[str]:
    """Wait for the images that services need.

    Return an error message for each image that neither a backup nor a node has provided.
    """
    missing, is_copying = await _missing_images(client)
    if not missing:
        return []
    session.echo("\nWaiting for the swarm's images...")
    clock, spec = session.clock or SystemClock(), (await client.cluster.get()).cluster.spec
    remaining_s = IDLE_TIMEOUT_S + DOWN_AFTER_HEARTBEATS * spec.heartbeat_period_s
    attempts = _RestoreAttempts()
    with session.if_interrupted("The swarm is restored, and keeps fetching its images: see `image ls --swarm`."):
        while remaining_s > 0 and not attempts.have_all_failed(missing):
            await clock.sleep(POLL_INTERVAL_S)
            remaining_s -= 0 if is_copying else POLL_INTERVAL_S
            missing, is_copying = await _missing_images(client)
    if not missing:
        session.echo("The images of all services are back.")
    return [_describe(status) for status in missing]


async def _missing_images(client: Client) -> tuple[list[SwarmImageStatus], bool]:
    """Return the needed images that no connected node holds, and whether any image is being copied."""
    statuses = await client.swarm_images.list()
    connected = {node.id for node in await client.nodes.list() if node.is_ready}
    missing = [
        status
        for status in statuses
        if (status.users or status.earlier_users) and connected.isdisjoint(status.image.holders)
    ]
    return missing, any(status.image.new_holder for status in statuses)


class _RestoreAttempts:
    """Detects when the attempts to restore the missing images have failed.

    An attempt counts only if it began during this wait, after the nodes that held the image were marked down. An
    older error in the image's `problem` field proves nothing. It may have been restored with the swarm's state, or come
    from an attempt that used outdated credentials or did not look in the backups.
    """

    def __init__(self) -> None:
        self._first_idle_versions: dict[str, int] = {}

    def have_all_failed(self, missing: Sequence[SwarmImageStatus]) -> bool:
        idle = [status.image for status in missing if not status.ready_holders and not status.image.new_holder]
        for image in idle:
            self._first_idle_versions.setdefault(image.id, image.version)
        failed = [image for image in idle if image.problem and image.version > self._first_idle_versions[image.id]]
        return len(failed) == len(missing)


def _describe(status: SwarmImageStatus) -> str:
    effect = "start" if status.users else "roll back"
    cause = status.image.problem or "no node that holds it has connected, and none has fetched it from a backup"
    return (
        f"the swarm was restored without the image {status.image.id}, so "
        f"{', '.join(status.users or status.earlier_users)} cannot {effect} ({cause}): bring back a node that holds "
        "it, or upload it again with `stack deploy --build` or `image push --swarm`. If its digest changes, "
        "deploy its stack again"
    )
