"""`python -m swarmpy.engine_api`: started by swarmpyd on the first connection to an Engine API socket."""

from __future__ import annotations

import sys

from swarmpy.util.bootstrap import startup

if __name__ == "__main__":
    startup.disable_gc()
    from swarmpy.engine_api.main import main

    sys.exit(main())
