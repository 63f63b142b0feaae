"""The nodes' settings, and what the managers record about them: names, clones, upgrades, faults and reboots."""

from __future__ import annotations

import asyncio
import shutil
import socket
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

from scripts.cluster import Cluster, Node, until
from scripts.sample_state.commands import CONTAINER, run_commands
from swarmpy import __version__
from swarmpy.model.cluster.reboot import RebootStep
from swarmpy.model.states import NodeState
from swarmpy.worker.machine.namespace import open_in
from tests.support.installations import make_release

PROGRAMS: Final = "bin"
"""The only directory on the nodes' PATH, next to the nodes' directories."""
NODE_FILES: Final = {
    "node1": """\
[network]
address-pools = ["10.99.0.0/16"]

[containers]
allow-devices = ["/dev/fuse"]
volume-plugins = ["{root}/plugins"]

[reboot]
managed = false
""",
    "node2": "",
    "node3": "",
}
"""Each node's node.toml."""
NAT_ADDRESS: Final = "10.83.0.200"
NAT: Final = (
    "add table ip router; add chain ip router out { type nat hook postrouting priority 100; }; "
    f"add rule ip router out tcp dport 2377-2378 snat to {NAT_ADDRESS}"
)
FIREWALL: Final = "add table inet own; add chain inet own forward { type filter hook forward priority 0; policy drop; }"
INPUT_FIREWALL: Final = (
    "add table inet own; add chain inet own input { type filter hook input priority 0; policy drop; }; "
    "add rule inet own input accept"
)
SPARE_NODE_COMMANDS: Final = (
    f"service create -q --name roaming {CONTAINER} --constraint node.hostname==node3"
    " --volume-affinity prefer --mount source=left,target=/left pause:1",
    "service update -q --constraint-rm node.hostname==node3 --constraint-add node.hostname==node2 roaming",
    "service create -q --process --name visitor --constraint node.hostname==node3 -- /bin/sleep 1000",
    "service update -q --constraint-rm node.hostname==node3 visitor",
    "node update --availability pause node3",
)
"""Commands that leave a volume and one task on node3, which then gets no other tasks."""
TAKEN_PORT: Final = 8084


def prepare_network(cluster: Cluster) -> None:
    """Put node3 behind NAT and a firewall that blocks its containers, both of which the managers record."""
    manager, node = cluster[0], cluster[2]
    subprocess.run([*manager.location.nsenter, "ip", "route", "add", NAT_ADDRESS, "via", node.address], check=True)
    subprocess.run([*node.location.nsenter, "nft", f"{NAT}; {FIREWALL}"], check=True)


async def rename(cluster: Cluster, node: Node, hostname: str) -> None:
    async def is_recorded() -> bool:
        return any(row.name == hostname for row in await cluster.list_nodes())

    node.name = hostname
    await node.restart()
    await until(is_recorded, what="the node has its new name")


async def reboot_and_clone(cluster: Cluster, node: Node) -> None:
    """Give a node a former boot and a clone, which the managers refuse and an admin then rejects."""

    async def is_recorded(field: str) -> bool:
        return bool(getattr(await cluster.client.nodes.get(node.name), field))

    _set_boot_id(node, "second")
    await node.restart()
    await until(lambda: is_recorded("former_boot_ids"), what="the former boot is stored")
    clone = cluster.new_node(name="clone")
    cluster.nodes.remove(clone)  # the later steps address every node
    shutil.copytree(node.state_dir, clone.state_dir, ignore=shutil.ignore_patterns("run", "*.sock"))
    clone.environ = dict(node.environ)
    _set_boot_id(clone, "cloned")
    clone.start()
    try:
        await until(lambda: is_recorded("clones"), what="the clone is refused")
    finally:
        clone.terminate()
        await asyncio.to_thread(clone.wait_stopped)
    await cluster.manager.cli("node", "update", "--keep-machine", node.address, node.name)


def _set_boot_id(node: Node, boot_id: str) -> None:
    (file := node.log_path.with_suffix(".boot")).write_text(boot_id)
    node.environ["SWARMPY_BOOT_ID_FILE"] = str(file)


async def upgrade(node: Node, root: Path) -> None:
    """Upgrade to another build of this same release."""
    archive = make_release(root / "rebuilt", __version__, code="# rebuilt")
    await node.cli("swarm", "upgrade", str(archive), "--snapshot", str(root / "before.snap"), timeout_s=180.0)
    await node.cli("swarm", "upgrade", "--finalize")


async def take_port(cluster: Cluster) -> None:
    """Keep node2 from serving a published port. The socket is closed when this process ends."""
    taken = open_in(cluster[1].location.netns, lambda: socket.create_server(("", TAKEN_PORT)))
    taken.detach()
    await cluster.manager.cli("service", "update", "-d", "--publish-add", f"{TAKEN_PORT}:8000/http", "scaled")

    async def is_reported() -> bool:
        return bool((await cluster.client.nodes.get("node2")).unserved_ports)

    await until(is_reported, what="node2 reports the port")


async def report_firewalls(cluster: Cluster) -> None:
    """Have the nodes manage ufw. Each finds another firewall in charge, and only reports that."""
    for node in cluster.nodes:
        await asyncio.to_thread(subprocess.run, [*node.location.nsenter, "nft", INPUT_FIREWALL], check=True)
    await run_commands(cluster.manager, ["swarm update --firewall"], statuses=(0, 1))

    async def are_reported() -> bool:
        return all(row.description.firewall for row in await cluster.list_nodes())

    await until(are_reported, what="the nodes report their firewalls")


@asynccontextmanager
async def broken_rsync(cluster: Cluster, node: Node) -> AsyncIterator[None]:
    """Give all nodes an rsync that fails, and wait until `node` reports that. Afterwards, repair it."""
    link = cluster.root / PROGRAMS / "rsync"
    working = link.rename(link.with_name("rsync.working"))
    link.write_text("#!/bin/sh\nexit 1\n")
    link.chmod(0o755)

    async def is_reported() -> bool:
        faults = (await cluster.client.nodes.get(node.name)).description.program_faults
        return any(fault.program == link.name for fault in faults)

    try:
        await until(is_reported, what=f"{node.name} reports the broken program")
        yield
    finally:
        working.replace(link)


async def begin_reboot(node: Node, worker: Node) -> None:
    """Leave a reboot whose node has not come back. A canceled reboot would end as soon as the node is down."""

    async def is_ordered() -> bool:
        return (await node.client.nodes.get(worker.name)).reboot_step is RebootStep.REBOOTING

    await node.cli("node", "reboot", "--detach", "--yes", "--force", worker.name)
    await until(is_ordered, what="the reboot is ordered")
    await asyncio.to_thread(worker.power_off)

    async def is_down() -> bool:
        return (await node.client.nodes.get(worker.name)).state is NodeState.DOWN

    await until(is_down, what="the node's silence has been stored, and has ended in its absence")
