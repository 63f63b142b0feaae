"""Application bytes that are readable between nodes, under load and during faults, with and without the mesh.

    python -m scripts.bench mesh_capture [--only mesh|control] [--mtu 1450] [--seconds 3]

Three nodes run in network namespaces, and tcpdump captures at their switch. One client for each path sends its marker
to echo servers in a closed loop; see `tests/support/marked_traffic.py`. With the mesh, no marker may be readable, and
no packet may be other than WireGuard's, control traffic or neighbour discovery. The control run has no mesh and no
faults, and must find every path's marker. Failed exchanges are listed, but expected while a fault lasts.
Before the faults, large streams and datagrams of many sizes must arrive on every path.

The upgrade's archives are those of the tests, so both releases run this source tree. Needs root.
"""

from __future__ import annotations

import argparse
import asyncio
import socket
import sys
import tempfile
import threading
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

from scripts.bench.report import Row, print_table, report
from scripts.cluster import Namespaces, Node, until
from swarmpy import __version__
from swarmpy.daemon.settings import WIREGUARD
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.upgrade import UpgradeState
from swarmpy.model.networking.mesh import MeshSpec
from swarmpy.worker.network.link import names
from swarmpy.worker.runtime import node_key
from tests.support.installations import InstalledCluster, installed_cluster, make_release
from tests.support.marked_traffic import (
    TrafficPath,
    capturing,
    lost_sizes,
    run_on,
    set_mtu,
    start_paths,
    wait_for_paths,
)

NODES: Final = 3
SIZES_BYTES: Final = {socket.SOCK_STREAM: (200, 3000, 64000), socket.SOCK_DGRAM: (200, 1400, 4000)}
PAUSE_S: Final = 0.05
UPGRADE_TIMEOUT_S: Final = 200.0


class Faults:
    """What happens to a cluster during the capture. Each method returns when it is over."""

    def __init__(self, cluster: InstalledCluster, archive: Path) -> None:
        self._cluster, self._archive = cluster, archive

    def by_name(self) -> dict[str, Callable[[], Awaitable[None]]]:
        return {
            "workers killed": lambda: self._kill("worker"),
            "data planes killed": lambda: self._kill("dataplane"),
            "swarmpyd killed": lambda: self._kill("swarmpyd"),
            "wireguard-go killed": lambda: self._kill(WIREGUARD),
            "device deleted, rules flushed": self._delete_device,
            "upgrade": self._upgrade,
            "node removed": self._remove_node,
        }

    async def _kill(self, process: str) -> None:
        for node in self._cluster.nodes:
            if process in node.pids():  # with the kernel's module, there is no wireguard-go
                old = await asyncio.to_thread(node.kill, process)

                async def is_replaced(node: Node = node, old: int = old) -> bool:
                    return node.pids().get(process, old) != old

                await until(is_replaced, what=f"{process} of {node.name} runs again")
                await node.ready()

    async def _delete_device(self) -> None:
        """Remove the device and the rules while the worker is frozen, so that only the route is left."""
        for node in self._cluster.nodes[:2]:
            node.freeze("worker")
            run_on(node, "ip", "link", "delete", names.mesh(node_key(node.state_dir)))
            run_on(node, "nft", "flush", "ruleset")
            await asyncio.sleep(1.5)
            node.thaw()

    async def _upgrade(self) -> None:
        snapshot = str(self._cluster.root / "snapshot")
        await self._cluster.manager.cli("swarm", "upgrade", "--detach", str(self._archive), "--snapshot", snapshot)

        async def has_ended() -> bool:
            try:
                plan = await self._cluster.client.upgrades.get(timeout_s=2.0)
            except SwarmError:  # the manager is restarting
                return False
            if plan is not None and plan.is_paused:
                raise RuntimeError(f"the upgrade went wrong: {plan}")
            return plan is not None and plan.state is UpgradeState.UPGRADED

        await until(has_ended, what="the upgrade ends", deadline_s=UPGRADE_TIMEOUT_S)

    async def _remove_node(self) -> None:
        await self._cluster.manager.cli("node", "rm", "--force", self._cluster[-1].name)


@asynccontextmanager
async def under_load(paths: Sequence[TrafficPath]) -> AsyncIterator[Counter[tuple[str, bool]]]:
    """Exchange markers on all paths. Yield the exchanges by path and success, which are counted on exit."""
    stop, results = threading.Event(), Counter[tuple[str, bool]]()

    def load(path: TrafficPath) -> list[tuple[str, bool]]:
        found = []
        while not stop.wait(PAUSE_S):
            found += [(path.name, path.exchange(size, timeout_s=2.0)) for size in SIZES_BYTES[path.kind]]
        return found

    with ThreadPoolExecutor(len(paths)) as threads:
        loads = [asyncio.wrap_future(threads.submit(load, path)) for path in paths]
        try:
            yield results
        finally:
            stop.set()
            for found in await asyncio.gather(*loads):
                results.update(found)


async def measure(directory: Path, mtu: int, seconds: float, *, mesh: bool) -> bool:
    """Run the phases, print the results, and return whether they are as they must be."""
    hosts = Namespaces()
    set_mtu(hosts, NODES, mtu)
    old, new = make_release(directory / "old", __version__), make_release(directory / "new", "99.0.0")
    spec = ClusterSpec(mesh=MeshSpec() if mesh else None)
    rows: list[Row] = []
    readable, unexpected, packets, missed = Counter[str](), 0, 0, 0
    async with installed_cluster(*[old] * NODES, spec=spec, network=hosts) as cluster, AsyncExitStack() as stack:
        stack.push_async_callback(asyncio.to_thread, cluster.stop)  # only a graceful stop removes tasks' namespaces
        paths = await start_paths(cluster, hosts, encrypted=mesh)
        lost = await asyncio.to_thread(lost_sizes, paths) if mesh else {}
        if lost:
            print(f"paths that lose large transfers, with the size: {lost}")
        for name, fault in {"steady": None, **(Faults(cluster, new).by_name() if mesh else {})}.items():
            with capturing(hosts, directory / "capture") as capture:
                async with under_load(paths) as results:
                    if fault is not None:
                        await fault()
                    await wait_for_paths(paths)
                    await asyncio.sleep(seconds)
            failed = {path: count for (path, is_ok), count in results.items() if not is_ok}
            print(f"{name}: failed exchanges {failed}", *capture.unexpected[: 5 * mesh], sep="\n  ")
            counts = capture.packets, capture.missed, len(capture.unexpected), capture.markers.total()
            rows.append((name, results.total(), sum(failed.values()), *counts))
            readable += capture.markers
            unexpected, packets, missed = unexpected + counts[2], packets + counts[0], missed + counts[1]
    print_table(("phase", "exchanges", "failed", "packets", "not captured", "other packets", "markers"), rows)
    details = {"paths": len(paths), "readable_paths": len(readable), "packets": packets, "other_packets": unexpected}
    report("mesh_capture" if mesh else "mesh_capture_control", readable.total(), None, "markers", mtu=mtu, **details)
    return not (readable or unexpected or missed or lost) if mesh else len(readable) == len(paths)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=("control", "mesh"), help="run only one of the two")
    parser.add_argument("--mtu", type=int, default=1500, help="the MTU of the nodes' links")
    parser.add_argument("--seconds", type=float, default=3.0, help="how long the load continues after each fault")
    args, passed = parser.parse_args(), []
    for run in [args.only] if args.only else ("control", "mesh"):
        with tempfile.TemporaryDirectory() as directory:
            passed.append(asyncio.run(measure(Path(directory), args.mtu, args.seconds, mesh=run == "mesh")))
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
