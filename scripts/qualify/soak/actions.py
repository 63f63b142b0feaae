"""The soak's operations and faults. To add one, write a function and add a row to `ACTIONS`.

An operation raises `CommandError` or `SwarmError` if the swarm reports a failure. Another step can be the cause of
that, so the operation must be safe to repeat. It raises a plain `TrialError` if a reported success is untrue.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import random
import secrets
import signal
from collections.abc import AsyncIterator
from typing import Final

from scripts.cluster import Node, until
from scripts.cluster.command_line import Output
from scripts.cluster.processes import send_signal
from scripts.qualify.soak.periods import ACME_HOST
from scripts.qualify.soak.plan import HOSTS, Action, Step
from scripts.trial import images
from scripts.trial.containers import running_programs
from scripts.trial.deployment import COMMAND_TIMEOUT_S, CommandError, TrialError
from scripts.trial.events import host_of_shop_data
from scripts.trial.production import CLUSTER, SHOP_HOST, Production
from scripts.trial.sick_hosts import REPORT_S, containerd_stopped
from swarmpy.client.call import DEFAULT_TIMEOUT_S
from swarmpy.errors import SwarmError
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy
from swarmpy.model.spec.service_spec import ServiceSpec

_KILL_INTERVAL_S: Final = 10.0

# Operations.


async def deploy(production: Production, step: Step) -> None:
    """Deploy whichever of the two good releases is not running now."""
    image = _other_release(production)
    await production.deploy_shop(image)
    production.shop_image = image


async def killed_deploy(production: Production, step: Step) -> None:
    """Kill a deploy's client after 1 to 13 s. The deploy must succeed without it, or have changed nothing."""
    image, earlier = _other_release(production), await _last_ended_deploy(production)
    before = await _shop_specs(production)
    with contextlib.suppress(TimeoutError):  # the timeout kills the command with SIGKILL
        await asyncio.wait_for(production.deploy_shop(image), step.duration_s / 3)
    await asyncio.sleep(DEFAULT_TIMEOUT_S)  # the killed client's last call may still take effect
    latest = await _last_ended_deploy(production)
    if latest.id == earlier.id or latest.is_staging:
        if await _shop_specs(production) != before:
            raise TrialError("a deploy that was killed before its commit has changed a service")
        await production.deploy_shop(image)
    elif latest.result is not DeployResult.SUCCEEDED:
        raise CommandError(f"the deploy did not succeed without its client: {latest.message}")
    production.shop_image = image


async def _shop_specs(production: Production) -> dict[str, ServiceSpec]:
    services = (listed.service for listed in await production.control_host.client.services.list())
    return {service.name: service.spec for service in services if service.stack == "shop"}


async def _last_ended_deploy(production: Production) -> StackDeploy:
    async def poll() -> StackDeploy | None:
        with contextlib.suppress(SwarmError):  # another step may have killed the leader
            latest, *_ = await production.control_host.client.deploys.list("shop")
            return None if latest.is_active else latest
        return None

    return await until(poll, what="the leader has finished the deploy", deadline_s=COMMAND_TIMEOUT_S)


def _other_release(production: Production) -> str:
    return images.NEXT_IMAGE if production.shop_image == images.FIRST_IMAGE else images.FIRST_IMAGE


async def bad_migration(production: Production, step: Step) -> None:
    """Deploy an image whose migration fails, and then a good one."""
    _expect_failure(await production.deploy_shop(images.BROKEN_IMAGE, check=False), "contains null values")
    for service in ("shop_web", "shop_worker"):
        if images.BROKEN_IMAGE in await production.running_images(service):
            raise TrialError(f"{service} runs the image whose migration has failed")
    await deploy(production, step)


async def bad_update(production: Production, step: Step) -> None:
    """Give the web server an option that makes it exit, which must be rolled back. Then deploy a good release."""
    option = "--env-add=GUNICORN_CMD_ARGS=--no-such-option"
    _expect_failure(await production.cli("service", "update", option, "shop_web", check=False), "rolled back")
    await deploy(production, step)


def _expect_failure(done: Output, cause: str) -> None:
    if done.status == 0:
        raise TrialError(f"a bad release was reported as a success: {done.out.strip()[-500:]}")
    if cause not in done.out + done.err:
        raise CommandError(f"a bad release failed without {cause!r}: {done.err.strip()[-500:]}")


async def backup(production: Production, step: Step) -> None:
    await production.cli("backup", "run")


async def verify_backup(production: Production, step: Step) -> None:
    for command in ("run", "verify"):
        await production.cli("backup", command, "shop_db")


async def move(production: Production, step: Step) -> None:
    """Move the shop's database, and Redis with it."""
    destination = _host_without_database(production, step)
    await production.cli("volume", "move", "shop_db", "--to", destination.name)
    if (host := await host_of_shop_data(production)) is not destination:
        raise TrialError(f"the shop's data is on {host.name} after its move to {destination.name}")


