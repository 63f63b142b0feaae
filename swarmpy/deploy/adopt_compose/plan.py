"""The plan of `stack deploy --adopt`: what to copy, which images to keep, and what prevents the adoption. Pure."""

from __future__ import annotations

import math
import posixpath
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from typing import TYPE_CHECKING

from msgspec.structs import replace

from swarmpy.compose.order import StackService, all_dependencies
from swarmpy.compose.warning_format import join_words
from swarmpy.deploy.adopt_compose.adopted_specs import path_key, with_volumes
from swarmpy.deploy.adopt_compose.bind_data import data_reason, frozen_code_error
from swarmpy.deploy.adopt_compose.guards import docker_names
from swarmpy.deploy.packing.bind_mounts import BindMount, bind_mounts
from swarmpy.deploy.packing.project_volumes import project_volume_name
from swarmpy.model.deploys import adoption as model
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount, ServiceSpec
from swarmpy.model.storage.engines import DATABASE_STOP_S, find_engine, is_temporary
from swarmpy.model.storage.image_volumes import can_keep_volumes, engine_volumes, volume_name
from swarmpy.model.storage.mount_records import Origin, describe_mount, has_disposable_data
from swarmpy.model.storage.mounts import normalize_path
from swarmpy.model.storage.services.shared_volumes import can_run_on, peak_tasks
from swarmpy.model.workload.update_defaults import is_database
from swarmpy.registry.reference import is_same_reference

if TYPE_CHECKING:
    from swarmpy.deploy.adopt_compose.local_project import LocalProject
    from swarmpy.model.cluster.node import Node


@dataclass
class AdoptionPlan:
    """What an adoption does. `steps` and `warnings` are for the user, and any of the `errors` prevents it.

    Attributes:
        images: Docker's image of each service, by the service's name in the file.
    """

    adoption: model.Adoption
    copies: dict[str, model.DataCopy] = field(default_factory=dict)
    images: dict[str, model.DockerImage] = field(default_factory=dict)
    steps: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)


def plan_adoption(
    local: LocalProject,
    project: model.ComposeProject,
    node: Node,
    stored: model.Adoption | None,
) -> AdoptionPlan:
    """Plan an adoption by matching a stack with a Compose project's containers, by service and mount point.

    `stored` is the record of an earlier adoption attempt, if any.
    """
    return _Planner(local, project, node, stored).plan()


