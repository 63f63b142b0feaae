"""The node's OCI runtimes by name: `runc`, and those configured in `node.toml`."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from swarmpy.daemon.node_file import NAME, NodeConfigFile
from swarmpy.errors import precondition
from swarmpy.model.cluster.node import RUNC, RUNTIME_PREFIX
from swarmpy.parsing.gpus import NVIDIA
from swarmpy.worker.containerd.types import RUNC as RUNC_SHIM

_SHIM_PREFIX: Final = "io.containerd."
_AUTODETECTED_RUNTIMES: Final = {NVIDIA: "nvidia-container-runtime"}
"""Runtimes that need no configuration: they are available if their binary is installed."""


class OciRuntime(NamedTuple):
    """An OCI runtime: the containerd `shim`, and the `program` that it runs (empty for the shim's default)."""

    shim: str = RUNC_SHIM
    program: str = ""

    @property
    def supports_recursive_read_only(self) -> bool:
        """Whether it supports recursive read-only mounts. Sandboxes such as gVisor reject the option."""
        return self.shim == RUNC_SHIM and "runsc" not in self.program.rpartition("/")[2]


class OciRuntimes:
    """The OCI runtimes available on a node. `default` is the default runtime's name, empty for runc."""

    def __init__(self, file: NodeConfigFile, which: Callable[[str], str | None] = shutil.which) -> None:
        """
        Args:
            which: looks up a program's path, like `shutil.which`.
        """
        self.default = "" if file.runtime == RUNC and RUNC not in file.runtimes else file.runtime
        default_runtime = {self.default: self.default} if self.default else {}
        detected = {name: program for name, program in _AUTODETECTED_RUNTIMES.items() if which(program)}
        self._programs: Mapping[str, str] = {**default_runtime, **detected, **file.runtimes}
        self._which = which

    @property
    def capabilities(self) -> tuple[str, ...]:
        """The node capabilities that advertise these runtimes."""
        return tuple(f"{RUNTIME_PREFIX}{name}" for name in self._programs)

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
