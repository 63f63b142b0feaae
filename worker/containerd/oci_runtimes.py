"""What runs containers on this node, by the names that people choose it by: `runc`, and what `node.toml` names."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from swarmpy.errors import precondition
from swarmpy.model.node import RUNC, RUNTIME_PREFIX
from swarmpy.node_file import NAME, NodeFile
from swarmpy.notation.gpus import NVIDIA
from swarmpy.worker.containerd.types import RUNC as RUNC_SHIM

_SHIM_PREFIX: Final = "io.containerd."
_KNOWN: Final = {NVIDIA: "nvidia-container-runtime"}
"""Programs that need not be named: to have them is enough."""


class OciRuntime(NamedTuple):
    """`shim` is what containerd starts for a container; `program` what that calls, empty for its own choice."""

    shim: str = RUNC_SHIM
    program: str = ""

    @property
    def has_rro(self) -> bool:
        """Whether recursive read-only mounts may be asked of it: sandboxes such as gVisor reject the option."""
        return self.shim == RUNC_SHIM and "runsc" not in self.program.rpartition("/")[2]


class OciRuntimes:
    """Those of a node. `usual` runs what chooses nothing else, empty for runc."""

    def __init__(self, file: NodeFile, which: Callable[[str], str | None] = shutil.which) -> None:
        """
        Args:
            which: returns the path of a program that the node has.
        """
        self.usual = "" if file.runtime == RUNC and RUNC not in file.runtimes else file.runtime
        own = {self.usual: self.usual} if self.usual else {}
        known = {name: program for name, program in _KNOWN.items() if which(program)}
        self._programs: Mapping[str, str] = {**own, **known, **file.runtimes}
        self._which = which

    @property
    def capabilities(self) -> tuple[str, ...]:
        """What the node says of them."""
        return tuple(f"{RUNTIME_PREFIX}{name}" for name in self._programs)

    def find(self, name: str) -> OciRuntime:
        """Return what runs a container that chooses this name, empty for the usual one.

        Raises:
            SwarmError: FAILED_PRECONDITION, the node has none of this name, or not its program.
        """
        name = name or self.usual or RUNC
        program = self._programs.get(name, name if name.startswith(_SHIM_PREFIX) else None)
        if program is None:
            if name == RUNC:
                return OciRuntime()
            raise precondition(
                f"this node has no runtime {name}: name its program below [containers.runtimes] in {NAME}"
            )
        if program.startswith(_SHIM_PREFIX):
            return OciRuntime(shim=program)
        path = self._which(program)
        if path is None:
            raise precondition(f"the runtime {name} of {NAME} is not on this node: there is no program {program}")
        return OciRuntime(program=path)
