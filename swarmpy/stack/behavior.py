"""One line about each service: what is kept, whether it fails over, and what an update does. Pure.

Nothing is decided here. Each part reports the answer of the code that owns its question, and names the key that
changes that answer.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Final, NamedTuple

from swarmpy.model.image_volumes import can_keep_volumes, unnamed_data_paths
from swarmpy.model.mounts import is_per_task, local_mounts, normalize_path, writable_mounts
from swarmpy.model.node import Node
from swarmpy.model.payloads import writable_archives
from swarmpy.model.service import Service
from swarmpy.model.shared_volumes import can_run_on, shareable_mounts, sharing_services
from swarmpy.model.spec import ServiceSpec
from swarmpy.model.states import FailureAction, VolumeAffinity, enum_name
from swarmpy.model.swarm_image import is_swarm_image
from swarmpy.spec_diff.equivalence import IMAGE_LABEL
from swarmpy.stack.pull_policy import PullPolicy, keeps_digest
from swarmpy.stack.warning_format import join_words

_UNKNOWN_VOLUMES: Final = "any VOLUME that the node finds"
_ON_FAILURE: Final = {
    FailureAction.PAUSE: "pauses",
    FailureAction.CONTINUE: "continues",
    FailureAction.ROLLBACK: "rolls back",
}


class ServiceBehavior(NamedTuple):
    """The parts of a service's line. `update` is empty for a job whose image has no tag to follow."""

    name: str
    data: str
    failover: str
    update: str

    def __str__(self) -> str:
        return f"{self.name}: {'; '.join(filter(None, (self.data, self.failover, self.update)))}"

    def as_document(self) -> dict[str, str]:
        return {"Name": self.name, "Data": self.data, "Failover": self.failover, "Update": self.update}


def describe_service(
    service: Service,
    stack: Sequence[Service],
    nodes: Collection[Node],
    pull_policy: PullPolicy,
    declared: Collection[str] | None,
) -> ServiceBehavior:
    """Return the behavior of a service, which need not be stored.

    Args:
        stack: all services of its stack, including this one.
        declared: the `VOLUME` paths of its image; None if they are unknown.
    """
    data, update = ", ".join(_data(service, declared)), ", ".join(_update(service, pull_policy))
    return ServiceBehavior(service.name, data, _failover(service, stack, nodes), update)


def _data(service: Service, declared: Collection[str] | None) -> Iterator[str]:
    spec = service.effective_spec
    kept = sorted({normalize_path(mount.target) for mount in writable_mounts(spec.task) if not is_per_task(mount)})
    is_pending = declared is None and can_keep_volumes(service.spec)
    yield f"keeps {join_words([*kept, _UNKNOWN_VOLUMES] if is_pending else kept or ['no data'])} (volumes)"
    if sent := writable_archives(spec.task.container):
        yield f"each task gets a fresh copy of {join_words(sorted(sent))}"
    if can_keep_volumes(service.spec):
        return
    if fresh := [path for path in unnamed_data_paths(service.spec.task, declared or ()) if path not in kept]:
        yield f"{join_words(fresh)} {'is' if len(fresh) == 1 else 'are'} fresh in each task {_why_fresh(service.spec)}"
    elif declared is None:
        yield f"any VOLUME of its image is fresh in each task {_why_fresh(service.spec)}"


def _why_fresh(spec: ServiceSpec) -> str:
    if spec.mode.kind.is_job:
        return "of a job"
    if spec.task.placement.volume_affinity is VolumeAffinity.NONE:
        return "with volume_affinity: none"
    return f"because its tasks overlap ({'update.canary' if spec.release.has_canary else 'update_config.order'})"


def _failover(service: Service, stack: Sequence[Service], nodes: Collection[Node]) -> str:
    spec = service.effective_spec
    if spec.mode.kind.is_global:
        return "runs on each node (mode)"
    groups = sharing_services([one.spec for one in stack]) if service.has_safe_defaults else []
    group = next((one for one in groups if service.spec in one.specs), None)
    members = [service] if group is None else [one for one in stack if one.spec in group.specs]
    if sum(all(can_run_on(one.spec, node) for one in members) for node in nodes) <= 1:
        is_constrained = len(nodes) > 1 and any(one.spec.task.placement.constraints for one in members)
        return "has no other node to fail over to" + (" (placement)" if is_constrained else "")
    shared = () if group is None else group.volumes
    writers = [one for one in members if _writes_to(one.spec, shared)]
    holders = [one for one in members if _waits(one) or (one in writers and not _may_leave(one.spec))]
    if not holders and spec.at_most_one:
        return "fails over only once its node is known to be off (at_most_one)"
    if not holders:
        without = bool(writers or local_mounts(spec.task))
        return "fails over without its local data (or set volume_affinity: require)" if without else "fails over"
    if group is None:
        return "does not fail over (or set volume_affinity: prefer)"
    own = [volume for volume in shared if volume in shareable_mounts(spec.task)]
    if any(one.spec.mode.kind.is_job for one in holders):  # no setting would make a job fill another copy
        return f"does not fail over, since it shares {join_words(own)} (or set volume_affinity: none)"
    where = "" if holders == [service] else f" on {join_words([one.name for one in holders])}"
    return f"does not fail over, since it shares {join_words(own)} (or set volume_affinity: prefer{where})"


def _waits(service: Service) -> bool:
    return any(map(service.waits_for, local_mounts(service.effective_spec.task)))


def _writes_to(spec: ServiceSpec, volumes: Collection[str]) -> bool:
    return any(mount.source in volumes for mount in writable_mounts(spec.task))


def _may_leave(spec: ServiceSpec) -> bool:
    return spec.task.placement.volume_affinity is VolumeAffinity.PREFER and not spec.mode.kind.is_job


def _update(service: Service, pull_policy: PullPolicy) -> Iterator[str]:
    spec = service.effective_spec
    if not spec.mode.kind.is_job:
        order = "starts with canaries" if spec.release.has_canary else f"is {enum_name(spec.update.order)}"
        exception = " unless its image is new" if service.pauses_for_new_image else ""
        yield f"an update {order} and {_ON_FAILURE[spec.update.failure_action]} on failure{exception} (update_config)"
    image = spec.task.container.image
    tag = spec.labels.get(IMAGE_LABEL, "")
    if tag and "@" not in tag and not is_swarm_image(image):
        has_data = bool(writable_mounts(spec.task))
        stays = keeps_digest(tag, pull_policy, has_data=has_data, has_safe_defaults=service.has_safe_defaults)
        yield f"the image {'stays' if stays else 'follows its tag'} (pull_policy)"
