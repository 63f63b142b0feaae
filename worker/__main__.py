"""`python -m swarmpy.worker`: started by swarmpyd."""

from __future__ import annotations

import sys

from swarmpy.util.bootstrap import startup

if __name__ == "__main__":
    startup.disable_gc()
    from swarmpy.worker.main import main

    sys.exit(main())
