"""Entry point of the manager process: parses arguments, loads and unlocks the identity, and runs the manager."""

from __future__ import annotations

import os

from swarmpy.errors import Code, SwarmError
from swarmpy.model import features
from swarmpy.security import identity as identities
from swarmpy.util import log as logging
from swarmpy.util.bootstrap import startup
from swarmpy.util.bootstrap.process import (
    exclude_memory_from_core_dumps,
    lock_directory,
    options,
    raise_open_files_limit,
    run,
)
from swarmpy.util.clock import SystemClock


def main() -> int:
    """Run a manager; return its exit status."""
    arguments = options()
    state_dir = arguments.state_dir

    async def serve() -> None:
        # Import these modules here, so that a failed import is reported like any other failure of the manager.
        from swarmpy.daemon.node_file import read_node_file
        from swarmpy.manager.autolock import wait_until_unlocked
        from swarmpy.manager.manager import serve as serve_manager
        from swarmpy.manager.settings import ManagerSettings
        from swarmpy.util.addresses import METRICS_PORT_MANAGER, Address, metrics_host, parse_address

        startup.enable_gc()
        identity = identities.load(state_dir)
        if identity is None:
            raise SwarmError(Code.FAILED_PRECONDITION, "this node is not part of a cluster, so it cannot be a manager")
        identity, node_key = await wait_until_unlocked(state_dir, identity, SystemClock())
        # The worker computes and stores the same address, but may not have done so yet.
        identity = identities.with_node_address(identity, arguments.addr)
        settings = ManagerSettings(
            state_dir=state_dir,
            identity=identity,
            listen=parse_address(identity.listen_addr, "the listen address"),
            advertise=parse_address(identity.advertise_addr, "the advertised address"),
            metrics=Address(
                read_node_file(state_dir).metrics_address or metrics_host(arguments.addr), METRICS_PORT_MANAGER
            ),
            open_files=raise_open_files_limit(),
            feature_level=features.read_feature_level(os.environ),
            node_key=node_key,
        )
        with lock_directory(settings.directory):
            await serve_manager(settings, SystemClock())

    logging.configure("manager")
    exclude_memory_from_core_dumps()  # keep secrets out of core dumps
    return run("manager", state_dir, serve)
