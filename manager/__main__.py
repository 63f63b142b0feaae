"""`python -m swarmpy.manager`: started by swarmpyd while the node is a manager."""

from __future__ import annotations

import sys

from swarmpy.util.bootstrap import startup

if __name__ == "__main__":
    startup.disable_gc()
    from swarmpy.manager.main import main

    sys.exit(main())
