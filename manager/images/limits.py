"""The checks of a new swarm image against its stack's limits and the nodes, and of a spec against the images. Pure."""

from __future__ import annotations

from typing import Final

from swarmpy.errors import Code, SwarmError, invalid, not_found, precondition
from swarmpy.manager.store.tables import NODES, SWARM_IMAGES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.spec.swarm_image import SwarmImage, is_swarm_image, stored_bytes
from swarmpy.registry.platforms import Platform, normalize_platform, rank_platform
from swarmpy.util.units import human_bytes

MAX_IMAGES_PER_STACK: Final = 500
_HOW_TO_FREE: Final = "remove some with `swarmpy image rm --swarm`"


def check_stack_limits(view: StoreView, image: SwarmImage, quota_bytes: int) -> None:
    """Raise unless a stack has capacity for one more image. Unfinished uploads count; a quota of 0 is unlimited."""
    images = view.find(SWARM_IMAGES, "stack", image.stack)
    owner = f"stack {image.stack}" if image.stack else "the services outside stacks"
    if sum(other.is_part == image.is_part for other in images) >= MAX_IMAGES_PER_STACK:
        raise SwarmError(
            Code.RESOURCE_EXHAUSTED, f"the swarm already has {len(images)} images of {owner}: {_HOW_TO_FREE}"
        )
    if quota_bytes and (total_bytes := stored_bytes([*images, image])) > quota_bytes:
        raise SwarmError(
            Code.PERMISSION_DENIED,
            f"the images of {owner} would take {human_bytes(total_bytes)}, which exceeds the quota "
            f"images={human_bytes(quota_bytes)}: {_HOW_TO_FREE}, or ask an admin for a higher `--quota`",
        )


def check_platforms(view: StoreView, image: SwarmImage) -> None:
    """Raise FAILED_PRECONDITION if no node could run an image."""
    described = (node.description.platform for node in view.all(NODES))
    machines = {normalize_platform(platform.os, platform.arch) for platform in described if platform.arch}
    offers = [Platform(*text.split("/", 2)) for text in image.platforms if "/" in text]
    if machines and offers and all(rank_platform(machine, offer) is None for machine in machines for offer in offers):
        needed = ",".join(sorted(map(str, machines)))
        raise precondition(
            f"image {image.name} is built for {', '.join(image.platforms)}, but the nodes are {needed}: build or pull "
            f"it with `--platform {needed}`"
        )


def check_image_exists(view: StoreView, reference: str) -> None:
    """Raise if a spec names a swarm image that has not been uploaded completely."""
    if not is_swarm_image(reference):
        return
    if "@" not in reference:
        raise invalid(
            f"{reference} is a swarm image, which is named by its digest: see `swarmpy image ls --swarm --no-trunc`"
        )
    image = view.get(SWARM_IMAGES, reference)
    if image is None or not image.is_complete or image.is_part:
        raise not_found(
            f"the swarm has no image {reference}: upload it with `swarmpy stack deploy --build` or `swarmpy image push "
            "--swarm`"
        )