async def drain(production: Production, step: Step) -> None:
    async with _drained(production, _host_without_database(production, step)):
        await asyncio.sleep(step.duration_s / 2)


async def drain_database(production: Production, step: Step) -> None:
    """Drain the host of the shop's database, which must then wait for that host."""
    async with _drained(production, production.data_host):
        await asyncio.sleep(step.duration_s / 2)


async def drain_with_volumes(production: Production, step: Step) -> None:
    drained = production.data_host
    async with _drained(production, drained, "--move-volumes"):
        if await host_of_shop_data(production) is drained:
            raise TrialError(f"the shop's data is still on {drained.name} after its drain")


@contextlib.asynccontextmanager
async def _drained(production: Production, host: Node, *options: str) -> AsyncIterator[None]:
    async def activate() -> bool:
        return not (await production.cli("node", "update", "--availability=active", host.name, check=False)).status

    try:
        # The cluster's members cannot move, since every other host has its own. So the drain exits with 1.
        done = await production.cli("node", "drain", "--yes", *options, host.name, check=False)
        if "no node runs pg_" not in done.err:
            raise CommandError(f"the drain did not leave the members behind: {done.err.strip()[-500:]}")
        yield
    finally:
        await until(activate, what=f"{host.name} is active again", deadline_s=COMMAND_TIMEOUT_S)


def _host_without_database(production: Production, step: Step) -> Node:
    others = [node for node in production.hosts.nodes if node is not production.data_host]
    return others[step.host % len(others)]


async def rebalance(production: Production, step: Step) -> None:
    await production.cli("service", "rebalance", "shop_web")


async def restart_database(production: Production, step: Step) -> None:
    await production.cli("service", "restart", "shop_db")


async def restart_members(production: Production, step: Step) -> None:
    await production.cli("service", "restart", CLUSTER)


async def rotate_secret(production: Production, step: Step) -> None:
    await production.cli("secret", "rotate", "shop_django_key", "-", stdin=secrets.token_hex())


async def rotate_ca(production: Production, step: Step) -> None:
    await production.cli("swarm", "ca", "--rotate", "--quiet")


async def renew_certificates(production: Production, step: Step) -> None:
    for host in (SHOP_HOST, ACME_HOST):
        await production.cli("route", "renew", host)


# Faults.


async def power_cut(production: Production, step: Step) -> None:
    host = production.hosts[step.host]
    await production.hosts.power_off(host)
    try:
        await asyncio.sleep(step.duration_s)
    finally:
        await production.hosts.power_on(host)


async def partition(production: Production, step: Step) -> None:
    """Disconnect a host. Its tasks keep running."""
    host = production.hosts[step.host]
    production.hosts.unplug(host)
    try:
        await asyncio.sleep(step.duration_s)
    finally:
        production.hosts.plug_in(host)


async def partial_partition(production: Production, step: Step) -> None:
    """Cut the link between the step's host and the next host."""
    hosts = production.hosts
    with hosts.cut_links([(hosts[step.host], hosts[(step.host + 1) % HOSTS])]):
        await asyncio.sleep(step.duration_s)


async def total_partition(production: Production, step: Step) -> None:
    """Cut all links between the hosts. The load clients can still reach every host."""
    with production.hosts.cut_links(itertools.combinations(production.hosts.nodes, 2)):
        await asyncio.sleep(step.duration_s)


async def crash_without_quorum(production: Production, step: Step) -> None:
    """Cut all links, and halfway through kill one of a host's containers, which its node must restart by itself."""
    with production.hosts.cut_links(itertools.combinations(production.hosts.nodes, 2)):
        await asyncio.sleep(step.duration_s / 2)
        if programs := sorted(each for each in running_programs(production.hosts[step.host]) if each.service != "load"):
            program = random.Random(step.duration_s).choice(programs)
            production.note(f"killing {program}")
            send_signal([program.pid], signal.SIGKILL)
        await asyncio.sleep(step.duration_s / 2)


async def manager_kills(production: Production, step: Step) -> None:
    """Kill a host's manager process every 10 s, whether or not it is the leader."""
    for _ in range(math.ceil(step.duration_s / _KILL_INTERVAL_S)):
        if pid := production.hosts[step.host].pids().get("manager"):
            send_signal([pid], signal.SIGKILL)
        await asyncio.sleep(_KILL_INTERVAL_S)


async def full_disk(production: Production, step: Step) -> None:
    with production.hosts.disk(production.hosts[step.host]).filled():
        await asyncio.sleep(step.duration_s)


async def stalled_disk(production: Production, step: Step) -> None:
    await production.hosts.disk(production.hosts[step.host]).stall(step.duration_s)


async def long_stall(production: Production, step: Step) -> None:
    """Stall a host's disk for so long that its tasks without data leave."""
    await production.hosts.disk(production.hosts[step.host]).stall(REPORT_S + step.duration_s)


