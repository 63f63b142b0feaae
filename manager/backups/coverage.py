"""What is backed up: the volumes and directories that services' policies cover, and the swarm's state. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from msgspec import structs

from swarmpy.manager.backups.targets import all_targets, find_target, missing_target
from swarmpy.manager.policy import remedies
from swarmpy.manager.policy.primaries import primary_task
from swarmpy.manager.store.tables import BACKUPS, NODES, SERVICES
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.users import is_away
from swarmpy.manager.volumes.written_data import WrittenData, written_data
from swarmpy.model.spec.backup_policy import BackupMode, BackupPolicy
from swarmpy.model.storage.backup import (
    MAX_UNNAMED_BYTES,
    BackupSource,
    BackupStatus,
    barred_status_id,
    swarm_status_id,
)
from swarmpy.model.storage.backup_scope import copy_backup_name, dumped_mounts, is_dumped_cluster, names_mount
from swarmpy.model.storage.backup_target import BackupTarget, Ownership
from swarmpy.model.storage.changes.protection import backup_interval_s
from swarmpy.model.storage.dump_commands import dump_commands
from swarmpy.model.storage.mount_records import MountRecord, Origin
from swarmpy.model.storage.volume import OWNER_LABEL
from swarmpy.model.storage.volume_claim import VolumeClaim
from swarmpy.model.workload.service import Service


@dataclass(frozen=True, slots=True)
class BackupSubject:
    """A volume or directory that is to be backed up, or the swarm's state if `claim` is None.

    Attributes:
        id: the id of its `BackupStatus`.
        problem: why the settings allow no backup, with the fix.
        stacks: the stacks of all services that back up the volume.
        name: the name of its backups, which is also `id` unless another stack owns them.
        source: the volume's name, or the directory's path.
        is_copy: other nodes have their own copies of the source, with separate backups.
        exclude: the patterns of the files to leave out.
        is_dumped: a dump is saved instead of the files.
        is_included: the policy names the source, so that it is saved whatever its size.
        record: the service's mount of the source.
    """

    id: str
    policy: BackupPolicy
    target: BackupTarget | None
    service: Service | None = None
    claim: VolumeClaim | None = None
    problem: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    stacks: frozenset[str] = frozenset()
    name: str = ""
    source: str = ""
    is_copy: bool = False
    exclude: tuple[str, ...] = ()
    is_dumped: bool = False
    is_included: bool = False
    record: MountRecord | None = None

    def on_node(self, status: BackupStatus) -> BackupSource:
        """Return what the node is to save. A directory that has a backup is saved however much it grows."""
        is_limited = self.source.startswith("/") and not (self.is_included or self.is_dumped or status.latest)
        max_bytes = MAX_UNNAMED_BYTES if is_limited else 0
        return BackupSource(path=self.source, exclude=self.exclude, max_bytes=max_bytes, is_dumped=self.is_dumped)

    @property
    def policy_on_node(self) -> BackupPolicy:
        """The policy that the node applies, which has the dump command also if that is built in."""
        commands = dump_commands(self.service.spec) if self.service else None
        return structs.replace(self.policy, dump_command=commands.dump) if commands else self.policy

    @property
    def is_cluster(self) -> bool:
        """Whether this is the dump of a cluster. `claim` and `source` are then its primary's, if it has one."""
        return self.is_dumped and self.service is not None and is_dumped_cluster(self.service.spec)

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
        for volume in covered_volumes(view, service):
            by_volume.setdefault(volume.id, []).append(volume)
    candidates = [sharing for subjects in by_volume.values() for sharing in _by_copy(_unless_clashing(subjects))]
    volumes = (_barred_if_foreign(view, subject) for subject in _one_for_each_volume(candidates))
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


def _unless_clashing(subjects: Sequence[BackupSubject]) -> Sequence[BackupSubject]:
    """Return the candidates for one name, with a problem if it names both a cluster's dumps and a volume."""
    if len(subjects) == 1 or not any(subject.is_cluster for subject in subjects):
        return subjects
    problem = f"a volume and a cluster are both named {subjects[0].name}, so neither is backed up: rename one of them"
    return [replace(subjects[0], problem=problem)]


def _by_copy(subjects: Sequence[BackupSubject]) -> Iterator[list[BackupSubject]]:
    """Group the candidates for one name by node, and give each node's copy a name of its own if there are several."""
    claims = {subject.claim.node_id: subject.claim for subject in subjects if subject.claim}
    is_global = any(subject.claim and not subject.claim.slot for subject in subjects)
    if len(claims) == 1 and not is_global:
        yield list(subjects)
        return
    namesakes = Counter(claim.node_name for claim in claims.values())
    for node_id, claim in claims.items():
        name = copy_backup_name(subjects[0].name, claim.node_name if namesakes[claim.node_name] == 1 else node_id)
        here = [subject for subject in subjects if subject.claim and subject.claim.node_id == node_id]
        yield [replace(subject, id=name, name=name, is_copy=True) for subject in here]


