"""The bytes that leave the client in `stack deploy --build`, and a scale and a rollback without client and holder.

    python -m scripts.bench upload [--nodes 3 10] [--megabytes 50]

Needs root. For each number of nodes, the application is deployed and then changed by one line. The bytes are counted on
the client's network interface, so they include TLS, TCP and all other calls of the command. Then the client's files are
deleted and a holder loses its power. The service is scaled onto a new node, which has no layer, and rolled back.
"""

from __future__ import annotations

import argparse
import asyncio
import shutil
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from scripts.bench.application import Application
from scripts.bench.developer import SERVICE, STACK, TIMEOUT_S, Developer, developer_with_swarm, load_base
from scripts.bench.report import Row, print_table, report
from scripts.cluster import until
from swarmpy.model.spec.swarm_image import COPIES, stored_bytes


async def wait_for_version(developer: Developer, version: int, replicas: int, node_id: str) -> None:
    """Wait until the files of all tasks have a version, and one of the tasks is on the given node."""

    def read_version(pid: int) -> int | None:
        try:
            return int(Path(f"/proc/{pid}/root/app/version").read_text().partition("\n")[0])
        except (FileNotFoundError, ProcessLookupError):  # the task has ended, or its node has lost its power
            return None

    async def is_running() -> bool:
        tasks = [task for task in await developer.running_tasks() if task.is_wanted]
        versions = [read_version(task.status.pid) for task in tasks]
        return versions == [version] * replicas and any(task.node_id == node_id for task in tasks)

    await until(is_running, what=f"{replicas} tasks run version {version}", deadline_s=TIMEOUT_S)


async def survive_losses(developer: Developer, version: int) -> tuple[float, float, float]:
    """Lose a holder. Return the seconds until a scale has ended, a rollback after it, and all copies are replaced."""
    cluster = developer.cluster
    images, replicas, new = cluster.client.swarm_images, len(cluster.nodes) + 1, cluster.new_node()
    holders = set.intersection(*(set(status.holders) for status in await images.list(STACK)))
    lost = next(node for node in cluster.workers if node.name in holders)
    await asyncio.to_thread(lost.power_off)
    lost_at_s = time.monotonic()
    new.start()
    await cluster.join([new])
    new_id = (await new.client.node.info()).node_id
    await cluster.manager.cli("service", "scale", "--detach", f"{SERVICE}={replicas}")
    await wait_for_version(developer, version, replicas, new_id)
    scaled_at_s = time.monotonic()
    await cluster.manager.cli("service", "rollback", "--detach", "--to=1", SERVICE)
    await wait_for_version(developer, version - 1, replicas, new_id)
    rolled_back_at_s = time.monotonic()

    async def has_all_copies() -> bool:
        statuses = await images.list(STACK)
        return all(len(set(status.ready_holders) - {lost.name}) == COPIES for status in statuses)

    await until(has_all_copies, what="the lost copies are replaced", deadline_s=TIMEOUT_S)
    copied_at_s = time.monotonic()
    lost.start()  # so that it removes its mounts
    await lost.ready()
    return scaled_at_s - lost_at_s, rolled_back_at_s - scaled_at_s, copied_at_s - lost_at_s


async def measure_size(directory: Path, nodes: int, megabytes: int) -> Row:
    app = await asyncio.to_thread(Application, directory, megabytes)
    await load_base(app)
    async with developer_with_swarm(app, nodes) as developer:
        sizes, total_bytes = [], 0
        for name in ("first", "change"):
            sent_bytes = (await developer.deploy_change()).sent_bytes
            new_bytes = stored_bytes(await developer.cluster.client.swarm_images.available(STACK)) - total_bytes
            total_bytes += new_bytes
            sizes += [sent_bytes, new_bytes]
            report(f"upload_{name}", sent_bytes, None, "bytes", new_blob_bytes=new_bytes, nodes=nodes)
        await asyncio.to_thread(shutil.rmtree, directory)
        return nodes, *sizes, *await survive_losses(developer, app.version)


async def measure(directory: Path, sizes: Sequence[int], megabytes: int) -> None:
    sent = ("first: sent bytes", "of new blobs", "change: sent bytes", "of new blobs")
    print_table(
        ("nodes", *sent, "loss to scaled s", "rollback s", "loss to two copies, at most s"),
        [await measure_size(directory / str(nodes), nodes, megabytes) for nodes in sizes],
    )


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, nargs="+", default=[3, 10], help="sizes of the swarm, each at least 3")
    parser.add_argument("--megabytes", type=int, default=50, help="size of the base image")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="upload-") as directory:
        asyncio.run(measure(Path(directory), options.nodes, options.megabytes))
    return 0


if __name__ == "__main__":
    sys.exit(main())
