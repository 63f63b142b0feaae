"""Decisions about swarm images: where copies go, which are surplus, who may read them, and when they expire. Pure.

A copy is added before another is given up. Here node `a` is drained, and later `b` fails:

    holders   a         b      c      next step
    a b       drained   up     up     c fetches a copy, from a or b
    a b c     drained   up     up     a is surplus, and deletes its copy after its next report
    b c       drained   down   up     a fetches a copy: a drained node is better than none
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Mapping
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.policy.swarm_images import can_hold, has_task_with, holders, nodes_with_tasks, ready_holders
from swarmpy.manager.store.tables import BACKUP_TARGETS, NODES, SWARM_IMAGES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.swarm_image import COPIES, SwarmImage
from swarmpy.model.states import NodeRole

NEW_IMAGE_GRACE_S: Final = 24 * 3600.0
"""How long an unfinished upload, or an image that no service has used yet, is kept."""
UNUSED_GRACE_S: Final = 3600.0
"""How long an image is kept after the last version that needed it is gone."""
MAX_ATTEMPTS: Final = 3
"""How many nodes are tried, one after another, to find a node that can store a new copy of an image."""


def rank_nodes(view: StoreView, image: SwarmImage) -> list[Node]:
    """Return the nodes that could take a copy now, best first. The best already have most of the image's layers."""
    running, sizes = nodes_with_tasks(view), {layer.digest: layer.size_bytes for layer in image.layers}
    shared: defaultdict[str, set[str]] = defaultdict(set)
    stack_images = view.find(SWARM_IMAGES, "stack", image.stack)
    for other in stack_images:
        digests = sizes.keys() & {layer.digest for layer in other.layers}
        for node_id in (*other.holders, other.upload_node, *running.get(other.id, ())):
            shared[node_id] |= digests
    held = Counter(node_id for other in view.all(SWARM_IMAGES) for node_id in other.holders)
    with_stack = {node_id for other in stack_images for node_id in other.holders}

    def rank(node: Node) -> tuple[bool, bool, int, bool, bool, int, str]:
        shared_bytes = sum(sizes[digest] for digest in shared[node.id])
        is_leaving, is_manager = node.is_drained or node.is_cordoned, node.role is NodeRole.MANAGER
        is_resumed = node.id == image.upload_node
        return not is_resumed, is_leaving, -shared_bytes, node.id not in with_stack, is_manager, held[node.id], node.id

    # An outdated node keeps its copies and serves them, but may be unable to verify a new one.
    return sorted(
        (node for node in view.all(NODES) if _is_candidate(node) and not node.description.is_outdated), key=rank
    )


def new_holders(view: StoreView, image: SwarmImage) -> list[Node]:
    """Return the nodes that could store one more copy of an image, best first.

    The list is empty if the image has enough copies, or there is nothing to copy from.
    """
    ready = ready_holders(view, image)
    if not image.is_complete or sum(not node.is_drained for node in ready) >= COPIES:
        return []
    if not (ready or view.all(BACKUP_TARGETS) or any(map(_is_candidate, _nodes_running(view, image)))):
        return []

    def helps(node: Node) -> bool:
        return _is_candidate(node) and node.id not in image.holders and (len(ready) < COPIES or not node.is_drained)

    return list(filter(helps, rank_nodes(view, image))) if any(map(helps, view.all(NODES))) else []


def reconciled(
    view: StoreView, image: SwarmImage, *, is_used: bool, now_s: float, jumped_at: float = 0.0
) -> SwarmImage | None:
    """Return an image with its expiry updated and its removed or surplus holders dropped; None if it has expired."""
    expires_at = 0.0 if is_used else image.expires_at or now_s + UNUSED_GRACE_S
    if expires_at and max(expires_at, jumped_at and jumped_at + UNUSED_GRACE_S) <= now_s:
        return None
    kept = holders(view, image)
    settled = [node for node in kept if node.is_ready and not node.is_drained]
    if len(settled) >= COPIES:
        kept, image = settled[:COPIES], replace(image, problem="")
    return replace(image, holders=tuple(node.id for node in kept), expires_at=expires_at)


