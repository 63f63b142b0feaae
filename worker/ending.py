"""Stop a node's containers and remove their mounts: `python -m swarmpy.worker.ending --state-dir DIR`.

swarmpyd cannot talk to containerd itself, so it runs this when the node shuts down together with its tasks. The worker
has exited by then. Container records and their files remain for the next worker to clean up.
"""

from __future__ import annotations

import argparse
import asyncio
import signal
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.util import log
from swarmpy.util.aio.workarounds import backport_timeout_fix
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.containerd.instance import containerd_namespace, read_containerd_instance
from swarmpy.worker.containerd.types import STOP_GRACE_LABEL, STOP_SIGNAL_LABEL, Process, ProcessStatus
from swarmpy.worker.network.teardown import tear_down_networks
from swarmpy.worker.volume.mount_syscalls import unmount_below

CONTAINERD_START_TIMEOUT_S: Final = 10.0
DEFAULT_GRACE_S: Final = 10.0
MAX_GRACE_S: Final = 60.0
"""Upper limit on a container's stop grace period, because the machine is shutting down."""
KILL_TIMEOUT_S: Final = 5.0


async def stop_containers(client: ContainerdConnection, grace_s: float | None = None) -> list[str]:
    """Stop and delete all tasks in the client's namespace. Return an error message for each failure.

    Args:
        grace_s: time to wait after the stop signal; None uses each container's own grace period.
    """
    tasks = await client.tasks.list()
    outcomes = await asyncio.gather(*(_stop_and_delete(client, task, grace_s) for task in tasks))
    return [message for message in outcomes if message]


async def _stop_and_delete(client: ContainerdConnection, task: Process, grace_s: float | None) -> str:
    name = task.container_id
    try:
        if task.status is not ProcessStatus.STOPPED:
            await _stop(client, task, grace_s)
        await client.tasks.delete(name)
    except SwarmError as error:
        return "" if error.code is Code.NOT_FOUND else error.message
    except TimeoutError:
        return f"container {name} has not exited {KILL_TIMEOUT_S:g} s after SIGKILL"
    return ""


async def _stop(client: ContainerdConnection, task: Process, grace_s: float | None) -> None:
    name = task.container_id
    if task.status is ProcessStatus.RUNNING:
        labels = (await client.containers.get(name)).labels
        await client.tasks.kill(name, int(labels.get(STOP_SIGNAL_LABEL) or signal.SIGTERM))
        try:
            async with asyncio.timeout(_grace_s(labels) if grace_s is None else grace_s):
                await client.tasks.wait(name)
                return
        except TimeoutError:
            pass  # the grace period is over
    await client.tasks.kill(name, signal.SIGKILL, all_processes=True)
    async with asyncio.timeout(KILL_TIMEOUT_S):
        await client.tasks.wait(name)


def _grace_s(labels: Mapping[str, str]) -> float:
    configured_s = float(labels.get(STOP_GRACE_LABEL) or DEFAULT_GRACE_S)
    return MAX_GRACE_S if configured_s < 0 else min(configured_s, MAX_GRACE_S)


async def _stop_all_containers(state_dir: Path) -> list[str]:
    runtime = read_containerd_instance(state_dir)
    problems: list[str] = []
    if runtime.socket is not None:
        try:
            async with ContainerdConnection.connect(runtime.socket, containerd_namespace(state_dir)) as client:
                await client.wait_until_serving(CONTAINERD_START_TIMEOUT_S)
                problems += await stop_containers(client)
        except SwarmError as error:
            problems.append(error.message)
    return problems


def main(argv: Sequence[str] | None = None) -> int:
    """Stop the containers and clean up. Log any failures and return 1 if there were some."""
    parser = argparse.ArgumentParser(prog="swarmpy.worker.ending", description=__doc__)
    parser.add_argument("--state-dir", type=Path, required=True)
    args, _ = parser.parse_known_args(argv)  # swarmpyd passes the same options to all its children
    log.configure("containerend")
    backport_timeout_fix()
    problems = asyncio.run(_stop_all_containers(args.state_dir))
    problems += tear_down_networks(args.state_dir, containerd_namespace(args.state_dir).removeprefix("swarmpy-"))
    # Unmount root file systems of killed shims, pinned network namespaces and volumes with options. This is safe
    # because users do not mount disks under run/.
    problems += unmount_below(args.state_dir.resolve() / "run")
    for message in problems:
        structlog.get_logger().error("container_cleanup_failed", error=message)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
