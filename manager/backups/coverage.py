"""What is backed up: the volumes that services' policies cover, where each one is, and the swarm's state. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from msgspec import structs

from swarmpy.manager.backups.targets import all_targets, find_target, missing_target
from swarmpy.manager.policy import remedies
from swarmpy.manager.store.tables import BACKUPS, NODES, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.location import claims_by, locate, newest_first
from swarmpy.manager.volumes.users import claimed_mount
from swarmpy.model.deploys.protection import backup_interval_s
from swarmpy.model.spec.backup_policy import BackupMode, BackupPolicy
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import TaskState
from swarmpy.model.storage.backup import barred_status_id, swarm_status_id
from swarmpy.model.storage.backup_target import BackupTarget, Ownership
from swarmpy.model.storage.image_volumes import is_image_volume
from swarmpy.model.storage.mounts import normalize_path
from swarmpy.model.storage.volume import OWNER_LABEL
from swarmpy.model.storage.volume_claim import VolumeClaim
from swarmpy.model.workload.service import Service


@dataclass(frozen=True, slots=True)
class BackupSubject:
    """A volume that is to be backed up, or the swarm's state if `claim` is None.

    Attributes:
        id: the id of its `BackupStatus`.
        problem: why the settings allow no backup, with the fix.
        stacks: the stacks of all services that back up the volume.
    """

    id: str
    policy: BackupPolicy
    target: BackupTarget | None
    service: Service | None = None
    claim: VolumeClaim | None = None
    problem: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    stacks: frozenset[str] = frozenset()

    @property
    def is_confined(self) -> bool:
        """Whether the service is confined to its own stack's volumes, because a user with the deployer role made it.

        Such a service may use this volume only because the volume's name starts with the stack's name.
        """
        return OWNER_LABEL in self.labels

    @property
    def service_name(self) -> str:
        return "" if self.service is None else self.service.name


def coverage(view: StoreView) -> dict[str, BackupSubject]:
    """Return everything that is to be backed up, by id."""
    by_volume: dict[str, list[BackupSubject]] = {}
    for service in sorted(
        (service for service in view.all(SERVICES) if service.spec.backup), key=lambda service: service.name
    ):
        for volume in _covered_volumes(view, service):
            by_volume.setdefault(volume.id, []).append(volume)
    volumes = (_barred_if_foreign(view, subject) for subject in _one_for_each_volume(by_volume.values()))
    covered = {volume.id: volume for volume in volumes}
    for target in all_targets(view):
        if target.is_read_only and target.ownership in (Ownership.OWN, Ownership.FOREIGN):
            continue  # an admin has chosen to make this target read-only
        own_keep_s = BackupPolicy().keep_s if target.state_keep_s is None else target.state_keep_s
        # Keep state backups as long as any volume backup, since restoring an old volume may need the service specs from
        # that time.
        keeps = [own_keep_s, *(subject.policy.keep_s for subject in covered.values() if subject.target is target)]
        status_id = swarm_status_id(target.name)
        covered[status_id] = BackupSubject(
            status_id, BackupPolicy(keep_s=_longest(keeps)), target, problem=target.write_problem
        )
    return covered


def is_named_after(volume: str, stack: str) -> bool:
    """Return whether a volume's name has a stack's prefix. `app_us_data` matches both `app` and `app_us`."""
    return bool(stack) and volume.startswith(f"{stack}_")


def foreign_repository_problem(volume: str, owner: str, target: str) -> str:
    """Return why a volume is not backed up. `owner` is empty if it is not known."""
    whose = f"belong to stack {owner}" if owner else "may belong to another stack"
    return (
        f"the backups under this name in {target} {whose}: give the volume another name or, if it is the same data, "
        f"have an admin run `swarmpy backup accept {volume}`"
    )


def _barred_if_foreign(view: StoreView, covered: BackupSubject) -> BackupSubject:
    """Block a volume's backups if another stack has made backups under the same volume name.

    The volume then gets a separate status with a problem, so the other stack's status and backups stay untouched.
    """
    status, service, target = view.get(BACKUPS, covered.id), covered.service, covered.target
    if status is None or status.latest is None or service is None or target is None or status.target != target.name:
        return covered
    is_contested = is_named_after(status.volume, status.stack) or covered.is_confined
    if status.stack in covered.stacks or not (is_contested and is_named_after(status.volume, service.stack)):
        return covered
    problem = foreign_repository_problem(status.volume, status.stack, target.name)
    return replace(covered, id=barred_status_id(status.volume, service.stack), problem=problem)


def data_in_use(view: StoreView, service: Service) -> dict[VolumeClaim, Mount]:
    """Return where each replica's newest data is, as a map from volume claim to mount, ordered by replica slot.

    A claim records which node has a replica's data in one volume or directory. Replicas that were removed by scaling
    down are left out, since their data no longer changes. They are included only if the service has no replicas left.
    """
    name = service.name.casefold()
    if not (claimed := {claim.slot for claim in claims_by(view, "service", name)}):
        return {}
    slots = {task.slot for task in view.find(TASKS, "service_id", service.id) if task.desired_state < TaskState.REMOVE}
    locations = (location for slot in slots or claimed for location in locate(view, name, slot).values())
    # If a replica's volume is now on a file server, its newest claim says that it has no local data (`is_void`). Use
    # that claim, not an older local one.
    claims = filter(
        None, (location.history[0] if slots and location.history[0].is_void else location.own for location in locations)
    )
    newest = {(claim.slot if slots else 0, claim.source): claim for claim in reversed(newest_first(claims))}
    by_slot = sorted(newest.values(), key=lambda claim: (claim.slot, claim.source))
    return {claim: mount for claim in by_slot if (mount := claimed_mount(view, claim))}


def _one_for_each_volume(candidates: Collection[Sequence[BackupSubject]]) -> Iterator[BackupSubject]:
    """Yield one backup subject for each volume, given one candidate for each service that writes to the volume.

    The best policy is chosen, with the longest retention. A replica's volumes are saved with one policy, so the
    retention of a shared volume extends to the replica's other volumes.
    """
    keeps: dict[str, list[float]] = {}
    for sharing in candidates:
        for subject in sharing:
            keeps.setdefault(subject.service_name, []).extend(other.policy.keep_s for other in sharing)
    for sharing in candidates:
        chosen = min(sharing, key=_rank) if len(sharing) > 1 else sharing[0]
        if len({subject.claim and subject.claim.node_id for subject in sharing}) > 1:
            services = " and ".join(subject.service_name for subject in sharing)
            fix = "give each its own volume, or keep them on one node"
            chosen = replace(chosen, problem=f"{services} have different data under this name, on several nodes: {fix}")
        policy = structs.replace(chosen.policy, keep_s=_longest(keeps[chosen.service_name]))
        yield replace(
            chosen, policy=policy, stacks=frozenset(subject.service.stack for subject in sharing if subject.service)
        )


def _rank(covered: BackupSubject) -> tuple[bool, bool, float]:
    """Return a sort key that puts the best backup policy first.

    A working policy is best, then a policy that saves all files instead of a dump, then the most frequent policy.
    """
    return bool(covered.problem), covered.policy.mode is BackupMode.DUMP, backup_interval_s(covered.policy)


def _longest(keeps_s: Collection[float]) -> float:
    return max(keeps_s) if all(keeps_s) else 0.0  # 0 stands for forever


def _covered_volumes(view: StoreView, service: Service) -> Iterator[BackupSubject]:
    policy = service.spec.backup
    assert policy is not None
    target = find_target(view, policy.target)
    mounts = data_in_use(view, service)
    by_volume: dict[str, list[VolumeClaim]] = {}
    for claim, mount in mounts.items():
        # A dump backs up only the named volume, not the volumes that the image declares.
        is_outside_dump = policy.mode is BackupMode.DUMP and is_image_volume(mount)
        if not claim.is_directory and not mount.driver_options and not is_outside_dump:
            by_volume.setdefault(claim.source, []).append(claim)
    for name, claims in by_volume.items():
        labels = {key: value for key, value in mounts[claims[0]].labels.items() if "{{" not in value}
        problem = _problem(view, policy, target, claims) or _dump_problem(service, policy, mounts[claims[0]])
        yield BackupSubject(name, policy, target, service, claims[0], problem, labels)


def _dump_problem(service: Service, policy: BackupPolicy, dumped: Mount) -> str:
    """Return why a dump could not be restored, or an empty string if it could.

    A dump is loaded into the named volume, so it cannot restore a volume that is mounted inside that one
    because the image declares it with `VOLUME`.
    """
    below = f"{normalize_path(dumped.target)}/"
    for mount in filter(is_image_volume, service.effective_spec.task.container.mounts):
        if policy.mode is BackupMode.DUMP and mount.target.startswith(below):
            return (
                f"a dump could not be restored, because {mount.target} is the volume {mount.source}: mount that there "
                f"by name instead of {dumped.source}, or use the mode pause"
            )
    return ""


def _problem(view: StoreView, policy: BackupPolicy, target: BackupTarget | None, claims: Sequence[VolumeClaim]) -> str:
    if target is None:
        return missing_target(policy.target)
    if target.is_read_only:
        return target.write_problem
    if len({claim.node_id for claim in claims}) > 1:
        nodes = ", ".join(sorted({claim.node_name for claim in claims}))
        return (
            f"the replicas have different data under this name (on {nodes}): put {{{{.Task.Slot}}}} in the volume's "
            "name, or keep the replicas on one node"
        )
    if claims[0].is_missing:
        restore = remedies.restore_volumes([claims[0].source]).quoted
        return f"node {claims[0].node_name} no longer has the volume's data: mount its disk again, or run {restore}"
    node = view.get(NODES, claims[0].node_id)
    return "" if node is None else node.outdated_message
