"""`python -m swarmpy.worker.dataplane.balancer_processes LOG_LEVEL SOURCE`: started by the data plane."""

from __future__ import annotations

import sys

from swarmpy.util.bootstrap import startup

if __name__ == "__main__":
    startup.disable_gc()
    from swarmpy.worker.dataplane.balancer_processes.server import main

    main(*sys.argv[1:])
