"""Protocols for the container executor's dependencies: images, networks and containerd."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from swarmpy.model.networking.endpoints import HostPort
from swarmpy.registry.credentials import Credentials
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.containerd.types import Container, Event, Mount, Process, ProcessExit
from swarmpy.worker.image.access import ANY_USER, ImageUser
from swarmpy.worker.image.types import Image, ProgressCallback, RootfsSnapshot
from swarmpy.worker.network.attachment import Attachment


class ImageProvider(Protocol):
    """Pulls images, and creates and removes containers' root file system snapshots."""

    @property
    def snapshotter(self) -> str: ...
    async def ensure(
        self,
        reference: str,
        *,
        task_id: str,
        version_id: str,
        auth: Credentials | None,
        watch: ProgressCallback | None,
        user: ImageUser = ANY_USER,
    ) -> Image: ...
    async def snapshot(self, key: str, image: Image) -> RootfsSnapshot: ...
    async def mounts(self, key: str) -> tuple[Mount, ...]: ...
    async def remove_snapshot(self, key: str) -> None: ...
    async def snapshots(self) -> tuple[str, ...]: ...


class TaskNetworking(Protocol):
    """Attaches tasks to networks and publishes their host ports. Every method is idempotent."""

    async def attach(self, assignment: Assignment, host_ports: tuple[HostPort, ...]) -> Attachment:
        """Create the task's network namespace and interfaces, and publish its ports on the node."""

    def mark_shared(self, task_id: str) -> None:
        """Record that another container will share this task's network namespace."""

    async def update_interfaces(self, assignment: Assignment) -> Attachment | None:
        """Update a running task's interfaces to match its assignment. Return None if nothing changed."""

    async def detach(self, task_id: str) -> None:
        """Undo `attach`. Do nothing for an unknown task."""

    async def sweep(self, is_known: Callable[[str], bool]) -> None:
        """Remove the network resources of tasks for which `is_known` is false. Never raises."""


class ContainerOutputRetainer(Protocol):
    """Keeps a container's output FIFOs open, so that output is preserved while no worker reads it. Never raises."""

    async def hold(self, task_id: str) -> None: ...
    async def release(self, task_id: str) -> None: ...


class ContainersClient(Protocol):
    """The calls to containerd's container records that the executor uses."""

    async def create(self, container: Container) -> None: ...
    async def get(self, container_id: str) -> Container: ...
    async def set_spec(self, container_id: str, spec: Mapping[str, object]) -> Container: ...
    async def list(self, *filters: str) -> tuple[Container, ...]: ...
    async def delete(self, container_id: str) -> None: ...


class TasksClient(Protocol):
    """The calls to containerd's tasks (running containers) that the executor uses."""

    async def create(
        self,
        container_id: str,
        *,
        rootfs: Sequence[Mount],
        stdin: str = "",
        stdout: str = "",
        stderr: str = "",
        terminal: bool = False,
    ) -> int: ...
    async def start(self, container_id: str, exec_id: str = "") -> int: ...
    async def kill(self, container_id: str, signal: int, *, exec_id: str = "") -> bool: ...
    async def wait(self, container_id: str, exec_id: str = "") -> ProcessExit: ...
    async def delete(self, container_id: str) -> ProcessExit: ...
    async def delete_process(self, container_id: str, exec_id: str) -> ProcessExit: ...
    async def get(self, container_id: str, exec_id: str = "") -> Process: ...
    async def list(self) -> tuple[Process, ...]: ...
    async def resume(self, container_id: str) -> None: ...
    def unpaused(self, container_id: str) -> AbstractAsyncContextManager[None]: ...
    async def resize(self, container_id: str, width: int, height: int, *, exec_id: str = "") -> None: ...
    async def exec(
        self,
        container_id: str,
        exec_id: str,
        process: Mapping[str, object],
        *,
        stdin: str = "",
        stdout: str = "",
        stderr: str = "",
        terminal: bool = False,
    ) -> None: ...


class EventsClient(Protocol):
    """The subscription to containerd's events that the executor uses."""

    def subscribe(self, *filters: str) -> AbstractAsyncContextManager[AsyncIterator[Event]]: ...


class ContainerdClient(Protocol):
    """The parts of the containerd client that the executor uses: containers, tasks and events."""

    @property
    def containers(self) -> ContainersClient: ...
    @property
    def tasks(self) -> TasksClient: ...
    @property
    def events(self) -> EventsClient: ...
