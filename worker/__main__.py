"""`python -m swarmpy.worker`: started by swarmpyd."""

from __future__ import annotations

import sys

from swarmpy import startup

if __name__ == "__main__":
    startup.begin()
    from swarmpy.worker.main import main

    sys.exit(main())
