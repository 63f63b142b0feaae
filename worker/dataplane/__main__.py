"""`python -m swarmpy.worker.dataplane`: started by swarmpyd."""

from __future__ import annotations

import sys

from swarmpy.util.bootstrap import startup

if __name__ == "__main__":
    startup.disable_gc()
    from swarmpy.worker.dataplane.main import main

    sys.exit(main())
