"""The issue of a service whose swarm images have too few copies. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import new_issue
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.policy.swarm_images import can_hold, holders, image_uses, ready_holders
from swarmpy.manager.store.tables import NODES, SERVICES, SWARM_IMAGES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity
from swarmpy.model.spec.swarm_image import COPIES, SwarmImage
from swarmpy.model.workload.service import Service


def image_issues(observed: Observations) -> Iterator[ClusterIssue]:
    """Yield an issue for each service that uses an image that is stored in the swarm on too few nodes.

    If a service has several such images, the issue names the worst-affected image. A swarm of one node needs only one
    copy.
    """
    view = observed.view
    images = view.all(SWARM_IMAGES)
    wanted = min(COPIES, max(1, sum(map(can_hold, view.all(NODES))))) if images else 0
    short = [image for image in images if len(ready_holders(view, image)) < wanted]
    uses = image_uses(view) if short else {}
    found = sorted(
        ((use, image) for image in short for use in uses.get(image.id, ())),
        key=lambda pair: (bool(ready_holders(view, pair[1])), not pair[0].is_current, pair[1].id),
    )
    worst = {use.service: (use, image) for use, image in reversed(found)}
    for name, (use, image) in worst.items():
        for service in view.find(SERVICES, "name", name):
            yield _issue(view, service, image, is_current=use.is_current)


def _issue(view: StoreView, service: Service, image: SwarmImage, *, is_current: bool) -> ClusterIssue:
    ready = [node.name for node in ready_holders(view, image)]
    down = [node.name for node in holders(view, image) if node.name not in ready]
    which = "its image" if is_current else "the image of an earlier version"
    causes = [f"{image.id} is only on node {ready[0]}" if ready else f"no node that is up holds {image.id}"]
    causes += [f"its holder {name} is down" for name in down]
    if (image.new_holder or image.problem) and (ready or not down):
        causes.append(image.problem or "another node is fetching a copy")
    other_fix = "have another node up, with free disk space" if ready else "upload the image again"
    if not ready and not is_current:
        other_fix = f"give up that version with `swarmpy image rm --swarm --force {image.id}`"
    summary = f"has {'only one' if ready else 'no'} copy of {which}"
    found = IssueAdvice("; ".join(causes), f"bring back node {down[0]}, or {other_fix}" if down else other_fix)
    severity = Severity.CRITICAL if is_current and not ready else Severity.WARNING
    return new_issue(Condition.IMAGE_COPIES_MISSING, service, summary, found, severity)
