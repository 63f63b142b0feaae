"""`node reboot` with real processes. The nodes find only a stand-in for `systemctl`, and the test restarts them."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from scripts.cluster import Cluster, Node
from swarmpy.model.spec.service_spec import UpdateConfig
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC
from tests.support.managers import wait_for_tasks
from tests.support.swarm import process_spec

pytestmark = pytest.mark.e2e

DEADLINE_S = 200.0
SYSTEMCTL = """#!/bin/sh
case "$*" in
--version) echo stand-in ;;
*reboot)
    if [ -e "$MACHINE/inhibited" ]; then echo "Operation inhibited" >&2; exit 1; fi
    : > "$MACHINE/ordered" ;;
esac
"""


class Machines(Cluster):
    """A cluster whose nodes each have a directory for their boot ID, and for the files of the stand-in."""

    def __init__(self, directory: Path) -> None:
        (programs := directory / "bin").mkdir()
        (programs / "systemctl").write_text(SYSTEMCTL)
        (programs / "systemctl").chmod(0o755)
        environ = {**os.environ, "PATH": str(programs), "NOTIFY_SOCKET": str(directory / "notify")}
        found = subprocess.run(["systemctl", "--version"], env=environ, capture_output=True, text=True, check=True)
        assert found.stdout == "stand-in\n", "no node may start where it could reach the real systemctl"
        super().__init__(spec=SLOW_HEARTBEAT_SPEC, environ=environ)
        self._directory = directory
        self.rebooted: list[str] = []

    def machine(self, node: Node) -> Path:
        return self._directory / node.name

    def add(self, *, is_required: bool) -> None:
        node = self.new_node()
        (machine := self.machine(node)).mkdir()
        (machine / "boot_id").write_text("first")
        if is_required:
            (machine / "required").touch()
        node.state_dir.mkdir()
        (node.state_dir / "node.toml").write_text(f'[reboot]\nrequired-file = "{machine}/required"\n')
        node.environ |= {"MACHINE": str(machine), "SWARMPY_BOOT_ID_FILE": str(machine / "boot_id")}
        node.start()

    async def follow_orders(self) -> None:
        while True:
            await asyncio.sleep(0.05)
            for node in self.nodes:
                if ((machine := self.machine(node)) / "ordered").exists():
                    self.rebooted.append(node.name)
                    await asyncio.to_thread(node.power_off)
                    (machine / "ordered").unlink()
                    (machine / "required").unlink(missing_ok=True)
                    (machine / "boot_id").write_text(f"boot-{len(self.rebooted)}")
                    node.start()


@asynccontextmanager
async def machines(directory: Path, *required: bool, managers: int) -> AsyncIterator[Machines]:
    cluster = Machines(directory)
    following = asyncio.create_task(cluster.follow_orders())
    try:
        for is_required in required:
            cluster.add(is_required=is_required)
        await cluster.form(managers)
        yield cluster
    finally:
        following.cancel()
        await asyncio.gather(following, return_exceptions=True)
        await cluster.close()
        await asyncio.to_thread(cluster.discard)


async def reboot(node: Node, *args: str, status: int = 0, stdin: bytes = b"") -> str:
    done = await node.cli("node", "reboot", *args, check=False, stdin=stdin, timeout_s=DEADLINE_S)
    assert done.status == status, done.out + done.err
    return done.out + done.err


async def test_required_nodes_reboot_in_turn_with_the_leader_last(tmp_path: Path) -> None:
    async with machines(tmp_path, True, False, False, True, managers=3) as cluster:
        command = (sys.executable, "-c", "import signal; signal.pause()")
        await cluster.client.services.create(
            process_spec("web", *command, replicas=4, update=UpdateConfig(monitor_s=0.1))
        )
        await wait_for_tasks(cluster, "web", 4)
        await cluster.client.users.create("ann")  # starts the audit log
        node = cluster.manager
        assert (await node.cli("node", "ls")).out.count("Required") == 2
        assert "2 required" in (await node.cli("swarm", "status")).out
        assert "No node was rebooted" in await reboot(node, "--required", stdin=b"n\n", status=1)

        printed = await reboot(node, "--required", stdin=b"y\n")
        assert "node1: rebooted" in printed
        assert sorted(cluster.rebooted) == ["node1", "node4"]
        assert cluster.rebooted[0] == "node4"
        await wait_for_tasks(cluster, "web", 4)
        assert "REBOOT" not in (await node.cli("node", "ls")).out
        assert "No node requires a reboot" in await reboot(node, "--required")
        events = (await cluster[1].cli("events", "--since", "10m", "--until", "0s", "--filter", "type=node")).out
        assert "reboot-completed" in events
        assert "RebootNodes" in (await node.cli("audit")).out


async def test_a_single_manager_reports_a_refusal_and_reboots_itself_on_retry(tmp_path: Path) -> None:
    async with machines(tmp_path, False, managers=1) as cluster:
        node = cluster.manager
        (cluster.machine(node) / "inhibited").touch()
        printed = await reboot(node, "--yes", "self", status=1)
        assert "with one manager, the swarm has no leader" in printed
        assert "node1: failed: `systemctl reboot` failed: Operation inhibited" in printed
        assert "Operation inhibited" in await reboot(node)
        await node.cli("swarm", "snapshot", "save", snapshot := str(tmp_path / "during.snap"))
        assert "node1: canceled" in await reboot(node, "--cancel")

        (cluster.machine(node) / "inhibited").unlink()
        assert "node1: rebooted" in await reboot(node, "--yes", "node1")
        assert await node.client.on_node("node1").order_reboot("first") == ""  # an order from before the reboot
        (node.state_dir / "node.toml").write_text("[reboot]\nmanaged = false\n")
        assert "managed = false" in await node.client.on_node("node1").order_reboot("boot-1")
        assert not (cluster.machine(node) / "ordered").exists()
        assert cluster.rebooted == ["node1"]

        await node.cli("swarm", "leave", "--force")
        await node.cli("swarm", "snapshot", "restore", snapshot)
        assert "no reboot is in progress" in await reboot(node)


async def test_two_managers_reboot_although_each_reboot_costs_the_quorum(tmp_path: Path) -> None:
    async with machines(tmp_path, False, False, managers=2) as cluster:
        printed = await reboot(cluster.manager, "--yes", "node1", "node2")
        assert "with two managers, the swarm has no leader" in printed
        assert sorted(cluster.rebooted) == ["node1", "node2"]
