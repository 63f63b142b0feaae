"""A `ProgramMonitor` for tests that are not about the host's programs."""

from __future__ import annotations

from pathlib import Path

from swarmpy.util.clock import Clock
from swarmpy.worker.containerd.instance import ContainerdInstance
from swarmpy.worker.host_faults.monitor import ProgramMonitor
from swarmpy.worker.host_faults.table import HAPROXY, Program


async def _never_restart() -> None:
    raise AssertionError("this node has no containerd to restart")


def program_monitor(
    state_dir: Path, clock: Clock, *programs: Program, containerd: ContainerdInstance | None = None
) -> ProgramMonitor:
    """Return a monitor of these programs, which it looks for in the state directory's `bin`. HAProxy is absent."""
    absent = Program(HAPROXY.name, HAPROXY.package, HAPROXY.uses, candidates=(str(state_dir / "bin" / "haproxy"),))
    environ = {"PATH": str(state_dir / "bin")}
    return ProgramMonitor([absent, *programs], state_dir, containerd, _never_restart, clock, environ)
