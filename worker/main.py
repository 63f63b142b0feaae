"""The worker process: arguments, lock, and then the worker."""

from __future__ import annotations

from swarmpy import log as logging
from swarmpy import startup
from swarmpy.clock import SystemClock
from swarmpy.core_dumps import leave_memory_out
from swarmpy.process import locked, options, run


def main() -> int:
    """Run a worker; return its exit status."""
    arguments = options()

    async def serve() -> None:
        # Loaded here so that a failure of an import is reported as one of this process.
        from swarmpy.worker.machine.host import find_place
        from swarmpy.worker.worker import Worker

        startup.finish()
        place = find_place(arguments.state_dir, arguments.addr, arguments.data_addr)
        with locked(place.state_dir / "worker"):
            await Worker(place, SystemClock()).run()

    logging.configure("worker")
    leave_memory_out()  # secrets
    return run("worker", arguments.state_dir, serve)
