"""Hosts that the managers can reboot. Their nodes find a stand-in for `systemctl` before the real one."""

from __future__ import annotations

import asyncio
import subprocess
from pathlib import Path
from typing import Final

from scripts.cluster import Node
from scripts.trial.hosts import Hosts

_SYSTEMCTL: Final = """#!/bin/sh
case "$*" in *reboot) : > "$REBOOT_ORDER" ;; esac
"""


class RebootingHosts(Hosts):
    """The trial plays systemd's part, with `next_reboot_order` and `finish_shutdown`."""

    def new_node(self, *, name: str = "") -> Node:
        node = super().new_node(name=name)
        (programs := self.root / f"{node.name}.bin").mkdir()
        (programs / "systemctl").write_text(_SYSTEMCTL)
        (programs / "systemctl").chmod(0o755)
        node.environ |= {
            "PATH": f"{programs}:{node.environ['PATH']}",
            "NOTIFY_SOCKET": str(self.root / "notify"),
            "REBOOT_ORDER": str(self._order(node)),
        }
        return node

    async def next_reboot_order(self) -> Node:
        """Wait until a node has run `systemctl reboot`, and return it."""
        while True:
            for node in self.nodes:
                if self._order(node).exists():
                    self._order(node).unlink()
                    return node
            await asyncio.sleep(0.2)

    async def finish_shutdown(self, node: Node) -> None:
        """Do what systemd does after the unit's `ExecStop`: stop swarmpyd, flush the disk, and power off."""
        await node.close()
        node.terminate()
        await asyncio.to_thread(node.wait_stopped)
        await asyncio.to_thread(subprocess.check_call, ("sync", "--file-system", str(node.state_dir)))
        await self.power_off(node)

    def _order(self, node: Node) -> Path:
        return self.root / f"{node.name}.reboot"
