"""Events in which a host stays up, but its disk, its containerd or a shim stops working."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import time
from collections.abc import AsyncIterator
from typing import Final

from scripts.cluster import Node, until
from scripts.cluster.processes import send_signal
from scripts.trial.deployment import TrialError
from scripts.trial.production import Production
from swarmpy.errors import SwarmError
from swarmpy.linux import proc
from swarmpy.model.alerts.issues import Condition

STALL_S: Final = 90.0
REPORT_S: Final = 60.0
"""How long a fault may go without its issue."""


async def stalled_disk(production: Production) -> None:
    """Stall the disk of a host with a web replica for 90 s. The host must get its issue, and stay up."""
    host = production.spare_host
    stall = asyncio.ensure_future(production.hosts.disk(host).stall(STALL_S))
    try:
        await _await_issue(production, host, "does not respond to writes")
    finally:
        await stall
    if (await production.control_host.client.nodes.get(host.name)).is_down:
        raise TrialError(f"{host.name} was marked down")
    await _await_no_issue(production, host)


async def read_only_disk(production: Production) -> None:
    """Turn the disk of a host with a web replica read-only, and reboot the host once it has its issue."""
    host = production.spare_host
    production.hosts.disk(host).turn_read_only()
    try:
        await _await_issue(production, host, "the disk of")
    finally:
        await production.hosts.power_off(host)
        await production.hosts.power_on(host)
    await _await_no_issue(production, host)


async def hung_containerd(production: Production) -> None:
    """Stop containerd on the host with the shop's database. The node must restart it."""
    host = production.data_host
    async with containerd_stopped(host):
        await _await_issue(production, host, "containerd does not respond")
    await _await_no_issue(production, host)


@contextlib.asynccontextmanager
async def containerd_stopped(host: Node) -> AsyncIterator[None]:
    """Stop a host's containerd. On exit, wait until the node has replaced it."""
    pid = host.pid("containerd")
    host.freeze("containerd")
    try:
        yield
        await until(
            lambda: host.pids().get("containerd", pid) != pid, what="containerd is restarted", deadline_s=2 * REPORT_S
        )
    finally:
        host.thaw()


async def hung_shim(production: Production) -> None:
    """Stop the shim of a web replica, and replace all replicas."""
    task = (await production.ready_tasks("shop_web"))[0]
    if (stat := proc.read_stat(task.pid)) is None:
        raise TrialError(f"task {task.id} has no process")
    shim = stat.parent
    send_signal([shim], signal.SIGSTOP)
    await production.cli("service", "update", "--force", "shop_web")
    await until(lambda: proc.read_stat(shim) is None, what="the shim is gone", deadline_s=2 * REPORT_S)


async def _causes(production: Production, host: Node) -> list[str] | None:
    """Return the causes of a host's issues with its programs or its disk; None while there is no leader."""
    await asyncio.sleep(1.0)
    try:
        issues = await production.control_host.client.cluster.issues(timeout_s=2.0)
    except SwarmError as error:  # the host may have been the leader
        production.note(f"waiting: {error}")
        return None
    return [issue.cause for issue in issues if (issue.condition, issue.name) == (Condition.PROGRAM_UNUSABLE, host.name)]


async def _await_issue(production: Production, host: Node, text: str) -> None:
    async def is_reported() -> bool:
        return any(text in cause for cause in await _causes(production, host) or ())

    start_s = time.time()
    await until(is_reported, what=f"an issue of {host.name} says {text!r}", deadline_s=REPORT_S)
    production.note(f"the issue of {host.name} appeared after {time.time() - start_s:.0f} s")


async def _await_no_issue(production: Production, host: Node) -> None:
    async def has_ended() -> bool:
        return await _causes(production, host) == []

    await until(has_ended, what=f"the issue of {host.name} has ended", deadline_s=REPORT_S)