class _Planner:
    def __init__(
        self, local: LocalProject, project: model.ComposeProject, node: Node, stored: model.Adoption | None
    ) -> None:
        self._local, self._project, self._node, self._stored = local, project, node, stored
        self._plan = AdoptionPlan(model.Adoption(local.stack, project.name, node.id, stored.version if stored else 0))
        self._image_volumes: dict[tuple[str, int], list[str]] = {}
        self._paths: list[model.AdoptedPath] = []

    def plan(self) -> AdoptionPlan:
        plan, local = self._plan, self._local
        self._check_containers()
        self._plan_paths()
        for service in local.services:
            self._plan_image(service)
            for slot, container in enumerate(self._containers(service), 1):
                self._plan_container(service, slot, container)
        self._plan_other_volumes()
        replicas = tuple(replica for service in local.services for replica in self._replicas(service))
        claim_count = sum(len(replica.volumes) for replica in replicas)
        if len(plan.copies) > model.MAX_VOLUMES or claim_count > model.MAX_REPLICA_VOLUMES:
            plan.errors.append("the project has too many volumes for one adoption: use `swarmpy volume import`")
        plan.adoption = replace(
            plan.adoption,
            containers=tuple(self._old_containers()),
            volumes=tuple(plan.copies),
            paths=tuple(self._paths),
            replicas=replicas,
        )
        return plan

    def _containers(self, service: StackService) -> list[model.ComposeContainer]:
        """Return a service's containers in the order of the slots that replace them."""
        own = (container for container in self._project.containers if container.service == service.short)
        replicas = (container for container in own if not container.is_one_off)
        return sorted(replicas, key=lambda container: (not container.is_running, container.number))

    def _check_containers(self) -> None:
        for service in self._local.services:
            if service.spec.mode.kind.is_global:
                continue
            running = sum(container.is_running for container in self._containers(service))
            wanted = peak_tasks(service.spec)
            if running > max(wanted, 1):
                self._plan.warnings.append(
                    f"{service.short} has {running} containers, but the file asks for {wanted}: set deploy.replicas"
                )
        known = {service.short for service in self._local.services}
        for container in self._project.containers:
            if not container.is_running:
                continue
            if container.is_one_off:  # If the container was run with --rm, stopping it would delete it and its volumes.
                error = f"the one-off container {container.name} is running: wait for it, or stop it"
                self._plan.errors.append(error)
            elif container.service not in known:
                self._plan.errors.append(
                    f"container {container.name} is running, but the file enables no service {container.service}: "
                    "add its --profile or its file with -c, or stop it"
                )

    def _old_containers(self) -> Iterator[model.OldContainer]:
        """Yield the containers as they were before the first adoption attempt, which may have changed them."""
        interrupted = self._stored.containers if self._stored and not self._stored.copied_at else ()
        before = {container.id: container for container in interrupted}
        ranks = {short: len(after) for short, after in all_dependencies(self._local.services).items()}
        timeouts_s = {service.short: _stop_timeout_s(service.spec) for service in self._local.services}
        for container in self._project.containers:
            rank = ranks.get(container.service, 0)
            timeout_s = timeouts_s.get(container.service, DATABASE_STOP_S)
            old = model.OldContainer(
                container.id, container.name, rank, False, container.restart, container.max_restarts, timeout_s
            )
            old = before.get(container.id, old)
            yield replace(old, was_running=old.was_running or container.is_running)

    def _plan_image(self, service: StackService) -> None:
        named, containers = service.spec.task.container.image, self._containers(service)
        image_ids = [container.image_id for container in containers]
        names = image_ids or self._local.docker_images(service, self._project.name)
        if image := next(filter(None, map(self._project.images.get, names)), None):
            self._plan.images[service.short] = image
        elif containers:
            # Docker no longer lists the container's image. With containerd's image store, that happens when a pull or a
            # build moves the tag. In that store an image's id is its digest, so the registry may still have the image
            # under that digest.
            digests = (f"{named.partition('@')[0]}@{image_ids[0]}",) if named else ()
            self._plan.images[service.short] = model.DockerImage("", digests)
        if not named or not containers:
            return
        first = containers[0]
        if first.image != first.image_id and not is_same_reference(named, first.image):
            self._plan.errors.append(
                f"container {first.name} runs {first.image}, but the file has {named}: adopt with the image that runs, "
                "and update afterwards"
            )

    def _plan_container(self, service: StackService, slot: int, container: model.ComposeContainer) -> None:
        mounts = {normalize_path(mount.target): mount for mount in service.spec.task.container.mounts}
        for old in container.mounts:
            new, volume = mounts.get(old.target), self._project.volumes.get(old.volume)
            is_unnamed = new is None or describe_mount(new).origin is Origin.ANONYMOUS
            is_written_bind = not old.read_only and old.source in self._project.paths
            if is_unnamed and volume is not None and volume.is_anonymous:
                self._plan_anonymous(service, slot, old, volume)
            elif new is not None and describe_mount(new).volume:
                self._plan_named(new, old.volume, old.source)
            elif old.volume or (is_unnamed and is_written_bind):
                self._plan.errors.append(
                    f"container {container.name} has {old.volume or old.source} at {old.target}, but the file does "
                    "not: pass all of the project's files with -c, including any override file"
                )
        for path in engine_volumes(service.spec):
            if slot <= max(peak_tasks(service.spec), 1) and not any(old.target == path for old in container.mounts):
                name = self._add_image_volume(service, slot, path)
                labels = {STACK_LABEL: self._local.stack}
                self._add(model.DataCopy(name, path, labels, container.id), f"{path} of {container.name}")
                container = replace(
                    container, own_data=tuple(file for file in container.own_data if not file.startswith(f"{path}/"))
                )
        self._plan_new_volumes(service.spec, container, mounts)
        if slot == 1:
            self._compare_variables(service, container)

    def _plan_new_volumes(
        self, spec: ServiceSpec, container: model.ComposeContainer, mounts: Mapping[str, Mount]
    ) -> None:
        """Plan the volumes that the stack mounts but the old container did not.

        Each such volume is filled with the files that the container has at the volume's mount point.
        """
        unsaved = list(container.own_data)
        for target, new in mounts.items():
            if not _is_plain_volume(new) or any(old.target == target for old in container.mounts):
                continue
            if inside := [path for path in unsaved if path.startswith(f"{target}/")]:
                self._add(model.DataCopy(new.source, target, new.labels, container.id), f"{target} of {container.name}")
                unsaved = [path for path in unsaved if path not in inside]
            elif hidden := self._directory_at(container, target):
                self._add(model.DataCopy(new.source, hidden, new.labels), hidden)
        problem = f"container {container.name} has {join_words(unsaved)} among its own files" if unsaved else ""
        if unsaved and has_disposable_data(spec):
            self._plan.warnings.append(f"{problem}, which are NOT copied")
        elif unsaved:
            self._plan.errors.append(
                f"{problem}, which would be left behind: to have that data copied, mount a named volume at "
                f"{posixpath.dirname(unsaved[0].rstrip('/'))} in the file; it will hide the files that later images "
                "have there. If the data is not needed, set `x-swarmpy.volume_affinity: prefer`"
            )

    def _directory_at(self, container: model.ComposeContainer, target: str) -> str:
        """Return the host directory behind `target`, a container path inside a bind mount; empty if it has no files."""
        around = (mount for mount in container.mounts if target.startswith(f"{mount.target}/"))
        outer = max(around, key=lambda mount: len(mount.target), default=None)
        if outer is None or (contents := self._project.paths.get(outer.source)) is None:
            return ""
        below = PurePosixPath(target).relative_to(outer.target)
        names = map(PurePosixPath, contents.fingerprints or ())
        is_listed = any(name.is_relative_to(below) or name in below.parents for name in names)
        has_files = contents.fingerprints is None or is_listed
        return f"{outer.source}/{below}" if has_files else ""

    def _compare_variables(self, service: StackService, container: model.ComposeContainer) -> None:
        old, new = _parse_env(container.env), _parse_env(service.spec.task.container.env)
        changed = sorted(name for name in new if new[name] != old.get(name, new[name]))
        if self._local.has_unset_variables and (unset := [name for name in changed if not new[name]]):
            self._plan.errors.append(
                f"container {container.name} has a value for {join_words(unset)}, and this machine has none: copy "
                "the server's .env"
            )
        elif changed:
            self._plan.warnings.append(f"{service.short} gets another {join_words(changed)} than it has under Compose")

    def _plan_anonymous(
        self, service: StackService, slot: int, old: model.ComposeMount, volume: model.DockerVolume
    ) -> None:
        spec, what = service.spec, f"the anonymous volume at {old.target} of {service.short}"
        if is_temporary(old.target) or spec.mode.kind.is_job:
            return
        if not can_keep_volumes(spec) or slot > max(peak_tasks(spec), 1) or not volume.is_plain:
            self._plan.warnings.append(f"{what}.{slot} is NOT copied, as no replica would keep it: give it a name")
            return
        name = self._add_image_volume(service, slot, old.target)
        self._add(model.DataCopy(name, volume.path, {STACK_LABEL: self._local.stack}), what)

    def _add_image_volume(self, service: StackService, slot: int, path: str) -> str:
        name = volume_name(self._local.stack, service.spec.name, path) + (f"-{slot}" if slot > 1 else "")
        self._image_volumes.setdefault((service.short, slot), []).append(name)
        return name

    def _plan_named(self, new: Mount, docker_name: str, source: str) -> None:
        volume = self._project.volumes.get(docker_name)
        if new.driver or new.driver_options:
            self._plan_driver_volume(new, docker_name, volume)
        elif "{{" in new.source or (volume is not None and not volume.is_plain):
            self._plan.errors.append(
                f"{docker_name or source} cannot be copied to volume {new.source}: give that a plain name, and the "
                "driver and driver_opts that Docker's has"
            )
        elif volume is not None:
            what = f"the anonymous volume at {new.target}" if volume.is_anonymous else f"volume {docker_name}"
            self._add(model.DataCopy(new.source, volume.path, new.labels), what)
        else:
            self._add(model.DataCopy(new.source, source, new.labels), source)

    def _plan_driver_volume(self, new: Mount, docker_name: str, volume: model.DockerVolume | None) -> None:
        """Plan a volume with a driver or options.

        A volume that binds a directory is treated as that directory. If the file's `device` uses `${PWD}`, it expands
        to a path on this machine, not on the node.
        """
        device = volume.device if volume else ""
        contents, named = self._project.paths.get(device), normalize_path(new.driver_options.get("device", ""))
        if volume is not None and volume.is_plain:
            self._plan.errors.append(
                f"Docker's volume {docker_name} does not use the driver and driver_opts of {new.source}, which would "
                "hide its data: remove them from the file"
            )
        elif contents is None or (named == device and not contents.databases):
            self._step(f"leave volume {new.source} where its driver has it; the new tasks use the same files")
        elif new.source not in self._plan.copies:
            self._paths.append(model.AdoptedPath("", device, new.source, is_copied=True))
            self._add(model.DataCopy(new.source, device, new.labels), f"{device}, which volume {docker_name} binds,")

    def _plan_other_volumes(self) -> None:
        """Plan the Docker volumes that no container mounts, which must be found by name.

        Such volumes remain after `docker compose down`, or belong to a service in a disabled profile.
        """
        stack, project = self._local.stack, self._project
        for new in (mount for service in self._local.services for mount in service.spec.task.container.mounts):
            if describe_mount(new).volume and new.source not in self._plan.copies:
                names = docker_names(new.source, stack, [project.name])
                if name := next((candidate for candidate in names if candidate in project.volumes), ""):
                    self._plan_named(new, name, "")
        sources = {copy.source for copy in self._plan.copies.values()}
        for name, volume in project.volumes.items():
            key = name.removeprefix(f"{project.name}_")
            target = name if key == name else f"{stack}_{key}"
            is_left = volume.path not in sources and target not in self._plan.copies and not volume.is_anonymous
            if is_left and volume.project == project.name and volume.is_plain:
                self._add(model.DataCopy(target, volume.path, {STACK_LABEL: stack}), f"the unused volume {name}")
        if not project.containers:
            self._plan.warnings.append("the project is down, so its anonymous volumes and host names are unknown")

    def _plan_paths(self) -> None:
        """Plan the bind mounts, outermost first, so that a mount inside a copied directory becomes a subpath."""
        binds = [(bind, self._node_path(bind)) for service in self._local.services for bind in bind_mounts(service)]
        written = {path for bind, path in binds if not bind.mount.read_only}
        for bind, path in sorted(binds, key=lambda pair: (pair[0].mount.read_only, len(pair[1]))):
            is_in_project = bind.source in self._local.fingerprints or bool(bind.relative_source)
            key = path_key(bind.source, self._local.directory) if is_in_project else ""
            contents = self._project.paths.get(path)
            outer = next((adopted for adopted in self._paths if f"{path}/".startswith(f"{adopted.node_path}/")), None)
            if contents is None:
                if is_in_project and not bind.mount.read_only and not self._project.containers:
                    self._plan.errors.append(
                        f"it is unknown where the node has {key}: run `docker compose create` there"
                    )
            elif outer is not None:
                if path != outer.node_path and not (bind.mount.read_only and contents.is_file):
                    self._paths.append(model.AdoptedPath(key, path, outer.volume, path[len(outer.node_path) + 1 :]))
            elif not bind.mount.read_only:
                inner = [other[len(path) + 1 :] for other in written if other.startswith(f"{path}/")]
                reason = data_reason(contents, self._local.fingerprints, bind.source, [*self._covered(bind), *inner])
                if reason and self._local.has_code(bind.source):
                    self._plan.errors.append(frozen_code_error(bind, key, reason, is_file=contents.is_file))
                elif reason:
                    self._copy_path(key, path, contents, reason)
                elif not is_in_project:
                    self._step(f"leave {path} in place, since it has no database; the new tasks write to it")

    def _covered(self, bind: BindMount) -> list[str]:
        """Return the paths inside a bind mount on which Compose mounts something else, or that get their own volume."""
        targets = {mount.target for container in self._containers(bind.service) for mount in container.mounts}
        volumes = filter(_is_plain_volume, bind.service.spec.task.container.mounts)
        targets.update(normalize_path(mount.target) for mount in volumes)
        return [path for path in bind.hidden if f"{bind.target}/{path}" in targets]

    def _copy_path(self, key: str, path: str, contents: model.PathContents, reason: str) -> None:
        stack = self._local.stack
        volume = project_volume_name(stack, key or path)
        subpath = PurePosixPath(path).name if contents.is_file else ""
        self._paths.append(model.AdoptedPath(key, path, volume, subpath, is_copied=True))
        self._add(model.DataCopy(volume, path, {STACK_LABEL: stack}), f"{path}, which {reason},")

    def _node_path(self, bind: BindMount) -> str:
        mounts = (mount for container in self._containers(bind.service) for mount in container.mounts)
        return next((mount.source for mount in mounts if mount.target == bind.target and not mount.volume), bind.source)

    def _replicas(self, service: StackService) -> Iterator[model.AdoptedReplica]:
        spec, containers = with_volumes(service, self._paths, self._local.directory).spec, self._containers(service)
        copied = [mount for mount in spec.task.container.mounts if mount.source in self._plan.copies]
        if (copied or (service.short, 1) in self._image_volumes) and not can_run_on(spec, self._node):
            self._plan.errors.append(
                f"{service.short} cannot run on node {self._node.name}, which has its data: change its placement"
            )
        if spec.mode.kind.is_global:
            return
        for slot in range(1, max(peak_tasks(spec), 1) + 1):
            written = (mount.source for mount in copied if not mount.read_only)
            image_volumes = self._image_volumes.get((service.short, slot), ())
            if volumes := tuple(dict.fromkeys((*written, *image_volumes))):
                hostname = containers[slot - 1].hostname if slot <= len(containers) else ""
                yield model.AdoptedReplica(spec.name, slot, volumes, hostname)

    def _add(self, copy: model.DataCopy, what: str) -> None:
        if (earlier := self._plan.copies.setdefault(copy.volume, copy)) is copy:
            self._step(f"copy {what} to volume {copy.volume}")
            twins = [other.volume for other in self._plan.copies.values() if other.source == copy.source]
            if len(twins) > 1 and not copy.container_id:
                self._plan.errors.append(
                    f"{copy.source} would be split into {join_words(twins)}: mount one named volume in all its places"
                )
            if writer := self._project.other_writers.get(copy.source):
                self._plan.errors.append(
                    f"container {writer} is not of the project, and would keep writing to {copy.source}: "
                    "remove it first"
                )
        elif (earlier.source, earlier.container_id) != (copy.source, copy.container_id):
            self._plan.errors.append(
                f"volume {copy.volume} cannot hold both {earlier.source} and {copy.source}: use a volume for each"
            )

    def _step(self, text: str) -> None:
        if text not in self._plan.steps:
            self._plan.steps.append(text)


def _parse_env(env: Iterable[str]) -> dict[str, str]:
    return {name: value for name, _, value in (entry.partition("=") for entry in env)}


def _stop_timeout_s(spec: ServiceSpec) -> int:
    engine = find_engine(spec) if is_database(spec) else None
    return max(math.ceil(spec.task.container.stop_grace_period_s), engine.stop_s if engine else 0)


def _is_plain_volume(mount: Mount) -> bool:
    return describe_mount(mount).is_plain_volume and "{{" not in mount.source
