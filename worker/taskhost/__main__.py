"""Entry point for `python -m swarmpy.worker.taskhost`. The supervisor runs this file by path, with `-E -P -S`."""

from __future__ import annotations

import sys

if __name__ == "__main__":
    if not __package__:
        # When run by path, the package root is not on sys.path.
        sys.path.insert(0, __file__.rsplit("/", 4)[0])
    from swarmpy.worker.taskhost.main import main

    sys.exit(main(sys.argv[1:]))
