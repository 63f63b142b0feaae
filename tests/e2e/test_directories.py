"""Data in the directories of real nodes, each of which has its own /var/opt."""

from __future__ import annotations

import asyncio
import os
import re
import subprocess

import pytest

from scripts.cluster import ROOT
from scripts.cluster.node import PROGRAM
from swarmpy.model.states import TaskState
from tests.support.overlay_swarm import IMAGE, OverlaySwarm

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "ip", "nft")]

STACK = f"""
services:
  db:
    image: {IMAGE}
    user: "999"
    command: sleep 1000
    stop_signal: SIGKILL
    network_mode: none
    volumes: ["/var/opt/db:/data"]
    deploy: {{update_config: {{monitor: 1ms}}, restart_policy: {{delay: 100ms}}}}
"""
OWN_VAR_OPT = 'mount -t tmpfs tmpfs /var/opt; mkdir /var/opt/db; exec "$@"'
"""A mount on the guide's /srv could hide the checkout, and directories below /tmp count as disposable."""


def guide_commands():
    section = (ROOT / "docs/guide/backups.md").read_text().split("## Move a directory into a volume")[1]
    return re.findall(r"^\$ (.*)", section.replace("/srv/", "/var/opt/"), re.MULTILINE)


async def test_a_directory_holds_its_replica_and_moves_into_a_volume_as_the_guide_says(tmp_path):
    async with OverlaySwarm(2, wrap=("unshare", "--mount", "sh", "-ec", OWN_VAR_OPT, "sh")) as swarm:
        cli, server = swarm.manager.cli, swarm.nodes[1]
        on_server = f"nsenter --target {server.pid('swarmpyd')} --mount"
        environ = {**os.environ, "PATH": f"{PROGRAM.parent}:{os.environ['PATH']}"}
        environ["SWARMPY_STATE_DIR"] = str(swarm.manager.state_dir)

        async def shell(line):
            line = line.replace("ssh root@server2", on_server).replace("server2", server.name)
            line = line.replace("stack deploy", "stack deploy --resolve-image never")
            await asyncio.to_thread(subprocess.run, ["sh", "-ec", line], cwd=tmp_path, env=environ, check=True)

        async def append(row):
            (task,) = await swarm.running("shop_db", 1)
            return swarm.run_in(task, "sh", "-c", f"echo {row} >>/data/rows; cat /data/rows").stdout.split()

        async def shows(text):
            async def is_shown():
                return text in (await cli("service", "ps", "--no-trunc", "shop_db")).out

            await swarm.until(is_shown, what=f"`service ps` shows {text!r}")

        async def is_stopped():
            return all(task.state is not TaskState.RUNNING for task in await swarm.tasks("shop_db"))

        await shell(f"{on_server} mount -t tmpfs -o uid=999,mode=700 disk /var/opt/db")
        await shell(f"{on_server} sh -ec 'echo 1 >/var/opt/db/rows; chown 999 /var/opt/db/rows'")
        (tmp_path / "compose.yaml").write_text(STACK)
        await shell("swarmpy stack deploy shop")
        assert await append(2) == ["1", "2"]

        await cli("node", "update", "--availability=drain", server.name)
        await shows(f"waits for node {server.name}, which has its data (directory /var/opt/db)")
        await swarm.until(is_stopped, what="the task has stopped")
        await shell(f"{on_server} sh -ec 'mkdir /var/opt/away; mount --move /var/opt/db /var/opt/away'")
        await cli("node", "update", "--availability=active", server.name)
        await shows("is no longer mounted at /var/opt/db")
        await shell(f"{on_server} mount --move /var/opt/away /var/opt/db")
        assert await append(3) == ["1", "2", "3"]

        stop, import_, deploy, start = guide_commands()
        await shell(stop)
        await swarm.until(is_stopped, what="the task has stopped")
        (tmp_path / "compose.yaml").write_text(f"{STACK.replace('/var/opt/db', 'data')}volumes: {{data: }}")
        with pytest.raises(subprocess.CalledProcessError):
            await shell(deploy)
        await shell(import_)
        await shell(deploy)
        await shell(start)
        assert await append(4) == ["1", "2", "3", "4"]
        await cli("stack", "rm", "shop")
