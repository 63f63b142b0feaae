"""The events of the trial. To add one, write a function and add a row to `EVENTS`.

An event starts with a healthy production under load. It returns once it has repaired what it broke; the runner then
waits for the recovery and does the accounting. It raises `TrialError` if something that it checks is wrong.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from scripts.cluster import Node, until
from scripts.cluster.command_line import Output
from scripts.trial import images, sick_hosts
from scripts.trial.accounting import WRITING_CLIENTS, AfterBackup, Loss, Period
from scripts.trial.deployment import TrialError
from scripts.trial.manager_replacement import replace_manager
from scripts.trial.production import CLUSTER, RECOVERY_TIMEOUT_S, Production
from swarmpy.errors import SwarmError
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.cluster.node import Node as NodeRow
from swarmpy.model.states import NodeState, TaskState
from swarmpy.model.workload.task import Task

FAULT_S: Final = 20.0
"""How long a disk stays full, a member stays away, or a lost node stays lost once it is marked down."""
STALL_S: Final = 90.0
"""How long one step of the conversion to the mesh may take."""
_SHOP_DATA: Final = ("shop_db", "shop_redis")
"""The shop's services that have a volume. Each volume has the name of its service."""


@dataclass(frozen=True)
class Event:
    """An event of the trial: an entry of `EVENTS`.

    Args:
        run: causes the event. If the event loses a node, it returns the time of that loss.
        keeps_serving: the event is planned and does not restart the shop's database, so no web request may fail.
        primary_on: selects the host to which Patroni's primary is moved beforehand, to make the event hit it.
    """

    name: str
    run: Callable[[Production], Awaitable[Loss | None]]
    keeps_serving: bool = False
    primary_on: Callable[[Production], Node] | None = None


async def deploy_next_version(production: Production) -> None:
    """Deploy a new image with a migration."""
    await production.deploy_shop(images.NEXT_IMAGE)
    production.shop_image = images.NEXT_IMAGE
    await expect_shop_image(production)
    await production.shop_sql("SELECT note FROM shop_order LIMIT 1")


async def bad_migration(production: Production) -> None:
    """Deploy an image whose migration fails. No service may move to it."""
    deploy = await production.deploy_shop(images.BROKEN_IMAGE, check=False)
    if deploy.status == 0 or "contains null values" not in deploy.out + deploy.err:
        raise TrialError(f"the deploy did not report the migration's error: {deploy.err.strip()[-500:]}")
    await expect_shop_image(production)


async def failing_node(production: Production) -> None:
    """Deploy a version that exits on one host, which must succeed, and one that exits on all, which must not."""
    host, override = production.spare_host.name, production.hosts.root / "failing-node.yaml"
    start = "exec gunicorn shop.wsgi --bind :8000 --threads 8 --preload --worker-tmp-dir /dev/shm"

    async def deploy(condition: str) -> Output:
        web = {"command": ["sh", "-c", f"{condition} && {start}"], "environment": {"NODE": "{{.Node.Hostname}}"}}
        override.write_text(json.dumps({"services": {"web": web}}))
        return await production.deploy_shop(production.shop_image, check=False)

    before = production.shop_overrides
    production.shop_overrides = (*before, override)
    try:
        good = await deploy(f"test $$NODE != {host}")
        if good.status != 0 or f"failed on node {host}" not in good.err:
            raise TrialError(f"the deploy did not succeed and name {host}: {good.err.strip()[-500:]}")
        bad = await deploy("false")
        if bad.status == 0 or "rolled back" not in bad.out + bad.err:
            raise TrialError(f"the bad version was not rolled back: {bad.err.strip()[-500:]}")
    finally:
        production.shop_overrides = before
    await production.deploy_shop(production.shop_image)


async def expect_shop_image(production: Production) -> None:
    """Raise unless the shop's services have the image of the last successful deploy."""
    for service in ("shop_web", "shop_worker", "shop_nightly"):
        spec = (await production.control_host.client.services.get(service)).service.spec
        found = {spec.task.container.image, *await production.running_images(service)}
        if found != {production.shop_image}:
            raise TrialError(f"{service} has {', '.join(sorted(found))} instead of {production.shop_image}")


