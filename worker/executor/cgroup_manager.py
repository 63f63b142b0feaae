"""Cgroups for this node's tasks: creation with limits, OOM kill detection and removal."""

from __future__ import annotations

import contextlib
import errno
import os
import signal
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Final

import structlog
from tenacity import AsyncRetrying, RetryError, retry_if_exception, stop_after_delay, wait_exponential

from swarmpy.docker_json.identifiers import from_docker_id, to_docker_id
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.cluster.node import Capability
from swarmpy.model.spec.kernel import MEMORY_CGROUP_FIX
from swarmpy.model.spec.service_spec import Resources
from swarmpy.util.clock import Clock
from swarmpy.util.ids import ID_LENGTH
from swarmpy.worker.executor.cgroups import (
    CONTROLLER_BY_CAPABILITY,
    CgroupHierarchy,
    limit_settings,
    parse_oom_kills,
    required_capabilities,
    required_controllers,
)

_ROOT_CGROUP: Final = "swarmpy"
_REMOVE_TIMEOUT_S: Final = 5.0
_OOM_FILE: Final = {1: "memory.oom_control", 2: "memory.events"}
_NO_LIMIT_BYTES: Final = 1 << 60
"""Cgroup v1 represents "no limit" as a huge number; values from here up are treated as unlimited."""

_LIMIT_FILE: Final = {1: "memory.limit_in_bytes", 2: "memory.max"}
_log = structlog.get_logger()


class CgroupManager:
    """Manages the cgroups `swarmpy/<node key>/<task id>` in each controller's hierarchy.

    A container's cgroup is named after its Docker-style ID, unless an older release started it.
    """

    def __init__(
        self, by_controller: Mapping[str, CgroupHierarchy], node_key: str, clock: Clock, *, others: Iterable[Path] = ()
    ) -> None:
        """
        Args:
            by_controller: the hierarchy of each controller.
            node_key: distinguishes this node's cgroups from those of other nodes on the machine.
            others: additional hierarchy mounts in which the container runtime creates cgroups of the same name.
        """
        self._hierarchies = by_controller
        mounts = dict.fromkeys((*(h.mount for h in by_controller.values()), *others))
        # Other programs may mount hierarchies under directories that we cannot access.
        self._mounts = tuple(mount for mount in mounts if os.access(mount, os.X_OK, effective_ids=True))
        self._node_key = node_key
        self._clock = clock
        self.missing: dict[Capability, str] = {}
        self._detect_controllers()

    @property
    def capabilities(self) -> tuple[Capability, ...]:
        """The limits that this node can enforce. `missing` gives the reason for each of the others."""
        return tuple(c for c in CONTROLLER_BY_CAPABILITY if c not in self.missing)

    @property
    def directories(self) -> tuple[Path, ...]:
        """This node's own directory in each hierarchy."""
        return tuple(mount / _ROOT_CGROUP / self._node_key for mount in self._mounts)

    def parent(self, controller: str) -> Path | None:
        """Return the parent of the tasks' cgroups for a controller; None if this node cannot use the controller."""
        is_usable = any(CONTROLLER_BY_CAPABILITY[capability] == controller for capability in self.capabilities)
        return self._node_cgroup(self._hierarchies[controller]) if is_usable else None

    def path(self, task_id: str) -> str:
        """Return a container's cgroup path, relative to the hierarchy's mount point."""
        return f"/{_ROOT_CGROUP}/{self._node_key}/{_cgroup_names(task_id)[0]}"

    def task_directories(self, task_id: str) -> tuple[Path, ...]:
        """Return the directories of a task's existing cgroups."""
        paths = (directory / name for directory in self.directories for name in _cgroup_names(task_id))
        return tuple(path for path in paths if path.exists())

    def _detect_controllers(self) -> None:
        """Detect usable controllers by creating this node's cgroups and a test cgroup inside them."""
        for capability, controller in CONTROLLER_BY_CAPABILITY.items():
            hierarchy = self._hierarchies.get(controller)
            if hierarchy is None:
                self.missing[capability] = f"no cgroup hierarchy on this node has the {controller} controller"
                if capability is Capability.LIMIT_MEMORY:
                    self.missing[capability] += f", so the memory reserve is off too: {MEMORY_CGROUP_FIX}"
                continue
            probe = self._node_cgroup(hierarchy) / "probe"
            try:
                self._make_parents(hierarchy, controller)
                probe.mkdir(exist_ok=True)
                probe.rmdir()
            except OSError as error:
                self.missing[capability] = f"cannot create a cgroup in {hierarchy.mount}: {error.strerror}"

    def _node_cgroup(self, hierarchy: CgroupHierarchy) -> Path:
        return hierarchy.mount / _ROOT_CGROUP / self._node_key

    def _make_parents(self, hierarchy: CgroupHierarchy, controller: str) -> None:
        self._node_cgroup(hierarchy).mkdir(parents=True, exist_ok=True)
        if hierarchy.version == 2:
            for group in (hierarchy.mount, hierarchy.mount / _ROOT_CGROUP, self._node_cgroup(hierarchy)):
                (group / "cgroup.subtree_control").write_text(f"+{controller}")

    def create(self, task_id: str, limits: Resources) -> None:
        """Create the task's cgroups and set its limits. Its memory and processes are counted even without limits.

        Raises:
            SwarmError: FAILED_PRECONDITION if this node cannot enforce one of the limits.
        """
        for capability in required_capabilities(limits):
            if capability in self.missing:
                raise precondition(f"this node cannot enforce {capability.value}: {self.missing[capability]}")
        wanted = limit_settings(limits, self._hierarchies)
        try:
            for controller in (*required_controllers(wanted), *filter(self.parent, ("memory", "pids"))):
                self._task_cgroup(controller, task_id).mkdir(exist_ok=True)
            for setting in wanted:
                path = self._task_cgroup(setting.controller, task_id) / setting.file
                if not setting.optional or path.exists():
                    path.write_text(setting.value)
        except OSError as error:
            raise precondition(f"cannot set the limits of task {task_id}: {error}") from error

    def procs_files(self, task_id: str) -> tuple[str, ...]:
        """Return the `cgroup.procs` files that the task's PID must be written to before it runs."""
        groups = dict.fromkeys(self._task_cgroup(name, task_id) for name in filter(self.parent, self._hierarchies))
        return tuple(str(group / "cgroup.procs") for group in groups if group.exists())

    def kill(self, task_id: str) -> None:
        """Kill all processes in the task's cgroups, without starting a helper process. Raises OSError."""
        for group in self.task_directories(task_id):
            _kill(group)
            if (group / "freezer.state").exists():  # in cgroup v1, a paused process survives until it is thawed
                with contextlib.suppress(FileNotFoundError):
                    (group / "freezer.state").write_text("THAWED")

    def oom_kills(self, task_id: str) -> int:
        """Return how many of the task's processes the OOM killer has killed; 0 if it has no memory cgroup."""
        return parse_oom_kills(self._read_memory_file(task_id, _OOM_FILE))

    def oom_limit(self, task_id: str) -> int:
        """Return the task's memory limit in bytes if its cgroup had an OOM kill, otherwise 0."""
        limit = self._read_memory_file(task_id, _LIMIT_FILE).strip() if self.oom_kills(task_id) else ""
        return int(limit) if limit.isdecimal() and int(limit) < _NO_LIMIT_BYTES else 0  # without a limit, v2 has "max"

    def _read_memory_file(self, task_id: str, names: Mapping[int, str]) -> str:
        """Return the text of a file in the task's memory cgroup, or an empty string if it cannot be read.

        `names` maps each cgroup version to the file's name in that version.
        """
        hierarchy = self._hierarchies.get("memory")
        if hierarchy is None:
            return ""
        try:
            return (find_task_cgroup(self._node_cgroup(hierarchy), task_id) / names[hierarchy.version]).read_text()
        except OSError:
            return ""  # without root, a plain process has no cgroup

    async def remove(self, task_id: str) -> None:
        """Kill any processes left in the task's cgroups and remove the cgroups.

        Raises:
            SwarmError: UNAVAILABLE if a cgroup stays busy.
        """
        for directory in self.directories:
            for name in _cgroup_names(task_id):
                if (directory / name).exists():
                    await self._remove(directory / name)

    async def _remove(self, group: Path) -> None:
        retrying = AsyncRetrying(
            retry=retry_if_exception(lambda e: isinstance(e, OSError) and e.errno == errno.EBUSY),
            wait=wait_exponential(multiplier=0.005, max=0.5),
            stop=stop_after_delay(_REMOVE_TIMEOUT_S),
            sleep=self._clock.sleep,
        )
        try:
            async for attempt in retrying:
                with attempt:
                    _kill_and_remove(group)
        except (RetryError, OSError) as error:
            raise SwarmError(Code.UNAVAILABLE, f"cannot remove the cgroup {group}: {error}") from error

    async def sweep(self, is_known: Callable[[str], bool]) -> None:
        """Remove the cgroups of unknown tasks, left behind by a worker that crashed."""
        for base in self.directories:
            names = [p.name for p in base.iterdir() if p.is_dir()] if base.is_dir() else []
            for name in names:
                if not is_known(from_docker_id(name) or name):
                    try:
                        await self._remove(base / name)
                    except SwarmError as error:
                        _log.warning("leftover_cgroup_removal_failed", group=str(base / name), error=error.message)

    def close(self) -> None:
        """Remove this node's parent cgroups, unless running tasks still use them."""
        for directory in self.directories:
            with contextlib.suppress(OSError):
                directory.rmdir()
                directory.parent.rmdir()

    def _task_cgroup(self, controller: str, task_id: str) -> Path:
        return self._node_cgroup(self._hierarchies[controller]) / task_id


