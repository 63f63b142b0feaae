"""`python -m swarmpy.worker.dataplane.balancer_processes LOG_LEVEL SOURCE`: started by the data plane."""

from __future__ import annotations

import sys

from swarmpy import startup

if __name__ == "__main__":
    startup.begin()
    from swarmpy.worker.dataplane.balancer_processes.serving import main

    main(*sys.argv[1:])
