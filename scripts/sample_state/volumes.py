"""Volumes, with their backups, transfers and lost data."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path
from typing import Final

from scripts.cluster import Cluster, Node, until
from scripts.sample_state.access import create_deployer_token, run_with_token
from scripts.sample_state.commands import CONTAINER, run_commands, while_paused
from swarmpy.model.spec.service_spec import (
    STACK_LABEL,
)
from tests.support.volume_plugin import VolumePluginServer

BACKUPS: Final = "backups"
"""The directory of the backup target, next to the nodes' directories."""
BACKED_UP: Final = "backed up"
"""The text of the file `saved` in the backup of the volume `ledger`."""
BACKUP_COMMANDS: Final = (
    f"backup target add --quiet --keep-state 7300d main {{root}}/{BACKUPS}",
    f"service create -q --name ledger {CONTAINER} --label {STACK_LABEL}=shop"
    " --mount source=ledger,target=/data,volume-label=made=before --backup-schedule '0 3 29 2 *'"
    " --backup-keep 7300d --backup-mode live --backup-target main pause:1",
    f"service create -q --name dumped {CONTAINER} --mount source=dumped,target=/data"
    " --backup-dump /dump --backup-restore /load pause:1",
    "service create -d --name frozen --resolve-image never --replicas 0 --mount source=frozen,target=/data"
    " --mount type=bind,source=/srv/large,target=/large --backup-include /large --backup-max-pause 20s pause:1",
)
ALBUM_COMMANDS: Final = (
    f"service create -q --name shop_album {CONTAINER} --label {STACK_LABEL}=shop --constraint node.hostname==node1"
    " --mount source=shop_album,target=/data --backup-schedule '0 3 29 2 *' --backup-keep 7300d pause:1",
    "backup run shop_album",
)
TRANSFER_COMMANDS: Final = (
    "backup run ledger",
    "backup verify ledger",
    "volume restore --yes ledger",
    "volume move --to node1 ledger",
    "volume import --node node1 imported {root}/pause.tar",
)
FAILING_COMMANDS: Final = ("backup run dumped", "volume move --from node1 --to node2 named")
"""Commands whose errors get stored: the image has no dump program, and a standalone container uses the volume."""


async def add_plugin_volume(node: Node, root: Path) -> None:
    (data := root / "plugin-data").mkdir()
    with VolumePluginServer(root / "plugins" / "nas.sock", data):
        await node.cli("volume", "create", "--driver", "nas", "--opt", "size=1g", "--label", "made=before", "share")


async def back_up_and_move(cluster: Cluster) -> None:
    """Back up and restore a volume on node2, and move it to the manager."""
    node = cluster.manager
    await run_commands(node, while_paused("node1", BACKUP_COMMANDS))
    volume = await cluster[1].client.volumes.get("ledger")
    await asyncio.to_thread(Path(volume.mountpoint, "saved").write_text, BACKED_UP)
    await run_commands(node, TRANSFER_COMMANDS)
    await run_commands(node, FAILING_COMMANDS, statuses=(1,))


async def narrow_backups(node: Node) -> None:
    """Have a deployer leave files out of a volume's backups and request a backup, which holds the earlier one."""
    await run_commands(node, ALBUM_COMMANDS)
    token = await create_deployer_token(node, "shop")
    await run_with_token(node, token, "service", "update", "-q", "--backup-exclude", "*.tmp", "shop_album")
    await run_with_token(node, token, "backup", "run", "shop_album")


async def lose_data(cluster: Cluster) -> None:
    """Delete a replica's volume from node2's disk, while the manager has another volume with that name."""
    node, worker = cluster.manager, cluster[1]
    create = f"service create -q --name bereft {CONTAINER} --volume-affinity require --mount src=lost,dst=/data pause:1"
    await run_commands(node, (*while_paused("node1", [create]), "service scale bereft=0", "volume create lost"))
    await asyncio.to_thread(Path((await node.client.volumes.get("lost")).mountpoint, "data").write_text, "other")
    await asyncio.to_thread(shutil.rmtree, Path((await worker.client.volumes.get("lost")).mountpoint).parent)
    await node.cli("service", "scale", "-d", "bereft=1")

    async def offers_the_other_copy() -> bool:
        return "adopt" in (await node.cli("alert", "issues", "--format", "json", check=False)).out

    await until(offers_the_other_copy, what="the data is missed")


async def fill_volumes(node: Node) -> None:
    """Write a file into each of a node's local volumes."""
    for volume in await node.client.volumes.list():
        if not volume.driver:
            await asyncio.to_thread(Path(volume.mountpoint, "data").write_text, f"stored in {volume.name}")
