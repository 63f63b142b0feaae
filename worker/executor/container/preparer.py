"""Container preparation: image, snapshot, volumes, network, files and containerd record."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from swarmpy.docker_json.identifiers import default_task_hostname
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.cluster.node import CRUN, RUNC
from swarmpy.model.networking.endpoints import HostPort
from swarmpy.model.spec.container import HostConfig
from swarmpy.model.spec.kernel import DOMAIN_NAME
from swarmpy.model.spec.service_spec import STACK_LABEL, ContainerSpec, Isolation, TaskSpec
from swarmpy.model.states import NamespaceMode
from swarmpy.model.storage.restore_test import RESTORE_TEST_LABEL
from swarmpy.reasons import Reason
from swarmpy.registry.credentials import Credentials
from swarmpy.util.ids import short_id
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.fairness import run_disk_write
from swarmpy.worker.containerd.oci_runtimes import OciRuntimes
from swarmpy.worker.containerd.types import STOP_GRACE_LABEL, STOP_SIGNAL_LABEL, Container, Mount, RuncOptions
from swarmpy.worker.executor.container.apparmor import DefaultAppArmorProfile, check_apparmor
from swarmpy.worker.executor.container.chroot import sync_directory_modes
from swarmpy.worker.executor.container.features import find_devices
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.container.links import link_env, link_host_entries
from swarmpy.worker.executor.container.mount_points import create_mount_points
from swarmpy.worker.executor.container.mount_setup import ContainerMountPreparer
from swarmpy.worker.executor.container.protocols import ContainerdClient, ImageProvider, TaskNetworking
from swarmpy.worker.executor.container.rootfs import RootfsAccess
from swarmpy.worker.executor.plan import identity_env, spec_env
from swarmpy.worker.executor.protocol import signal_number
from swarmpy.worker.host_faults.installed import locate
from swarmpy.worker.host_faults.table import INIT
from swarmpy.worker.image.access import ImageUser
from swarmpy.worker.image.types import Image, ProgressCallback, RootfsSnapshot, image_labels
from swarmpy.worker.machine.namespace import is_pinned
from swarmpy.worker.machine.node import NodeInfoForTasks
from swarmpy.worker.network.attachment import Attachment
from swarmpy.worker.oci.command import INIT_TARGET, build_env
from swarmpy.worker.oci.inputs import BindMountSpec, Device, NodeContainerFeatures, OciSpecInputs, TmpfsMountSpec
from swarmpy.worker.oci.limits import build_resources
from swarmpy.worker.oci.mounts import is_on_root
from swarmpy.worker.oci.spec import build_spec
from swarmpy.worker.oci.users import User, resolve_user
from swarmpy.worker.secrets.files import FileReader, TaskSecretAndConfigFiles
from swarmpy.worker.secrets.trees import WritableCopies
from swarmpy.worker.templates import expand_hostname

_LABEL_PREFIX: Final = "swarmpy"
_CRUN_LABEL: Final = f"{_LABEL_PREFIX}.crun"
_MAX_PIDS: Final = 4 * 1024 * 1024
"""The kernel's highest PID limit. It stands for none where crun 1.8 would write -1, which cgroup v1 rejects."""
_LOW_PRIORITY: Final = HostConfig(cpu_shares=128, blkio_weight=10)
"""An eighth of the default share of a busy CPU. With much less, a server would miss its own timeouts."""


