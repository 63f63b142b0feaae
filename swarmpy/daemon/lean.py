"""The supervisor's real entry point: `python -E -P -S lean.py OPTIONS`, started by `swarmpy.daemon.main`.

Without site-packages and the argument parser, the long-running process is 2 MB smaller.
"""

from __future__ import annotations

import sys


def main() -> int:
    """Run the supervisor; return its exit status."""
    from swarmpy.daemon.settings import from_argv
    from swarmpy.daemon.state import StartupError
    from swarmpy.daemon.supervisor import supervise
    from swarmpy.linux.json_lines import log_line

    try:
        return supervise(from_argv(sys.argv[1:]))
    except StartupError as error:
        log_line(f"swarmpyd: {error}", "error")
        return 1


if __name__ == "__main__":
    # This file is run by its path with `-P -S`, so `swarmpy` is not on `sys.path` yet.
    sys.path.insert(0, __file__.rsplit("/", 3)[0])
    sys.exit(main())