async def password_rotation(production: Production) -> None:
    """Switch the application to its other database role, and disable the first."""
    await production.run_script(images.EXAMPLE / "shop" / "rotate-password.sh")
    await asyncio.sleep(10.0)  # until pooled connections have been replaced, which needs the new password


async def restart_with_member_away(production: Production) -> None:
    """Restart the cluster while a host is drained. The restart must wait for its member to return."""

    async def members() -> set[str]:
        return {task.id for task in await production.ready_tasks(CLUSTER)}

    async with _drained(production, production.spare_host):
        before = await members()
        await production.cli("service", "restart", "--detach", CLUSTER)
        await asyncio.sleep(FAULT_S)
        if stopped := before - await members():
            raise TrialError(f"{len(stopped)} more members were stopped while one was away")
    await production.wait_until_healthy()
    if before & await members():
        raise TrialError("the restart did not replace all members")


async def drain(production: Production) -> None:
    """Drain a host that has Patroni's primary and a web replica, and bring it back."""
    async with _drained(production, production.spare_host):
        await asyncio.sleep(10.0)


async def drain_database(production: Production) -> None:
    """Drain the host of the shop's database, and bring it back at once."""
    async with _drained(production, production.data_host):
        pass


@contextlib.asynccontextmanager
async def _drained(production: Production, host: Node) -> AsyncIterator[None]:
    client = production.control_host.client
    node_id = (await client.nodes.get(host.name)).id

    async def is_empty() -> bool:
        return not any(t.node_id == node_id and t.state <= TaskState.RUNNING for t in await client.tasks.list())

    await production.cli("node", "update", "--availability=drain", host.name)
    try:
        await until(is_empty, what=f"{host.name} has no tasks", deadline_s=RECOVERY_TIMEOUT_S)
        yield
    finally:
        await production.cli("node", "update", "--availability=active", host.name)


async def move(production: Production) -> None:
    """Move the shop's database to another host. Redis must go with it."""
    old, new = production.data_host, production.spare_host
    await production.cli("volume", "move", "shop_db", "--to", new.name)
    production.data_host, production.spare_host = new, old
    if (host := await host_of_shop_data(production)) is not new:
        raise TrialError(f"the shop's data is on {host.name} instead of {new.name}")


async def drain_with_volumes(production: Production) -> None:
    """Drain the host of the shop's database, taking the volumes along. Then bring it back, and them too."""
    drained = production.data_host
    try:
        # The members cannot move, since every other host has its own. They wait here, and the drain exits with 1.
        done = await production.cli("node", "drain", "--move-volumes", "--yes", drained.name, check=False)
        if re.findall(r"no node runs (\w+)", done.err) != [CLUSTER]:
            raise TrialError(f"the drain did not leave just the members behind: {done.err.strip()[-500:]}")
        if await host_of_shop_data(production) is drained:
            raise TrialError(f"the shop's data is still on {drained.name}")
        await production.wait_until_serving()
    finally:
        await production.cli("node", "update", "--availability=active", drained.name)
    await production.wait_until_healthy()
    # The drain may have moved the database to the control host.
    await production.cli("volume", "move", "shop_db", "--to", drained.name)


async def host_of_shop_data(production: Production) -> Node:
    """Return the host of the shop's database and Redis, once both are ready."""

    async def tasks() -> list[Task]:
        found = [task for service in _SHOP_DATA for task in await production.ready_tasks(service)]
        return found if len(found) == len(_SHOP_DATA) else []

    database, redis = await until(tasks, what="the database and Redis are ready", deadline_s=RECOVERY_TIMEOUT_S)
    if database.node_id != redis.node_id:
        raise TrialError("the database and Redis are on different hosts")
    return await production.host_of(database)


