"""The node's OCI runtimes by name: `runc`, `crun` if it is the default, and those configured in `node.toml`."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Mapping
from pathlib import Path, PurePosixPath
from typing import Final, NamedTuple

from swarmpy.daemon.containerd import driver_record_path
from swarmpy.daemon.node_file import NAME, NodeConfigFile
from swarmpy.errors import precondition
from swarmpy.model.cluster.node import CRUN, DEFAULT_RUNTIME_PREFIX, RUNC, RUNTIME_PREFIX
from swarmpy.model.spec.seccomp import UNCONFINED
from swarmpy.model.spec.service_spec import ContainerSpec
from swarmpy.parsing.gpus import NVIDIA
from swarmpy.worker.containerd.types import RUNC as RUNC_SHIM

RUNTIME_RECORD: Final = "worker/default-runtime"
"""Names the default runtime that was chosen when the node was new. Without this file, that is runc."""
_SHIM_PREFIX: Final = "io.containerd."
_AUTODETECTED_RUNTIMES: Final = {NVIDIA: "nvidia-container-runtime"}
"""Runtimes that need no configuration: they are available if their binary is installed."""


def is_new_node(state_dir: Path) -> bool:
    """Return whether a node has yet to choose its default runtime. Its first use of containerd ends that time."""
    return not (state_dir / RUNTIME_RECORD).exists() and not Path(driver_record_path(str(state_dir))).exists()


def read_chosen_runtime(state_dir: Path) -> str:
    try:
        return (state_dir / RUNTIME_RECORD).read_text().strip()
    except FileNotFoundError:
        return ""


class OciRuntime(NamedTuple):
    """An OCI runtime: the containerd `shim`, and the `program` that it runs (empty for the shim's default)."""

    shim: str = RUNC_SHIM
    program: str = ""

    @property
    def supports_recursive_read_only(self) -> bool:
        """Whether it supports recursive read-only mounts. Sandboxes such as gVisor reject the option."""
        return self.shim == RUNC_SHIM and "runsc" not in self.program.rpartition("/")[2]


class OciRuntimes:
    """The OCI runtimes available on a node.

    Attributes:
        default: the runtime that a container can rely on if it names none; empty for runc.
        prefers_crun: such a container tries crun first. `default` is then runc, so that it starts without crun too.
    """

    def __init__(
        self, file: NodeConfigFile, which: Callable[[str], str | None] = shutil.which, chosen: str = ""
    ) -> None:
        """
        Args:
            which: looks up a program's path, like `shutil.which`.
            chosen: the default runtime unless `file` sets one.
        """
        name = file.runtime or chosen
        self._preferred = "" if name == RUNC and RUNC not in file.runtimes else name
        self.prefers_crun = name == CRUN
        self.default = "" if self.prefers_crun else self._preferred
        default_runtime = {self._preferred: self._preferred} if self._preferred else {}
        detected = {name: program for name, program in _AUTODETECTED_RUNTIMES.items() if which(program)}
        self._programs: Mapping[str, str] = {**default_runtime, **detected, **file.runtimes}
        self._which = which

    @property
    def capabilities(self) -> tuple[str, ...]:
        """The node capabilities that advertise these runtimes."""
        default = (f"{DEFAULT_RUNTIME_PREFIX}{self._preferred}",) if self._preferred else ()
        return (*(f"{RUNTIME_PREFIX}{name}" for name in self._programs), *default)

    def choose(self, container: ContainerSpec) -> str:
        """Return the name of a new container's runtime, for `find`.

        Two kinds of containers get runc although the node prefers crun. A user's seccomp profile relies on runc to make
        newer system calls fail with ENOSYS. And crun would give a mounted `/dev/null` to the container's user.
        """
        isolation = container.isolation
        if isolation.runtime or not self.prefers_crun:
            return isolation.runtime
        mounts_null = any(PurePosixPath("/dev/null").is_relative_to(mount.target) for mount in container.mounts)
        needs_runc = mounts_null or isolation.seccomp not in ("", UNCONFINED)
        return "" if needs_runc or self._which(self._programs[CRUN]) is None else CRUN

    @property
    def binaries(self) -> Mapping[str, str]:
        """The binary of each runtime that uses runc's shim, by runtime name. The key "" maps to the default runtime."""
        named = {RUNC: RUNC, **self._programs}
        programs = {"": named[self.default or RUNC], **named}
        return {name: program for name, program in programs.items() if not program.startswith(_SHIM_PREFIX)}

    def find(self, name: str) -> OciRuntime:
        """Look up a runtime by name. An empty name selects the default.

        Raises:
            SwarmError: FAILED_PRECONDITION if the runtime is unknown or its binary is missing.
        """
        name = name or self.default or RUNC
        program = self._programs.get(name, name if name.startswith(_SHIM_PREFIX) else None)
        if program is None:
            if name == RUNC:
                return OciRuntime()
            raise precondition(
                f"this node has no runtime {name}; configure its binary under [containers.runtimes] in {NAME}"
            )
        if program.startswith(_SHIM_PREFIX):
            return OciRuntime(shim=program)
        path = self._which(program)
        if path is None:
            raise precondition(f"runtime {name} from {NAME} is not installed on this node: {program} not found")
        return OciRuntime(program=path)
