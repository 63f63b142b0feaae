"""Entry point of the worker process: parse arguments, lock the state directory and run the worker."""

from __future__ import annotations

from swarmpy.linux import malloc
from swarmpy.util import log as logging
from swarmpy.util.bootstrap import startup
from swarmpy.util.bootstrap.process import exclude_memory_from_core_dumps, lock_directory, options, run
from swarmpy.util.clock import SystemClock


def main() -> int:
    """Run a worker; return its exit status."""
    arguments = options()

    async def serve() -> None:
        # Import here so that an import error is reported as a failure of this process.
        from swarmpy.worker.containerd.instance import read_containerd_instance
        from swarmpy.worker.containerd.oci_runtimes import is_new_node
        from swarmpy.worker.machine.host import detect_node_environment
        from swarmpy.worker.worker import Worker

        startup.enable_gc()
        node_env = detect_node_environment(
            arguments.state_dir, arguments.addr, arguments.data_addr, arguments.mesh_addr
        )
        with lock_directory(node_env.state_dir / "worker"):
            if is_new_node(node_env.state_dir) and read_containerd_instance(node_env.state_dir).socket is not None:
                from swarmpy.worker.executor.container.crun_probe import choose_default_runtime

                await choose_default_runtime(node_env.state_dir)
            await Worker(node_env, SystemClock()).run()

    malloc.share_one_arena()
    logging.configure("worker")
    exclude_memory_from_core_dumps()  # keep secrets out of core dumps
    return run("worker", arguments.state_dir, serve)