async def lost_disk(production: Production) -> None:
    """Boot a host without the volumes of the shop's database and Redis, and apply the remedies of the issues."""
    host, backup_s = production.data_host, time.time()
    await production.cli("backup", "run")
    await asyncio.sleep(5.0)  # let some orders arrive that are in no backup
    await production.hosts.lose_volumes(host, *_SHOP_DATA)
    production.after_backups.append(AfterBackup(Period(backup_s, time.time()), ("order",)))
    await production.hosts.power_on(host)

    async def missing_data() -> dict[str, ClusterIssue]:
        issues = await production.control_host.client.cluster.issues()
        return {issue.name: issue for issue in issues if issue.condition == Condition.DATA_MISSING}

    async def names_both() -> bool:
        return (await missing_data()).keys() == set(_SHOP_DATA)

    await until(names_both, what="issues name the missing data", deadline_s=RECOVERY_TIMEOUT_S)
    await asyncio.sleep(FAULT_S)
    for service in _SHOP_DATA:
        if await production.ready_tasks(service):
            raise TrialError(f"{service} runs although its data is gone")
    for service in _SHOP_DATA:
        if issue := (await missing_data()).get(service):  # one restore may cover both
            if f"volume {service}" not in issue.cause or not issue.remedies:
                raise TrialError(f"the issue lacks the volume's name or a remedy: {issue}")
            await production.cli(*issue.remedies[0].command)


async def power_loss(production: Production) -> Loss:
    """Cut the power of the host with the shop's database, Redis and Patroni's primary."""
    lost_s = time.time()
    await production.hosts.power_off(production.data_host)
    try:
        return Loss(lost_s, await _stay_down(production, production.data_host))
    finally:
        await production.hosts.power_on(production.data_host)


async def network_cut(production: Production) -> Loss:
    """Disconnect a host with Patroni's primary and a web replica. Its tasks keep running."""
    async with production.steady_load():
        await asyncio.sleep(3.0)  # until the visitor has started
        lost_s = time.time()
        production.hosts.unplug(production.spare_host)
        try:
            return Loss(lost_s, await _stay_down(production, production.spare_host))
        finally:
            production.hosts.plug_in(production.spare_host)


async def _stay_down(production: Production, host: Node) -> Period:
    async def marked_down() -> NodeRow | None:
        try:
            row = await production.control_host.client.nodes.get(host.name, timeout_s=2.0)
        except SwarmError as error:  # the host may have been the leader
            production.note(f"waiting: {error}")
            return None
        return row if row.state is NodeState.DOWN else None

    row = await until(marked_down, what=f"{host.name} is marked down", deadline_s=RECOVERY_TIMEOUT_S)
    production.note(f"{host.name} was marked down {time.time() - row.updated_at:.1f} s ago")
    await asyncio.sleep(row.updated_at + FAULT_S - time.time())
    return Period(row.updated_at, time.time())


async def mesh_conversion(production: Production) -> None:
    """Move the swarm onto the mesh, unless it is there. Each host is drained in turn, also the database's."""
    await production.cli("swarm", "update", "--mesh", "--yes", "--detach")
    steps, since_s = [""], time.time()
    while steps:
        await asyncio.sleep(0.5)
        rows = [
            row for row in await production.control_host.client.nodes.list() if row.maintenance or not row.is_on_mesh
        ]
        if (current := sorted(f"{row.name} {row.mesh_text}" for row in rows)) != steps:
            steps, since_s = current, time.time()
            production.note(f"converting: {steps}")
        elif time.time() > since_s + STALL_S:
            waits = (await production.cli("operation", "ls")).out
            raise TrialError(f"the conversion has taken no step for {STALL_S:g} s:\n{waits}")
    await production.cli("swarm", "update", "--mesh")  # this command waits until the conversion has ended


async def full_disk(production: Production) -> None:
    """Fill the disk of the host with the shop's database, Redis and Patroni's primary."""
    with production.hosts.disk(production.data_host).filled():
        await asyncio.sleep(FAULT_S)


async def cold_start(production: Production) -> None:
    """Cut the power of all hosts, and boot them together."""
    await production.hosts.power_off(*production.hosts.nodes)
    await production.hosts.power_on(*production.hosts.nodes)