def _one_for_each_volume(candidates: Collection[Sequence[BackupSubject]]) -> Iterator[BackupSubject]:
    """Yield one backup subject for each volume, given one candidate for each service that writes to the volume.

    The best policy is chosen, with the longest retention. A replica's volumes are saved with one policy, so the
    retention of a shared volume extends to the replica's other volumes. A file is left out only if every policy
    excludes it.
    """
    keeps: dict[str, list[float]] = {}
    for sharing in candidates:
        for service_name in {subject.service_name for subject in sharing}:
            keeps.setdefault(service_name, []).extend({other.policy.keep_s for other in sharing})
    for sharing in candidates:
        chosen = min(sharing, key=_rank) if len(sharing) > 1 else sharing[0]
        exclude = tuple(pattern for pattern in chosen.exclude if all(pattern in other.exclude for other in sharing))
        chosen = replace(chosen, exclude=exclude, is_included=any(subject.is_included for subject in sharing))
        policy = structs.replace(chosen.policy, keep_s=_longest(keeps[chosen.service_name]))
        yield replace(
            chosen, policy=policy, stacks=frozenset(subject.service.stack for subject in sharing if subject.service)
        )


def _rank(covered: BackupSubject) -> tuple[bool, bool, float]:
    """Return a sort key that puts the best backup policy first.

    A working policy is best, then a policy that saves all files instead of a dump, then the most frequent policy.
    """
    return bool(covered.problem), covered.is_dumped, backup_interval_s(covered.policy)


def _longest(keeps_s: Collection[float]) -> float:
    return max(keeps_s) if all(keeps_s) else 0.0  # 0 stands for forever


def covered_volumes(view: StoreView, service: Service) -> Iterator[BackupSubject]:
    """Yield what one service's policy covers, before it is merged with the policies of other services."""
    if (policy := service.spec.backup) is None:
        return
    target = find_target(view, policy.target)
    spec, seen = service.effective_spec, set[tuple[str, str]]()
    dumped = {record.source for record in dumped_mounts(spec)} if policy.mode is BackupMode.DUMP else set()
    for data in _with_one_member(view, service, list(written_data(view, service))):
        claim, record = data.claim, data.record
        # The volumes that an image declares hold the database that the dump stands for.
        is_in_dump = policy.mode is BackupMode.DUMP and record.origin is Origin.IMAGE
        if data.omission or is_in_dump or (data.name, claim.node_id) in seen:
            continue
        seen.add((data.name, claim.node_id))
        is_dumped = record.source in dumped
        yield BackupSubject(
            data.name,
            policy,
            target,
            service,
            claim,
            _problem(view, policy, target, data) or (_dump_problem(service, dumped, record) if is_dumped else ""),
            record.fixed_labels,
            name=data.name,
            source=data.source,
            exclude=data.exclude,
            is_dumped=is_dumped,
            is_included=any(names_mount(entry, spec, record) for entry in policy.include),
            record=record,
        )


def _with_one_member(view: StoreView, service: Service, written: Sequence[WrittenData]) -> Sequence[WrittenData]:
    """Leave out the volumes of a cluster's members, except the primary's or, without a primary, one that is intact."""
    members = [data for data in written if data.name == service.name] if is_dumped_cluster(service.spec) else []
    if not members:
        return written
    primary = primary_task(view, service.id)

    def rank(data: WrittenData) -> tuple[bool, bool, bool]:
        claim = data.claim
        return primary is None or claim.slot != primary.slot, is_away(view, claim.node_id), claim.is_missing

    return [min(members, key=rank), *(data for data in written if data not in members)]


def _dump_problem(service: Service, sources: Collection[str], dumped: MountRecord) -> str:
    """Return why a dump could not be restored, or an empty string if it could.

    A dump is loaded into the named volume, so it cannot restore a volume that is mounted inside that one
    because the image declares it with `VOLUME`.
    """
    if len(sources) > 1:
        return f"a dump stands for one of {', '.join(sorted(sources))}: exclude the others, or use the mode pause"
    for inner in service.mounts.all:
        if inner.origin is Origin.IMAGE and inner.target.startswith(f"{dumped.target}/"):
            return (
                f"a dump could not be restored, because {inner.target} is the volume {inner.source}: mount that there "
                f"by name instead of {dumped.source}, or use the mode pause"
            )
    return ""


def _problem(view: StoreView, policy: BackupPolicy, target: BackupTarget | None, data: WrittenData) -> str:
    if target is None:
        return missing_target(policy.target)
    if target.is_read_only:
        return target.write_problem
    if data.claim.is_missing:
        restore = remedies.restore_volumes([data.source]).quoted
        return f"node {data.claim.node_name} no longer has the volume's data: mount its disk again, or run {restore}"
    node = view.get(NODES, data.claim.node_id)
    return "" if node is None else node.outdated_message