class ContainerPreparer:
    """Prepares containers. Each step is idempotent and reuses the results of earlier attempts."""

    def __init__(
        self,
        *,
        client: ContainerdClient,
        images: ImageProvider,
        networks: TaskNetworking,
        mounts: ContainerMountPreparer,
        files: TaskSecretAndConfigFiles,
        rootfs: RootfsAccess,
        node: Callable[[], NodeInfoForTasks],
        features: NodeContainerFeatures,
        permit: Callable[[Isolation], None],
        runtimes: OciRuntimes,
        cgroup: Callable[[str], str],
        apparmor: DefaultAppArmorProfile | None = None,
    ) -> None:
        """
        Args:
            node: returns the current node details that are exposed to tasks.
            permit: raises if this node does not allow a container's isolation settings.
            cgroup: returns a task's cgroup path, relative to the hierarchy's mount point.
            apparmor: None uses this machine's AppArmor.
        """
        self._client = client
        self._images = images
        self._networks = networks
        self.mounts = mounts
        self._files = files
        self._rootfs = rootfs
        self._node = node
        self._features = features
        self.apparmor = apparmor or DefaultAppArmorProfile()
        self._check_permitted = permit
        self.runtimes = runtimes
        self._cgroup_path = cgroup

    @property
    def features(self) -> NodeContainerFeatures:
        """The node's container features, with the default AppArmor profile if it is loaded."""
        return replace(self._features, apparmor=self.apparmor.name)

    def validate(self, container: ContainerSpec) -> None:
        """Validate the parts of a container spec that do not depend on the image.

        Raises:
            SwarmError: FAILED_PRECONDITION if this node forbids or cannot provide the requested isolation;
                INVALID_ARGUMENT for an unknown stop signal.
        """
        signal_number(container.stop_signal)
        self._check_permitted(container.isolation)
        check_apparmor(container.isolation.apparmor)
        self.runtimes.find(container.isolation.runtime)

    def privileged_capabilities(self) -> frozenset[str]:
        """Return all Linux capabilities that this node can grant, for privileged mode.

        Raises:
            SwarmError: FAILED_PRECONDITION if the node does not allow privileged mode.
        """
        self._check_permitted(Isolation(privileged=True))
        return self._features.capabilities

    async def ensure_image(self, assignment: Assignment, watch: ProgressCallback) -> Image:
        """Return the task's image, pulling it if it is missing or its tag has moved. `watch` receives pull progress."""
        version = assignment.version
        given = version.pull_auth
        auth = None
        if given is not None:
            auth = Credentials(given.username, given.password, given.identity_token, given.registry_token)
        # A swarm that was restored from a snapshot uses version numbers again, so the ID alone is not unique.
        version_id = "" if assignment.local else f"{version.id}@{version.created_at}"
        reference = version.task.container.image
        user = ImageUser(version.labels.get(STACK_LABEL, ""), is_restricted=version.has_deployer)
        return await self._images.ensure(
            reference, task_id=assignment.id, version_id=version_id, auth=auth, watch=watch, user=user
        )

    async def resolve_user(self, assignment: Assignment, image: Image, root: RootfsSnapshot) -> User:
        """Resolve the container's user from the passwd and group files in its root file system.

        The image's cached copies of those files are used only for a new container, because one that ran before may have
        changed them.

        Raises:
            SwarmError: INVALID_ARGUMENT if there is no such user or group.
        """
        container = assignment.version.task.container
        if root.is_new:
            accounts = await self._rootfs.image_accounts(image.chain_id, root.mounts)
        else:
            accounts = await self._rootfs.accounts(root.mounts)
        return resolve_user(container.user or image.config.user, container.groups, accounts)

    async def provide_secrets_and_configs(self, assignment: Assignment, user: User) -> tuple[BindMountSpec, ...]:
        """Write the task's secrets and configs on this node, and return their bind mounts."""
        given = await self._files.provide(assignment, reader=FileReader(user.uid, user.gid, user.groups))
        return tuple(BindMountSpec(str(source), target, read_only=True) for target, source in given.items())

    async def provide_archives(
        self,
        assignment: Assignment,
        user: User,
        copies: WritableCopies,
        mounts: Sequence[BindMountSpec | TmpfsMountSpec],
    ) -> tuple[BindMountSpec, ...]:
        """Unpack the task's uploaded files, and return their bind mounts.

        A mount point is created for each of `mounts` that lies inside an uploaded directory.

        Raises:
            SwarmError: FAILED_PRECONDITION if a mount point cannot be created.
        """
        trees = await self._files.unpack(assignment, (user.uid, user.gid), copies)
        own = tuple(
            BindMountSpec(str(path), target, read_only=path.parent != copies.root) for target, path in trees.items()
        )
        if own:
            builtin = _init_mounts(assignment.version.task.container.init)
            await create_mount_points(own, (*own, *mounts, *builtin))
        return own

    async def sync_tmpfs_modes(
        self, root: Sequence[Mount], mounts: tuple[BindMountSpec | TmpfsMountSpec, ...]
    ) -> tuple[BindMountSpec | TmpfsMountSpec, ...]:
        """Give a tmpfs and its mount point the same mode: the tmpfs's if it is set, otherwise the directory's.

        This makes the runtimes agree: runc always uses the directory's mode, while crun uses the requested one.
        """
        wanted = {
            mount.target: mount.mode
            for mount in mounts
            if isinstance(mount, TmpfsMountSpec) and is_on_root(mount, mounts)
        }
        if not wanted:
            return mounts
        found = await self._rootfs.run_in_thread(
            self._rootfs.for_mounts(root, writable=True), lambda: sync_directory_modes(wanted)
        )
        return tuple(
            replace(mount, mode=found[mount.target])
            if isinstance(mount, TmpfsMountSpec) and mount.target in found
            else mount
            for mount in mounts
        )

    async def resolve_devices(self, container: ContainerSpec) -> tuple[Device, ...]:
        """Return the host devices to pass to the container.

        Raises:
            SwarmError: FAILED_PRECONDITION if a device does not exist.
        """
        isolation = container.isolation
        if not isolation.privileged and not isolation.devices:
            return ()
        return await asyncio.to_thread(find_devices, isolation)

    async def attach(
        self, assignment: Assignment, files: ContainerFiles, ports: tuple[HostPort, ...]
    ) -> tuple[Attachment, dict[str, str], tuple[BindMountSpec, ...]]:
        """Attach the task to its networks and write its hostname, hosts and resolv.conf files.

        Return the attachment, the related environment variables and the files' bind mounts.
        """
        if other := assignment.version.task.neighbour:
            self._networks.mark_shared(other)
            attachment = _check_shared_attachment(files.for_task(other).attachment(), other)
        else:
            attachment = await self._networks.attach(assignment, ports)
        return await run_disk_write(self._write_host_files, assignment, files, attachment, self._node())

    async def update_interfaces(self, assignment: Assignment, files: ContainerFiles) -> None:
        """Update a running container's networks, and its hosts and resolv.conf files."""
        attachment = await self._networks.update_interfaces(assignment)
        if attachment is None and link_host_entries(assignment, files):
            attachment = files.attachment()  # linked containers may have new addresses
        if attachment is not None:
            await run_disk_write(self._write_host_files, assignment, files, attachment, self._node())

    def _write_host_files(
        self, assignment: Assignment, files: ContainerFiles, attachment: Attachment, node: NodeInfoForTasks
    ) -> tuple[Attachment, dict[str, str], tuple[BindMountSpec, ...]]:
        container = assignment.version.task.container
        hostname = expand_hostname(container.hostname, assignment, node)
        if container.isolation.uts is NamespaceMode.HOST or not (hostname or attachment.netns):
            hostname = socket.gethostname()  # monitoring agents on the host network identify the host by this name
        # Keep the container's existing hostname, because programs such as RabbitMQ store their data under that name. It
        # can differ from today's default if swarmpy 0.1.0 created the container.
        hostname = hostname or files.hostname() or assignment.hostname or default_task_hostname(assignment.id)
        files.save_attachment(attachment)
        hosts = (*container.hosts, *link_host_entries(assignment, files))
        domain = container.sysctls.get(DOMAIN_NAME, "")
        names = files.write_host_files(hostname, attachment, hosts, domain=domain)
        return attachment, {"HOSTNAME": hostname, **link_env(assignment, files)}, names

    async def shared_namespace_paths(self, assignment: Assignment) -> dict[str, str]:
        """Return the paths of the PID and IPC namespaces that a container shares with others, by type.

        Raises:
            SwarmError: UNAVAILABLE if the other container is not running.
        """
        found = {}
        for kind, other in (("pid", assignment.host_config.pid_of), ("ipc", assignment.host_config.ipc_of)):
            if other:
                try:
                    process = await self._client.tasks.get(other)
                except SwarmError as error:
                    if error.code is not Code.NOT_FOUND:
                        raise
                    raise _not_running_error(other) from error
                if process.exited is not None:
                    raise _not_running_error(other)
                found[kind] = f"/proc/{process.pid}/ns/{kind}"
        return found

    def updated_resources(self, task: TaskSpec, host_config: HostConfig, before: TaskSpec) -> dict[str, Any]:
        """Return the OCI resources for updating a running container, without device rules."""
        unlimited = _MAX_PIDS if CRUN in self.runtimes.binaries and not self._features.unified else -1
        pids_reset = {"pids": {"limit": unlimited}} if before.limits.pids else {}
        wanted = {**pids_reset, **build_resources(task, self._features, (), host_config)}
        del wanted["devices"]
        return wanted

    def build_oci_spec(
        self,
        assignment: Assignment,
        image: Image,
        user: User,
        attached: tuple[Attachment, dict[str, str], tuple[BindMountSpec, ...]],
        mounts: tuple[BindMountSpec | TmpfsMountSpec, ...],
        devices: tuple[Device, ...],
        joined: Mapping[str, str],
        files: ContainerFiles,
    ) -> dict[str, Any]:
        """Build the container's OCI runtime spec."""
        task = assignment.version.task
        attachment, node_env, names = attached
        node = self._node()
        node_env = {**node_env, **({} if assignment.local else identity_env(assignment, node))}
        if task.container.tty:
            node_env["TERM"] = "xterm"
        unset_names = [entry for entry in task.container.env if "=" not in entry]
        env = build_env(image.config, node_env, spec_env(assignment, node), unset_names)
        env |= self._files.variables(assignment)
        env["HOME"] = env.get("HOME") or user.home  # runc replaces an empty value too, but crun does not
        builtin_mounts = (*names, *_init_mounts(task.container.init))
        bundle = OciSpecInputs(
            hostname=node_env["HOSTNAME"],
            user=user,
            env=env,
            netns=attachment.netns,
            cgroup=self._cgroup_path(assignment.id),
            mounts=(*builtin_mounts, *mounts),
            devices=devices,
            host_config=_LOW_PRIORITY if RESTORE_TEST_LABEL in assignment.version.labels else assignment.host_config,
            joined=joined,
            runtime_has_rro=self.runtimes.find(task.container.isolation.runtime).supports_recursive_read_only,
            is_for_crun=files.crun_marker.exists() or self.runtimes.choose(task.container) == CRUN,
        )
        return build_spec(task, image.config, bundle, self.features)

    async def save_record(
        self, assignment: Assignment, image: Image, spec: dict[str, Any], files: ContainerFiles
    ) -> None:
        """Create the container's containerd record, or update the spec of the existing one, which keeps its runtime."""
        stop_signal = signal_number(assignment.version.task.container.stop_signal or image.config.stop_signal)
        name = self.runtimes.choose(assignment.version.task.container)
        runtime = self.runtimes.find(name)
        record = Container(
            id=assignment.id,
            image=image.name,
            labels={
                **image_labels(image),
                f"{_LABEL_PREFIX}.task.name": assignment.name,
                f"{_LABEL_PREFIX}.service.id": assignment.service_id,
                STOP_SIGNAL_LABEL: str(stop_signal),
                STOP_GRACE_LABEL: f"{assignment.version.task.container.stop_grace_period_s:g}",
                **({_CRUN_LABEL: "true"} if name == CRUN else {}),
            },
            spec=spec,
            snapshotter=self._images.snapshotter,
            snapshot_key=assignment.id,
            runtime=runtime.shim,
            runc=RuncOptions(binary_name=runtime.program),
        )
        try:
            await self._client.containers.create(record)
        except SwarmError as error:
            if error.code is not Code.ALREADY_EXISTS:
                raise
            record = await self._client.containers.set_spec(assignment.id, spec)
        if _CRUN_LABEL in record.labels and not files.crun_marker.exists():
            await run_disk_write(files.set_crun_marker, exists=True)

    async def switch_to_runc(self, task_id: str, files: ContainerFiles) -> None:
        """Give runc a container that crun could not create. containerd cannot change the runtime of a record."""
        record, runtime = await self._client.containers.get(task_id), self.runtimes.find(RUNC)
        labels = {key: value for key, value in record.labels.items() if key != _CRUN_LABEL}
        await run_disk_write(files.set_crun_marker, exists=False)
        await self._client.containers.delete(task_id)
        await self._client.containers.create(
            replace(record, labels=labels, runtime=runtime.shim, runc=RuncOptions(binary_name=runtime.program))
        )


def _check_shared_attachment(attachment: Attachment | None, other: str) -> Attachment:
    """Return another container's network attachment, for a container that shares its network.

    Raises:
        SwarmError: UNAVAILABLE if the other container is not running.
    """
    if attachment is None or (attachment.netns and not is_pinned(Path(attachment.netns))):
        raise _not_running_error(other)
    return attachment


def _not_running_error(other: str) -> SwarmError:
    """Return the error for sharing a stopped container's namespace. It is retryable, since both may be restarting."""
    return SwarmError(Code.UNAVAILABLE, f"cannot join a namespace of container {short_id(other)}, which is not running")


def _init_mounts(wanted: bool) -> tuple[BindMountSpec, ...]:
    """Return the mount of the init binary.

    The binary is looked up each time, since uninstalling Docker removes docker-init.
    """
    if not wanted:
        return ()
    if not (path := locate(INIT, os.environ)):
        raise precondition(f"on this node, {INIT.name} is missing: as root, install it", Reason.PROGRAM_FAULT)
    return (BindMountSpec(str(Path(path).resolve()), INIT_TARGET, read_only=True),)