async def snapshot_restore(production: Production) -> None:
    """Rebuild the swarm from a snapshot on the same hosts, which must be recognized by their volumes."""
    hosts, first = production.hosts, production.control_host
    snapshot = str(hosts.root / "swarm.snap")
    old_ids = [row.id for row in await first.client.nodes.list()]
    await production.cli("swarm", "snapshot", "save", snapshot)
    for node in hosts.nodes:  # one at a time: a manager that becomes the last one while it leaves is refused
        await production.cli("swarm", "leave", "--force", on=node)
    await production.cli("swarm", "snapshot", "restore", snapshot)
    token = (await production.cli("swarm", "join-token", "--quiet", "manager", quiet=True)).out.strip()
    await _join_others(production, token)
    if "restore from its backup" in (await production.cli("volume", "restore", "--lost", "--yes")).out:
        raise TrialError("a host was not recognized by its volumes")
    await production.cli("backup", "target", "update", "--writable", "main")
    await production.cli("node", "rm", *old_ids)


async def backup(production: Production) -> None:
    """Back up all volumes and the swarm's state, and verify each."""
    await production.cli("backup", "run")
    await production.cli("backup", "verify")


async def disaster(production: Production) -> None:
    """Make a backup, destroy all three hosts, and rebuild everything on empty ones with four commands."""
    hosts = production.hosts
    old_ids = [row.id for row in await production.control_host.client.nodes.list()]
    backup_s = time.time()
    await production.cli("backup", "run")
    await hosts.destroy(*hosts.nodes)
    production.after_backups.append(AfterBackup(Period(backup_s, time.time()), WRITING_CLIENTS))
    await hosts.power_on(*hosts.nodes)
    await production.import_images()

    restored = await production.open_bucket("swarm", "restore")
    (token,) = re.findall(r"--token (\S+) .*# as a manager", restored.out)
    await _join_others(production, token)
    for node in hosts.nodes:
        if volumes := await node.client.volumes.list():
            raise TrialError(f"a task has started on {node.name} with the empty volume {volumes[0].name}")
    await production.cli("volume", "restore", "--lost", "--yes")
    await production.wait_until_serving()

    await production.cli("node", "rm", *old_ids)


async def _join_others(production: Production, token: str) -> None:
    first = production.control_host
    for node in production.hosts.nodes:
        if node is not first:
            await production.cli("swarm", "join", "--token", token, f"{first.address}:2377", on=node)


async def nightly_job(production: Production) -> None:
    """Run the scheduled job now. It must make up for every background job that earlier events lost."""
    orders = set(await production.shop_sql("SELECT reference FROM shop_order"))
    await production.cli("service", "update", "--force", "shop_nightly")

    async def all_confirmed() -> bool:
        await asyncio.sleep(1.0)
        return orders.isdisjoint(await production.shop_sql("SELECT reference FROM shop_order WHERE NOT confirmed"))

    await until(all_confirmed, what="all orders are confirmed")


def _data_host(production: Production) -> Node:
    return production.data_host


def _spare_host(production: Production) -> Node:
    return production.spare_host


EVENTS: Final = (
    Event("release", deploy_next_version, keeps_serving=True),
    Event("bad-migration", bad_migration, keeps_serving=True),
    Event("failing-node", failing_node, keeps_serving=True),
    Event("password-rotation", password_rotation, keeps_serving=True),
    Event("restart-with-member-away", restart_with_member_away, keeps_serving=True),
    Event("drain", drain, keeps_serving=True, primary_on=_spare_host),
    Event("drain-database", drain_database),
    Event("move", move),
    Event("drain-with-volumes", drain_with_volumes),
    Event("power-loss", power_loss, primary_on=_data_host),
    Event("network-cut", network_cut, primary_on=_spare_host),
    Event("mesh-conversion", mesh_conversion),
    Event("replace-manager", replace_manager),
    Event("full-disk", full_disk, primary_on=_data_host),
    Event("stalled-disk", sick_hosts.stalled_disk, primary_on=_data_host),
    Event("read-only-disk", sick_hosts.read_only_disk, primary_on=_data_host),
    Event("hung-containerd", sick_hosts.hung_containerd, keeps_serving=True),
    Event("hung-shim", sick_hosts.hung_shim, keeps_serving=True),
    Event("cold-start", cold_start),
    Event("snapshot-restore", snapshot_restore),
    Event("backup", backup, keeps_serving=True),
    Event("lost-disk", lost_disk),
    Event("nightly-job", nightly_job, keeps_serving=True),
    Event("disaster", disaster),  # last, since the database may move to another host
)
