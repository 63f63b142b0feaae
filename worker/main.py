"""Entry point of the worker process: parse arguments, lock the state directory and run the worker."""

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
        # Import here so that an import error is reported as a failure of this process.
        from swarmpy.worker.machine.host import find_place
        from swarmpy.worker.worker import Worker

        startup.finish()
        place = find_place(arguments.state_dir, arguments.addr, arguments.data_addr)
        with locked(place.state_dir / "worker"):
            await Worker(place, SystemClock()).run()

    logging.configure("worker")
    leave_memory_out()  # keep secrets out of core dumps
    return run("worker", arguments.state_dir, serve)