def known_layers(view: StoreView, image: SwarmImage) -> set[str]:
    """Return the digests of an image's layers that are in a verified image of the same stack, with the same diff ID.

    Any other layer must be uploaded and verified, even if a node has it: knowing a digest gives no right to a layer.
    """
    verified = (other for other in view.find(SWARM_IMAGES, "stack", image.stack) if other.is_verified)
    proven = {(layer.digest, layer.size_bytes, layer.diff_id) for other in verified for layer in other.layers}
    return {layer.digest for layer in image.layers if (layer.digest, layer.size_bytes, layer.diff_id) in proven}


def parts_of(view: StoreView, image: SwarmImage) -> list[SwarmImage]:
    """Return the stored partial uploads whose layers all belong to an image."""
    digests = {layer.digest for layer in image.layers}
    return [part for part in _parts(view, image.stack) if digests.issuperset(layer.digest for layer in part.layers)]


def abandoned_parts(view: StoreView, image: SwarmImage) -> list[SwarmImage]:
    """Return the partial uploads left over from other versions of an image. They count against the quota."""
    own = parts_of(view, image)
    return [part for part in _parts(view, image.stack) if part.name == image.name and part not in own]


def readable_digests(view: StoreView, image: SwarmImage, node_id: str) -> set[str] | None:
    """Return the blobs of an image that a node may fetch, or None if the node has no reason to fetch the image."""
    if not image.is_complete:
        return known_layers(view, image) if node_id == image.upload_node else None
    if node_id in _nodes_with_blobs(image) or has_task_with(view, node_id, image):
        return {blob.digest for blob in image.blobs}
    return None


def sources(view: StoreView, image: SwarmImage) -> list[Node]:
    """Return the nodes to fetch from: holders, nodes that run the image, and holders of images with common layers."""
    digests = {layer.digest for layer in image.layers}
    stack_images = sorted(view.find(SWARM_IMAGES, "stack", image.stack), key=lambda other: -other.pushed_at)
    related = (other for other in stack_images if any(layer.digest in digests for layer in other.layers))
    nodes = (
        *holders(view, image),
        *_nodes_running(view, image),
        *(n for other in related for n in holders(view, other)),
    )
    return list({node.id: node for node in nodes if not node.is_down and can_hold(node)}.values())


def after_report(view: StoreView, image: SwarmImage, node_id: str, digests: Collection[str]) -> SwarmImage:
    """Return an image with its holders updated, after a node has reported which blobs of the image's stack it has.

    A node listed as a holder may have lost its disk. An unlisted node that has rejoined may have the only copy.
    """
    has_all = all(blob.digest in digests for blob in image.blobs)
    if node_id in image.holders and not has_all:
        return replace(image, holders=tuple(holder for holder in image.holders if holder != node_id))
    if node_id not in image.holders and has_all and image.is_complete and not ready_holders(view, image):
        return replace(image, holders=(*image.holders, node_id))
    return image


def blobs_to_keep(view: StoreView, node_id: str) -> Mapping[str, set[str]]:
    """Return the digests that a node must keep, by stack."""
    kept: defaultdict[str, set[str]] = defaultdict(set)
    for image in view.all(SWARM_IMAGES):
        if node_id in _nodes_with_blobs(image):
            kept[image.stack].update(blob.digest for blob in image.blobs)
    return kept


def _parts(view: StoreView, stack: str) -> list[SwarmImage]:
    return [image for image in view.find(SWARM_IMAGES, "stack", stack) if image.is_part]


def _nodes_with_blobs(image: SwarmImage) -> tuple[str, ...]:
    return (*image.holders, image.upload_node, image.new_holder)


def _nodes_running(view: StoreView, image: SwarmImage) -> list[Node]:
    return [node for node_id in sorted(nodes_with_tasks(view).get(image.id, ())) if (node := view.get(NODES, node_id))]


def _is_candidate(node: Node) -> bool:
    return node.is_ready and can_hold(node)