def find_task_cgroup(parent: Path, task_id: str) -> Path:
    """Return a task's cgroup in one hierarchy. It may not exist."""
    return next((parent / name for name in _cgroup_names(task_id) if (parent / name).exists()), parent / task_id)


def _cgroup_names(task_id: str) -> tuple[str, ...]:
    """Return the names that a task's cgroup can have.

    A container's cgroup has its Docker-style ID. Plain processes, and containers that an older release started, use the
    task ID.

    `from_docker_id` must map each name back to the task ID, because `sweep` finds a cgroup's owner that way.
    """
    name = to_docker_id(task_id) if len(task_id) == ID_LENGTH else task_id
    return tuple(dict.fromkeys((name, task_id)))


def _kill(group: Path) -> None:
    """Kill all processes in a cgroup and its children, including those that escaped the task's process group."""
    if (group / "cgroup.kill").exists():  # cgroup v2 since Linux 5.14; no fork can outrun it
        with contextlib.suppress(FileNotFoundError):
            (group / "cgroup.kill").write_text("1")
        return
    for cgroup_dir, _, _ in os.walk(group, topdown=False):
        with contextlib.suppress(FileNotFoundError):
            for pid in Path(cgroup_dir, "cgroup.procs").read_text().split():
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(pid), signal.SIGKILL)


def _kill_and_remove(group: Path) -> None:
    """Kill a cgroup's processes and remove it, child cgroups first. The task may be removing its children meanwhile."""
    _kill(group)
    for cgroup_dir, _, _ in os.walk(group, topdown=False):
        with contextlib.suppress(FileNotFoundError):
            Path(cgroup_dir).rmdir()
