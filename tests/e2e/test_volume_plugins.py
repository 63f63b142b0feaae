"""A volume plugin on a real node: tasks wait for it, store their data through it, and leave nothing mounted."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from scripts.cluster import Node, until
from tests.support.images import busybox_image, write_layout_tar
from tests.support.single_node import single_node
from tests.support.volume_plugin import VolumePluginServer

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers")]
STACK = """
services:
  db:
    image: box
    command: sh -c "echo run >> /data/runs; exec sleep 1000"
    stop_grace_period: 0s
    volumes: [data:/data]
volumes: {data: {driver: "nas:latest", name: gv0/db, driver_opts: {size: 1g}}}
"""


async def until_shown(node: Node, text: str, *command: str) -> str:
    async def poll() -> str | None:
        shown = (await node.cli(*command)).out
        return shown if text in shown else None

    return await until(poll, what=f"`{' '.join(command)}` shows {text}")


async def test_service_stores_data_through_a_volume_plugin(tmp_path: Path) -> None:
    archive, plugins, data = tmp_path / "box.tar", tmp_path / "plugins", tmp_path / "data"
    write_layout_tar(archive, {"box:latest": busybox_image(cmd=("sh",))})
    data.mkdir()
    async with single_node(f'[containers]\nvolume-plugins = ["{plugins}"]\n') as node:
        await node.cli("load", "-i", str(archive))
        await node.cli("swarm", "init")
        (tmp_path / "c.yml").write_text(STACK)
        await node.cli("stack", "deploy", "-d", "--resolve-image", "never", "-c", str(tmp_path / "c.yml"), "s")
        await until_shown(node, "no volume driver nas:latest", "service", "ps", "--no-trunc", "s_db")
        with VolumePluginServer(plugins / "nas.sock", data) as plugin:
            await until_shown(node, "Running", "service", "ps", "--format", "{{.CurrentState}}", "s_db")
            names = "{{range .Description.Engine.Plugins}}{{.Name}} {{end}}"
            assert (await node.cli("node", "inspect", "self", "--format", names)).out == "local nas \n"
            assert plugin.calls_to("VolumeDriver.Create") == [{"Name": "gv0/db", "Opts": {"size": "1g"}}]
            await until_shown(node, "gv0-db", "volume", "ls", "-f", "driver=nas")

            os.kill(node.pid("worker"), signal.SIGKILL)
            await until_shown(node, "Running", "service", "ps", "--format", "{{.CurrentState}}", "s_db")
            await node.cli("service", "update", "--force", "--update-monitor", "1ms", "s_db")
            db = (await node.cli("ps", "-q", "-f", "name=s_db")).out.strip()
            await until_shown(node, "run\nrun\n", "exec", db, "cat", "/data/runs")
            assert len(plugin.calls_to("VolumeDriver.Mount")) == 2 and plugin.users["gv0/db"] == 1
            refused = await node.cli("volume", "rm", "gv0/db", check=False)
            assert "is in use by container" in refused.err
            await node.cli("stack", "rm", "s")
            await until_shown(node, "[]", "volume", "inspect", "--format", "{{json .UsedBy}}", "gv0/db")
            await node.cli("volume", "rm", "gv0/db")
            assert plugin.users["gv0/db"] == 0
            await node.cli("volume", "create", "--driver", "nas", "-o", "size=2g", "other")
            await node.cli("run", "--rm", "-v", "other:/data", "box", "touch", "/data/by-name")
            assert [str(path.relative_to(data)) for path in data.rglob("*")] == ["other", "other/by-name"]