async def read_only_disk(production: Production, step: Step) -> None:
    """Turn a host's disk read-only, and then reboot the host."""
    host = production.hosts[step.host]
    production.hosts.disk(host).turn_read_only()
    try:
        await asyncio.sleep(step.duration_s)
    finally:
        await production.hosts.power_off(host)
        await production.hosts.power_on(host)


async def hung_containerd(production: Production, step: Step) -> None:
    async with containerd_stopped(production.hosts[step.host]):
        await asyncio.sleep(step.duration_s)


async def clone(production: Production, step: Step) -> None:
    """Boot a copy of a host's disk. Keep the original with the issue's command, and let the copy leave."""

    async def find_issue() -> ClusterIssue | None:
        await asyncio.sleep(1.0)
        with contextlib.suppress(SwarmError):  # the snapshot may have stalled the leader
            issues = await production.control_host.client.cluster.issues()
            return next((issue for issue in issues if issue.condition == Condition.NODE_CLONED), None)
        return None

    async with production.hosts.extra_host(production.output, clone_of=production.hosts[step.host]) as copy:
        issue = await until(find_issue, what="an issue names the clone", deadline_s=REPORT_S)
        await asyncio.sleep(step.duration_s / 2)
        if programs := list(running_programs(copy)):
            raise TrialError(f"the clone runs tasks: {programs}")
        await production.cli(*issue.remedies[0].command)
        await production.cli("swarm", "leave", on=copy)


async def restore(production: Production, step: Step) -> None:
    """Restore a manager's disk from a snapshot. It is drained meanwhile, so that its volumes lose no write."""
    others = (production.hosts[step.host], *reversed(production.hosts.nodes))
    host = next(node for node in others if node not in (production.data_host, production.control_host))
    async with _drained(production, host):
        await until(lambda: not any(running_programs(host)), what=f"the tasks on {host.name} have stopped")
        snapshot = await production.hosts.snapshot(host)
        await production.cli("node", "update", f"--label-add=restored={secrets.token_hex(4)}", host.name)
        await asyncio.sleep(step.duration_s)
        await production.hosts.power_off(host)
        try:
            production.hosts.disk(host).restore(snapshot)
        finally:
            await production.hosts.power_on(host)


_WEB: Final = frozenset({"web"})
_NODES: Final = frozenset({"availability"})
_DATA: Final = frozenset({"data"})
_FAULTY: Final = frozenset({Condition.PROGRAM_UNUSABLE})

ACTIONS: Final = (
    Action("deploy", deploy, cards=2, changes=_WEB, min_duration_s=20.0),
    Action("killed-deploy", killed_deploy, changes=_WEB),
    Action("bad-migration", bad_migration, changes=_WEB),
    Action("bad-update", bad_update, changes=_WEB),
    Action("backup", backup),
    Action("verify-backup", verify_backup, min_duration_s=4.0),
    Action("move", move, cards=2, changes=_DATA, stops_database=True, min_duration_s=6.0),
    Action("drain", drain, changes=_NODES),
    Action("drain-database", drain_database, changes=_NODES, stops_database=True),
    Action("drain-with-volumes", drain_with_volumes, changes=_NODES | _DATA, stops_database=True),
    Action("rebalance", rebalance, changes=_WEB, min_duration_s=0.5),
    Action("restart-database", restart_database, stops_database=True, min_duration_s=4.0),
    Action("restart-members", restart_members, min_duration_s=20.0),
    Action("rotate-secret", rotate_secret, changes=_WEB, min_duration_s=15.0),
    Action("rotate-ca", rotate_ca, min_duration_s=2.0),
    Action("renew-certificates", renew_certificates, min_duration_s=1.0),
    Action("power-cut", power_cut, cards=3, is_fault=True, restarts_host=True),
    Action("partition", partition, cards=2, is_fault=True),
    Action("partial-partition", partial_partition, is_fault=True),
    Action("total-partition", total_partition, is_fault=True),
    Action("crash-without-quorum", crash_without_quorum, is_fault=True),
    Action("manager-kills", manager_kills, is_fault=True, restarts_host=True),
    Action("full-disk", full_disk, cards=2, is_fault=True),
    Action("stalled-disk", stalled_disk, is_fault=True, alarms=_FAULTY),
    Action("long-stall", long_stall, is_fault=True, alarms=_FAULTY),
    Action("read-only-disk", read_only_disk, is_fault=True, restarts_host=True, alarms=_FAULTY),
    Action(
        "hung-containerd", hung_containerd, is_fault=True, restarts_host=True, alarms=_FAULTY, restarts_containerd=True
    ),
    Action("clone", clone, is_fault=True, runs_alone=True, alarms=frozenset({Condition.NODE_CLONED})),
    Action("restore", restore, is_fault=True, restarts_host=True, runs_alone=True),
)
