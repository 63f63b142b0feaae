"""`python -m swarmpy.gateway STATE_DIR LISTENER_FD`: started by the manager while the user port is enabled."""

from __future__ import annotations

import sys

from swarmpy.util.bootstrap import startup

if __name__ == "__main__":
    startup.disable_gc()
    from swarmpy.gateway.main import main

    sys.exit(main())
