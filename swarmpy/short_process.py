"""`python -m swarmpy.short_process MODULE ARGUMENTS`: runs the `main` of a short-lived module.

Such a process spends most of its time on imports, so it runs without garbage collection.
"""

from __future__ import annotations

import importlib
import sys

from swarmpy.util.bootstrap import startup

if __name__ == "__main__":
    startup.disable_gc()
    module = importlib.import_module(sys.argv.pop(1))
    sys.exit(module.main())
