"""Makes all that a container needs but its process: image, snapshot, volumes, network, files and record."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from swarmpy.docker_names import task_host
from swarmpy.errors import Code, SwarmError
from swarmpy.ids import short_id
from swarmpy.model.container import Fitting
from swarmpy.model.endpoints import HostPort
from swarmpy.model.kernel import DOMAIN_NAME
from swarmpy.model.spec import ContainerSpec, Isolation, TaskSpec
from swarmpy.model.states import NamespaceMode
from swarmpy.registry.credentials import Credentials
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.containerd.oci_runtimes import OciRuntimes
from swarmpy.worker.containerd.types import STOP_GRACE_LABEL, STOP_SIGNAL_LABEL, Container, Mount, RuncOptions
from swarmpy.worker.executor.container.abilities import check_apparmor, init_program
from swarmpy.worker.executor.container.devices import find_devices
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.container.links import link_variables, linked
from swarmpy.worker.executor.container.mount_setup import MountSetup
from swarmpy.worker.executor.container.parts import Client, Images, Networks
from swarmpy.worker.executor.container.root_directory import settle_modes
from swarmpy.worker.executor.container.rootfs import Rootfs
from swarmpy.worker.executor.exit import signal_number
from swarmpy.worker.executor.plan import identity_variables, spec_variables
from swarmpy.worker.image.types import Image, Root, Watch, image_labels
from swarmpy.worker.machine.namespace import is_pinned
from swarmpy.worker.machine.node import NodeFacts
from swarmpy.worker.network.attachment import Attachment
from swarmpy.worker.oci.command import INIT_TARGET, environment
from swarmpy.worker.oci.facts import Abilities, Bind, Bundle, Device, Memory
from swarmpy.worker.oci.limits import resources
from swarmpy.worker.oci.mounts import is_on_root
from swarmpy.worker.oci.spec import build_spec
from swarmpy.worker.oci.users import User, resolve
from swarmpy.worker.payload.files import TaskFiles
from swarmpy.worker.templates import host_name

_LABEL: Final = "swarmpy"


class Preparation:
    """Prepares containers. Each step finds what a former try has made."""

    def __init__(
        self,
        *,
        client: Client,
        images: Images,
        networks: Networks,
        mounts: MountSetup,
        files: TaskFiles,
        rootfs: Rootfs,
        node: Callable[[], NodeFacts],
        abilities: Abilities,
        permit: Callable[[Isolation], None],
        runtimes: OciRuntimes,
        cgroup: Callable[[str], str],
    ) -> None:
        """
        Args:
            node: returns what tasks may know of the node, as of now.
            permit: raises what a container is refused with that this node does not allow.
            cgroup: returns the path of a task's control group below each hierarchy's mount.
        """
        self._client = client
        self._images = images
        self._networks = networks
        self.mounts = mounts
        self._files = files
        self._rootfs = rootfs
        self._node = node
        self._abilities = abilities
        self._permit = permit
        self.runtimes = runtimes
        self._cgroup = cgroup

    def check(self, container: ContainerSpec) -> None:
        """Refuse what needs no look at the image.

        Raises:
            SwarmError: FAILED_PRECONDITION, this node does not allow it, or cannot confine it as asked;
                INVALID_ARGUMENT, there is no such signal.
        """
        signal_number(container.stop_signal)
        self._permit(container.isolation)
        check_apparmor(container.isolation.apparmor)
        self.runtimes.find(container.isolation.runtime)

    def capabilities(self) -> frozenset[str]:
        """Return all capabilities that this node can give.

        Raises:
            SwarmError: FAILED_PRECONDITION, it does not allow that.
        """
        self._permit(Isolation(privileged=True))
        return self._abilities.capabilities

    async def image(self, assignment: Assignment, watch: Watch) -> Image:
        """Return the task's image, pulled if it is missing or its tag has moved; `watch` is told how that goes."""
        version = assignment.version
        given = version.pull_auth
        auth = None
        if given is not None:
            auth = Credentials(given.username, given.password, given.identity_token, given.registry_token)
        version_id = "" if assignment.local else version.id
        reference = version.task.container.image
        return await self._images.ensure(
            reference, task_id=assignment.id, version_id=version_id, auth=auth, watch=watch
        )

    async def user(self, assignment: Assignment, image: Image, root: Root) -> User:
        """Return whom the container runs as, by the accounts in its root file system.

        One that ran before may have changed them, and for itself alone.

        Raises:
            SwarmError: INVALID_ARGUMENT, the image has no such user or group.
        """
        container = assignment.version.task.container
        if root.is_new:
            accounts = await self._rootfs.image_accounts(image.chain_id, root.mounts)
        else:
            accounts = await self._rootfs.accounts(root.mounts)
        return resolve(container.user or image.config.user, container.groups, accounts)

    async def files(self, assignment: Assignment) -> tuple[Bind, ...]:
        """Return the mounts of the task's secrets and configs, which the node has then."""
        given = await self._files.provide(assignment)
        return tuple(Bind(str(source), target, read_only=True) for target, source in given.items())

    async def with_modes(self, root: Sequence[Mount], mounts: tuple[Bind | Memory, ...]) -> tuple[Bind | Memory, ...]:
        """Have each file system in memory and the image's directory below it have one mode: its own, or else that's.

        runc gives it the directory's mode whatever it is told, crun the one that it is told.
        """
        wanted = {one.target: one.mode for one in mounts if isinstance(one, Memory) and is_on_root(one, mounts)}
        if not wanted:
            return mounts
        found = await self._rootfs.look(self._rootfs.of(root, writable=True), lambda: settle_modes(wanted))
        return tuple(
            replace(one, mode=found[one.target]) if isinstance(one, Memory) and one.target in found else one
            for one in mounts
        )

    async def devices(self, container: ContainerSpec) -> tuple[Device, ...]:
        """Return the devices of this node that the container is given.

        Raises:
            SwarmError: FAILED_PRECONDITION, the node lacks one.
        """
        isolation = container.isolation
        if not isolation.privileged and not isolation.devices:
            return ()
        return await asyncio.to_thread(find_devices, isolation)

    async def attach(
        self, assignment: Assignment, files: ContainerFiles, ports: tuple[HostPort, ...]
    ) -> tuple[Attachment, dict[str, str], tuple[Bind, ...]]:
        """Join the task's networks and write its name files; return its place, variables and the files' mounts."""
        if other := assignment.version.task.neighbour:
            self._networks.share(other)
            return self._named(assignment, files, _shared(files.of(other).attachment(), other))
        return self._named(assignment, files, await self._networks.attach(assignment, ports))

    async def rewire(self, assignment: Assignment, files: ContainerFiles) -> None:
        """Give a container that runs other networks, and have its name files say so."""
        attachment = await self._networks.rewire(assignment)
        if attachment is None and linked(assignment, files):
            attachment = files.attachment()  # the others may have other addresses
        if attachment is not None:
            self._named(assignment, files, attachment)

    def _named(
        self, assignment: Assignment, files: ContainerFiles, attachment: Attachment
    ) -> tuple[Attachment, dict[str, str], tuple[Bind, ...]]:
        container = assignment.version.task.container
        hostname = host_name(container.hostname, assignment, self._node())
        if container.isolation.uts is NamespaceMode.HOST or not (hostname or attachment.netns):
            hostname = socket.gethostname()  # on the node's network, too, agents tell by it where they are
        # Release 0.1.0 had another default, and programs such as RabbitMQ find their data by the host name.
        hostname = hostname or files.hostname() or task_host(assignment.id)
        files.keep_attachment(attachment)
        hosts = (*container.hosts, *linked(assignment, files))
        domain = container.sysctls.get(DOMAIN_NAME, "")
        names = files.write_names(hostname, attachment, hosts, domain=domain)
        return attachment, {"HOSTNAME": hostname, **link_variables(assignment, files)}, names

    async def joined(self, assignment: Assignment) -> dict[str, str]:
        """Return the namespaces that a container has in common with others, by their kind.

        Raises:
            SwarmError: UNAVAILABLE, another one does not run.
        """
        found = {}
        for kind, other in (("pid", assignment.fitting.pid_of), ("ipc", assignment.fitting.ipc_of)):
            if other:
                try:
                    process = await self._client.tasks.get(other)
                except SwarmError as error:
                    if error.code is not Code.NOT_FOUND:
                        raise
                    raise _away(other) from error
                if process.exited is not None:
                    raise _away(other)
                found[kind] = f"/proc/{process.pid}/ns/{kind}"
        return found

    def limits(self, task: TaskSpec, fitting: Fitting, before: TaskSpec) -> dict[str, Any]:
        """Return the limits of a container that runs already; its devices stay as they are."""
        lifted = {"pids": {"limit": -1}} if before.limits.pids else {}  # some crun refuses that on cgroups version 1
        wanted = {**lifted, **resources(task, self._abilities, (), fitting)}
        del wanted["devices"]
        return wanted

    def spec(
        self,
        assignment: Assignment,
        image: Image,
        user: User,
        attached: tuple[Attachment, dict[str, str], tuple[Bind, ...]],
        mounts: tuple[Bind | Memory, ...],
        devices: tuple[Device, ...],
        joined: Mapping[str, str],
    ) -> dict[str, Any]:
        """Return the runtime spec."""
        task = assignment.version.task
        attachment, ours, names = attached
        node = self._node()
        ours = {**ours, **({} if assignment.local else identity_variables(assignment, node))}
        if task.container.tty:
            ours["TERM"] = "xterm"
        unwanted = [entry for entry in task.container.env if "=" not in entry]
        env = environment(image.config, ours, spec_variables(assignment, node), unwanted)
        env.setdefault("HOME", user.home)
        own = (*names, *_init(task.container.init, self._abilities))
        bundle = Bundle(
            hostname=ours["HOSTNAME"],
            user=user,
            env=env,
            netns=attachment.netns,
            cgroup=self._cgroup(assignment.id),
            mounts=(*own, *mounts),
            devices=devices,
            fitting=assignment.fitting,
            joined=joined,
            runtime_has_rro=self.runtimes.find(task.container.isolation.runtime).has_rro,
        )
        return build_spec(task, image.config, bundle, self._abilities)

    async def record(self, assignment: Assignment, image: Image, spec: dict[str, Any]) -> None:
        """Make the container's record, or give the one that is there this spec."""
        stop_signal = signal_number(assignment.version.task.container.stop_signal or image.config.stop_signal)
        runtime = self.runtimes.find(assignment.version.task.container.isolation.runtime)
        record = Container(
            id=assignment.id,
            image=image.name,
            labels={
                **image_labels(image),
                f"{_LABEL}.task.name": assignment.name,
                f"{_LABEL}.service.id": assignment.service_id,
                STOP_SIGNAL_LABEL: str(stop_signal),
                STOP_GRACE_LABEL: f"{assignment.version.task.container.stop_grace_period_s:g}",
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
            await self._client.containers.set_spec(assignment.id, spec)


def _shared(attachment: Attachment | None, other: str) -> Attachment:
    """Return the place of another container in the networks, for one that shares it.

    Raises:
        SwarmError: UNAVAILABLE, the other one does not run.
    """
    if attachment is None or (attachment.netns and not is_pinned(Path(attachment.netns))):
        raise _away(other)
    return attachment


def _away(other: str) -> SwarmError:
    """Return the error for a container that is to be shared with. It may be just restarting, as both are together."""
    return SwarmError(Code.UNAVAILABLE, f"the container {short_id(other)}, with which it is to share, does not run")


def _init(wanted: bool, abilities: Abilities) -> tuple[Bind, ...]:
    return (Bind(str(Path(init_program(abilities)).resolve()), INIT_TARGET, read_only=True),) if wanted else ()
