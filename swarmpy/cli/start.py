"""The entry point of `swarmpy`."""

from __future__ import annotations

import gc
import os
import sys
from typing import Final

GC_THRESHOLD: Final = 100_000
"""The number of allocations before a garbage collection. Most commands end sooner, and so never collect."""


def main() -> None:
    """Run the command line of this process."""
    if sys.platform == "win32":
        sys.exit("Error: on Windows, swarmpy runs only in WSL: run `wsl --install`, and install swarmpy there")
    gc.set_threshold(GC_THRESHOLD)
    if sys.platform != "linux":
        # Outside Linux, `subprocess` starts ssh by fork rather than vfork, and gRPC's fork handlers would log a
        # message.
        os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
    from swarmpy.cli.main import main as run  # after the threshold is set: imports allocate most of the objects

    run()
