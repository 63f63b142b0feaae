"""The choice between keeping a stack's bind mount and uploading its source. Pure.

A mount is uploaded only if it cannot work as a bind mount. For a path of the project:

    the deployed service       the nodes that can run the service    result
    has run with this bind     are not asked                         bind mount
    has this upload            are not asked                         upload
    neither                    all have the path                     bind mount
    neither                    some have it                          bind mount, unless `may_upload` applies
    neither                    none has it                           upload
    neither                    one fails to respond                  error

Any other path stays a bind mount, and is an error if no node has it.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from swarmpy.compose.files.tree import YamlNode
from swarmpy.compose.key_paths import node_at
from swarmpy.compose.order import StackService
from swarmpy.compose.warning_format import join_words
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.payloads import archive_digest, mounted_files
from swarmpy.model.spec.service_spec import Mount, ServiceSpec
from swarmpy.model.states import ModeKind, MountType, TaskState
from swarmpy.model.storage.host_paths import PathLocations
from swarmpy.model.storage.mount_records import Origin, mounts_of
from swarmpy.model.storage.mounts import normalize_path
from swarmpy.model.storage.services.colocation import eligible_nodes
from swarmpy.model.validate.names import MAX_DATA_NAME
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.parsing.engine_paths import is_literal_path

_PART_LENGTH: Final = len(".64-999")
_MAX_NAMES: Final = 3


@dataclass(frozen=True)
class BindMount:
    """A bind mount in a stack file. `key` is its place in the service, such as `volumes[0]`."""

    service: StackService
    mount: Mount
    key: str
    node: YamlNode

    @property
    def path(self) -> str:
        return f"services.{self.service.short}.{self.key}"

    @property
    def source(self) -> str:
        return normalize_path(self.mount.source)

    @property
    def target(self) -> str:
        return normalize_path(self.mount.target)

    @property
    def relative_source(self) -> str:
        """The source as it is written, if that is a relative path."""
        return node_at(self.node, "source").relative_path

    @property
    def hidden(self) -> frozenset[str]:
        """The paths inside this mount that the service's other mounts cover, relative to this mount's target."""
        container, prefix = self.service.spec.task.container, f"{self.target}/"
        targets = (*(normalize_path(mount.target) for mount in container.mounts), *dict(mounted_files(container)))
        return frozenset(target.removeprefix(prefix) for target in targets if target.startswith(prefix))

    def edit(self, source: str, target: str = "", *, read_only: bool = False) -> str:
        """Return a `volumes` entry to suggest to the user as a replacement for this mount."""
        return f"`- {source}:{target or self.mount.target}{':ro' if read_only else ''}`"


def bind_mounts(service: StackService) -> Iterator[BindMount]:
    """Yield a service's bind mounts, except those that each node resolves itself: templates and Docker's own paths."""
    assert service.node is not None, "everything in a converted stack has its node"
    for number, mount in enumerate(service.spec.task.container.mounts):
        if mount.type is MountType.BIND and is_literal_path(mount.source) and "{{" not in mount.target:
            key = service.source_keys[f"task.container.mounts[{number}]"]
            yield BindMount(service, mount, key, node_at(service.node, key))


def archive_name(stack: str, bind: BindMount, relative: str) -> str:
    """Return the name prefix of the secrets that hold a bind mount's uploaded files.

    Mounts that get the same files get the same prefix, and so share the secrets.

    Args:
        relative: the source's path from the stack file, which is the same in every checkout.
    """
    digest = archive_digest(stack, relative, bind.hidden, read_only=bind.mount.read_only)
    readable = f"{stack}_{slug(posixpath.basename(relative))}"[: MAX_DATA_NAME - _PART_LENGTH - len(digest) - 1]
    return f"{readable}-{digest}"


def slug(path: str) -> str:
    """Return a name made of the letters and digits of a path, joined by hyphens.

    Underscores are avoided, because in `STACK_NAME` they could make the name seem to belong to another stack.
    """
    return "-".join(re.findall(r"[a-zA-Z0-9]+", path)).lower() or "project"


class Deployed(NamedTuple):
    """A service as the swarm has it, with its tasks."""

    service: Service | None = None
    tasks: Sequence[Task] = ()

    def bind_at(self, target: str) -> Mount | None:
        records = mounts_of(self.service.spec.task).all if self.service else ()
        return next((old.mount for old in records if old.origin is Origin.NODE and old.target == target), None)

    def binds(self, source: str) -> bool:
        return self.service is not None and source in mounts_of(self.service.spec.task).binds

    def has_archive(self, name: str) -> bool:
        secrets = self.service.spec.task.container.secrets if self.service else ()
        return any(secret.archive_part and secret.source.rpartition(".")[0] == name for secret in secrets)

    def versions_that_ran(self) -> set[int]:
        ran = (TaskState.RUNNING, TaskState.COMPLETE)
        return {task.spec_version for task in self.tasks if task.state in ran or task.exit_code is not None}

    def has_run_with(self, source: str) -> bool:
        return self.service is not None and self.binds(source) and self.service.spec_version in self.versions_that_ran()


class MountDecision(NamedTuple):
    """The decision on a bind mount: keep it (the default), upload its source, or report an error.

    `may_upload` marks a read-only mount whose path only some nodes have. Updates would fail on the other nodes, so an
    upload is better, provided that the files can be sent and no other mount changes them.
    """

    upload: bool = False
    may_upload: bool = False
    note: str = ""
    warning: str = ""
    error: str = ""


class NodeCensus(NamedTuple):
    """Node names, grouped by whether the node has a path. `unknown` nodes were not asked, since they are down."""

    having: list[str]
    lacking: list[str]
    failed: list[str]
    unknown: list[str]

    @classmethod
    def take(cls, path: str, nodes: Collection[Node], locations: PathLocations) -> NodeCensus:
        census = cls([], [], [], [])
        for node in sorted(nodes, key=lambda node: node.name):
            if node.id in locations.failed:
                census.failed.append(f"{node.name} ({locations.failed[node.id]})")
            elif node.id not in locations.found:
                census.unknown.append(node.name)
            else:
                (census.having if path in locations.found[node.id] else census.lacking).append(node.name)
        return census


def decide_project_path(
    bind: BindMount, deployed: Deployed, nodes: Collection[Node], locations: PathLocations
) -> MountDecision:
    """Decide whether to keep or upload a bind mount of a project path. `locations` says which nodes have the path."""
    is_forbidden = bind.source in locations.forbidden
    if deployed.binds(bind.source):
        everywhere = NodeCensus.take(bind.source, nodes, locations)
        return MountDecision(upload=not is_forbidden and len(everywhere.lacking) == len(nodes))
    if is_forbidden:
        return _replace_mount(bind, deployed)
    census = NodeCensus.take(bind.source, eligible_nodes(bind.service.spec, nodes), locations)
    if census.having and not (census.lacking and _is_global(bind.service.spec)):
        may_upload = bind.mount.read_only and bool(census.lacking) and not census.unknown
        return _partly_missing(bind, census)._replace(may_upload=may_upload)
    if census.failed:
        fix = "deploy again when it responds, or when `swarmpy node ls` shows it as down"
        return MountDecision(error=f"cannot tell whether {bind.source} is on {census.failed[0]}: {fix}")
    if not census.lacking:
        cause = f"{abbreviate(census.unknown)} cannot be asked for it" if nodes else "the swarm has no node"
        return MountDecision(warning=f"is not sent, since {cause}: the tasks need {bind.source} on their nodes")
    return _replace_mount(bind, deployed)


def _replace_mount(bind: BindMount, deployed: Deployed) -> MountDecision:
    """Decide to upload the source, unless that would hide data in the host directory that the service mounts now."""
    old = deployed.bind_at(bind.target)
    if old is None or old.read_only or bind.mount.read_only or not deployed.versions_that_ran():
        return MountDecision(upload=True)
    return MountDecision(
        error=f"the service now mounts {old.source} of its node there, which an upload would hide: to keep it, write "
        f"{bind.edit(old.source)}; to replace it with this machine's files, add `:ro`"
    )


def decide_host_path(
    bind: BindMount, nodes: Collection[Node], locations: PathLocations, *, may_appear: bool
) -> MountDecision:
    """Decide whether to accept a new bind mount whose source is outside the project's directories (see `Project`).

    Args:
        may_appear: something may create the path after the deploy has been submitted.
    """
    spec = bind.service.spec
    census = NodeCensus.take(bind.source, eligible_nodes(spec, nodes), locations)
    if bind.source in locations.forbidden or census.failed or census.unknown or not census.lacking:
        return MountDecision()
    if census.having:
        note = f"{bind.source} is only on {abbreviate(census.having)}, so the tasks that mount it run there"
        return _partly_missing(bind, census) if _is_global(spec) else MountDecision(note=note)
    starts_now = spec.mode.schedule is None and (spec.mode.kind is not ModeKind.REPLICATED or spec.mode.replicas > 0)
    if may_appear or not starts_now or NodeCensus.take(bind.source, nodes, locations).having:
        return MountDecision(warning=f"cannot start yet: {bind.source} is not on {abbreviate(census.lacking)}")
    name = posixpath.basename(bind.source)
    fixes = f"to send it from this machine, copy it into the project and write {bind.edit(f'./{name}', read_only=True)}"
    if not bind.mount.read_only:
        fixes = f"for data, write {volume_edit(bind, slug(name))}; {fixes}"
    where = "every node" if _is_global(spec) else "one node, where the service will then run"
    return MountDecision(error=f"no node has {bind.source}: create it on {where}, or remove the line; {fixes}")


def volume_edit(bind: BindMount, volume: str, target: str = "") -> str:
    """Return the edit that replaces a bind mount with a named volume."""
    entry = bind.edit(volume, target, read_only=bind.mount.read_only)
    return f"{entry} and add `{volume}:` to the top-level `volumes:`"


def abbreviate(names: Sequence[str]) -> str:
    """Join the first few names as an English list."""
    rest = len(names) - _MAX_NAMES
    return join_words([*names[:_MAX_NAMES], f"{rest} more"] if rest > 1 else names)


def _partly_missing(bind: BindMount, census: NodeCensus) -> MountDecision:
    if not census.lacking:
        return MountDecision()
    warning = (
        f"stays a bind mount, but {bind.source} is not on {abbreviate(census.lacking)}, where tasks will be rejected: "
        f"copy it there, or add `node.hostname=={census.having[0]}` to deploy.placement.constraints"
    )
    return MountDecision(warning=warning)


def _is_global(spec: ServiceSpec) -> bool:
    return spec.mode.kind in (ModeKind.GLOBAL, ModeKind.GLOBAL_JOB)
