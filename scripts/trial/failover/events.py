"""The events of the failover trial. Each starts on a healthy site, and may return a remark for its row."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import secrets
import shutil
import statistics
import time
from collections.abc import Awaitable, Callable, Sequence
from datetime import datetime
from functools import partial
from typing import Final

from scripts.cluster import Node, until
from scripts.trial import imitations
from scripts.trial.deployment import CommandError, TrialError
from scripts.trial.failover.site import DB, RECOVERY_TIMEOUT_S, Site
from swarmpy.model.states import TaskState

_OTHER_MINOR: Final = "17.10"
_NEXT_MAJOR: Final = "18.6"
_NOTICED_S: Final = 5.0
"""By this time after a fault, a write that succeeds shows that the site works without the host."""
_LINK_CUT_S: Final = 35.0
"""Longer than the primary's lock, and than the time after which a node is down."""


async def _primary_host(site: Site) -> Node:
    return await site.host_of(await site.primary(DB))


async def _standby_host(site: Site) -> Node:
    primary = await _primary_host(site)
    return next(node for node in site.hosts.nodes if node is not primary)


async def _leader_with_primary(site: Site) -> Node:
    if (leader := await site.leader()) is not await _primary_host(site):
        await site.switch_over(DB, leader)
        await site.wait_until_healthy()
    return leader


async def _member_ids(site: Site, *, but_on: Node | None = None) -> set[str]:
    return {task.id for task in await site.ready_tasks(DB) if await site.host_of(task) is not but_on}


async def lose_host(choose: Callable[[Site], Awaitable[Node]], site: Site, *, keeps_power: bool) -> str:
    """Cut a host's power or network until it is down and writes work without it. No other member may restart."""
    host = await choose(site)
    remark = "the swarm's leader" if host is await site.leader() else ""
    primary = await site.primary(DB)
    was_primary = await site.host_of(primary) is host
    site.avoid(host)

    async def is_down() -> bool:
        return any(row.name == host.name and not row.is_ready for row in await site.control_host.client.nodes.list())

    others, start_s = await _member_ids(site, but_on=host), time.time()
    if keeps_power:
        site.hosts.unplug(host)
    else:
        await site.hosts.power_off(host)
    try:
        await site.wait_for_write(time.time() + _NOTICED_S)
        await until(is_down, what=f"{host.name} is down", deadline_s=RECOVERY_TIMEOUT_S)
    finally:
        if keeps_power:
            site.hosts.plug_in(host)
        else:
            await site.hosts.power_on(host)
    await site.wait_until_healthy()
    if not others <= await _member_ids(site):
        raise TrialError("a member on another host was restarted")
    if keeps_power and was_primary:
        logs = await site.cli("service", "logs", "--timestamps", "--grep=shutdown request", primary.id, quiet=True)
        times = (datetime.fromisoformat(line.split()[0]).timestamp() for line in (logs.out + logs.err).splitlines())
        if not (stopped_s := min((time_s for time_s in times if time_s > start_s), default=0)):
            raise TrialError("the primary has not stepped down")
        remark = f"served reads for {stopped_s - start_s:.0f} s; {remark}".removesuffix("; ")
    return remark


async def cut_links(links: Sequence[tuple[int, int]], site: Site, *, one_way: bool) -> str:
    """Cut links for a while. In `links`, 0 is the primary's host, and 1 and 2 are the standbys'."""
    primary, leader = await _primary_host(site), await site.leader()
    hosts = sorted(site.hosts.nodes, key=lambda host: (host is not primary, host is not leader))
    start_s = time.time()
    with site.hosts.cut_links([(hosts[source], hosts[destination]) for source, destination in links], one_way=one_way):
        await asyncio.sleep(_LINK_CUT_S)
    errors = [write.error for write in site.operations() if write.start_s > start_s]
    return f"the leader is host {hosts.index(leader)}; {sum(map(bool, errors))} of {len(errors)} writes failed"


async def cold_start(site: Site) -> None:
    """Cut the power of all hosts, and boot them together."""
    await site.hosts.power_off(*site.hosts.nodes)
    await site.hosts.power_on(*site.hosts.nodes)


async def drain(site: Site) -> None:
    """Drain the primary's host, and bring it back."""
    old, host = await site.primary(DB), await _primary_host(site)

    async def has_stopped() -> bool:
        task, _ = await site.control_host.client.tasks.get(old.id)
        return task.state > TaskState.RUNNING

    await site.cli("node", "update", "--availability=drain", host.name)
    await until(has_stopped, what="the primary has stopped", deadline_s=RECOVERY_TIMEOUT_S)
    await site.wait_for_write(time.time())
    await site.cli("node", "update", "--availability=active", host.name)


async def reboot(site: Site) -> None:
    """Have the managers reboot all hosts in turn."""
    await site.cli("node", "reboot", "--yes", "--detach", *(host.name for host in site.hosts.nodes))
    for _ in site.hosts.nodes:
        host = await asyncio.wait_for(site.hosts.next_reboot_order(), RECOVERY_TIMEOUT_S)
        site.avoid(host)
        await site.cli("system", "shutdown", on=host)
        await site.hosts.finish_shutdown(host)
        await site.hosts.power_on(host)


async def deploy_from_ci(site: Site) -> None:
    """Deploy a fresh copy of the project with an empty build cache, which must replace no member.

    The copy has the same path, because the CLI runs on a host, where the init script is an ordinary bind mount.
    """
    before, runner = await _member_ids(site), site.hosts.root / f"runner-{secrets.token_hex(4)}"
    runner.mkdir()
    shutil.copytree(site.project.rename(runner / "earlier"), site.project, copy_function=shutil.copy)
    (config := runner / "storage.conf").write_text(
        f'[storage]\ndriver = "vfs"\ngraphroot = "{runner}/images"\nrunroot = "{runner}/run"\n'
    )
    await site.deploy("db", CONTAINERS_STORAGE_CONF=str(config))
    if before != await _member_ids(site):
        raise TrialError("a deploy of unchanged files has replaced a member")


async def update(site: Site) -> None:
    """Deploy a changed image."""
    before = await _member_ids(site)
    with (site.project / "postgres-cluster" / "Dockerfile").open("a") as dockerfile:
        dockerfile.write(f"ENV BUILD={secrets.token_hex(4)}\n")
    await site.deploy("db")
    if before & await _member_ids(site):
        raise TrialError("the update has not replaced all members")


async def upgrade_minor(site: Site) -> str:
    """Change PostgreSQL's minor version."""
    site.set_variable("POSTGRES_IMAGE", await asyncio.to_thread(imitations.build_version, _OTHER_MINOR))
    (before, *_) = await site.sql("SHOW server_version")
    await site.deploy()
    return await _check_version(site, before, _OTHER_MINOR)


async def upgrade_major(site: Site) -> str:
    """Change PostgreSQL's major version, as the reference does."""
    site.set_variable("POSTGRES_IMAGE", await asyncio.to_thread(imitations.build_version, _NEXT_MAJOR))
    (before, *_) = await site.sql("SHOW server_version")
    await site.cli("service", "scale", "notes_web=0")
    with contextlib.suppress(CommandError):  # the members cannot read their data; the checks below find other failures
        await site.deploy("db", POSTGRES_UPDATE_PARALLELISM="0")
    await site.cli("volume", "restore", "--yes", DB)
    await site.deploy()
    return await _check_version(site, before, _NEXT_MAJOR)


async def _check_version(site: Site, before: str, expected: str) -> str:
    await site.wait_until_healthy()
    (found, *_) = await site.sql("SHOW server_version")
    if found != expected:
        raise TrialError(f"the primary runs {found} instead of {expected}")
    return f"from {before} to {found}"


async def second_stack(site: Site) -> str:
    """Run a second cluster for a while, which must be separate from the first."""
    stack = f"other{secrets.token_hex(2)}"
    await site.cli("secret", "create", f"{stack}_db_password", "-", stdin=secrets.token_hex())
    start_s = time.time()
    await site.deploy("db", stack=stack)
    remark = f"its first deploy took {time.time() - start_s:.0f} s, at a load of {os.getloadavg()[0]:.0f}"
    query = ("psql", "-U", "notes", "-Atc", "SELECT count(*) FROM pg_tables WHERE tablename = 'notes'")
    found = (await site.cli("service", "exec", f"{stack}_db", "--", *query)).out.strip()
    await site.cli("stack", "rm", stack)
    if found != "0":
        raise TrialError("the second cluster has the first one's table")
    return remark


async def rotate_password(site: Site) -> None:
    """Rotate the secret that both the database and the application use."""
    await site.cli("secret", "rotate", "notes_db_password", "-", stdin=secrets.token_hex())


async def damage_standby(site: Site) -> None:
    """Destroy a standby's control file and etcd's log. It must rebuild both, and keep its old data."""
    host = await _standby_host(site)
    site.avoid(host)
    await site.hosts.power_off(host)
    (control,) = host.state_dir.glob("volumes/notes_db-*/*/pgdata/global/pg_control")
    volume = control.parents[2]
    earlier = set(volume.glob("set-aside-[0-9]*"))
    for file in (control, *volume.glob("etcd/member/wal/*.wal")):
        file.write_bytes(b"damaged" * 2000)
    await site.hosts.power_on(host)
    await site.wait_until_healthy()
    if len(found := set(volume.glob("set-aside-*")) - earlier) != 2:
        raise TrialError(f"the member has set aside {found}")


async def replace_server(site: Site) -> None:
    """Replace the primary's host with an empty one, as the guide does."""
    host = await _primary_host(site)
    site.avoid(host)
    await site.hosts.destroy(host)
    await site.wait_for_write(time.time())
    await site.cli("service", "abandon-data", DB)
    await site.cli("node", "demote", host.name)
    await site.cli("node", "rm", host.name)
    await site.hosts.power_on(host)
    await _join(site, host)
    await site.wait_until_healthy()
    if (members := await site.run_on_primary("etcdctl", "member", "list")).count(", started,") != 3:
        raise TrialError(f"etcd does not have three members: {members}")


async def _join(site: Site, host: Node) -> None:
    token = (await site.cli("swarm", "join-token", "--quiet", "manager", quiet=True)).out.strip()
    await site.cli("swarm", "join", "--token", token, f"{site.control_host.address}:2377", on=host)


async def restore(site: Site) -> None:
    """Make a backup, drop a table, and restore the backup."""
    backup_s = time.time()
    await site.cli("backup", "run", DB)
    await site.sql("DROP TABLE notes")
    site.in_no_backup |= {write.key for write in site.operations() if write.end_s > backup_s}
    await site.cli("volume", "restore", "--yes", DB)


async def rebuild(site: Site) -> None:
    """Make a backup, destroy all hosts, and rebuild the swarm from the bucket."""
    old_ids, backup_s = [row.id for row in await site.control_host.client.nodes.list()], time.time()
    await site.cli("backup", "run")
    await site.hosts.destroy(*site.hosts.nodes)
    site.in_no_backup |= {write.key for write in site.operations() if write.end_s > backup_s}
    await site.hosts.power_on(*site.hosts.nodes)
    await site.open_bucket("swarm", "restore")
    for host in site.hosts.nodes:
        if host is not site.control_host:
            await _join(site, host)
    await site.cli("volume", "restore", "--lost", "--yes")
    await site.cli("node", "rm", *old_ids)


async def move_in(site: Site) -> None:
    """Move the data of the application's own database into the cluster."""
    await _move(site, "compose.yaml", "notes_data")


async def move_out(site: Site) -> None:
    """Move the cluster's data to the directory's single PostgreSQL."""
    await site.import_plain_image()
    await _move(site, "single.yaml", DB)


async def _move(site: Site, variant: str, dump: str) -> None:
    await site.cli("backup", "run", DB)  # the guide's reader already has backups
    site.include(variant)
    await site.cli("service", "scale", "notes_web=0")
    await site.deploy("db")
    await site.cli("volume", "restore", "--yes", dump)
    await site.cli("service", "scale", "notes_web=2")


async def benchmark(site: Site) -> str:
    """Compare the cluster with one PostgreSQL in another stack: their memory, and pgbench's rates in turn."""
    await site.import_plain_image()
    await site.cli("secret", "create", "plain_db_password", "-", stdin=secrets.token_hex())
    (file := site.project / "plain.yaml").write_text("include: [postgres-cluster/single.yaml]")
    await site.deploy(stack="plain", file=file)
    tasks = (f"{DB}.{(await site.primary(DB)).slot}", "plain_db.1")
    memory = [await _memory_mib(site, task) for task in (f"{DB}.1", f"{DB}.2", f"{DB}.3", "plain_db.1")]

    async def pgbench(task: str, *options: str) -> str:
        return (await site.cli("service", "exec", task, "--", "pgbench", "-U", "notes", *options, "notes")).out

    rates: dict[str, list[int]] = {task: [] for task in tasks}
    for task in tasks:
        await pgbench(task, "--initialize", "--quiet", "--scale=4")
    for task in tasks * 3:
        rates[task] += map(int, re.findall(r"tps = (\d+)", await pgbench(task, "--client=4", "--time=5")))
    await pgbench(tasks[0], "--initialize", "--init-steps=d")
    await site.cli("stack", "rm", "plain")
    cluster, plain = (statistics.median(samples) for samples in rates.values())
    return f"{memory[:3]} MiB against {memory[3]}; {cluster} transactions a second against {plain}"


async def _memory_mib(site: Site, task: str) -> int:
    """Return the proportional set size of a task's processes."""
    script = "cat /proc/[0-9]*/smaps_rollup 2>/dev/null; true"
    done = await site.cli("service", "exec", task, "--", "gosu", "postgres", "sh", "-c", script, quiet=True)
    return sum(map(int, re.findall(r"^Pss:\s+(\d+) kB", done.out, re.MULTILINE))) // 1024


_TARGETS: Final = {"primary": _primary_host, "leader": _leader_with_primary, "standby": _standby_host}
EVENTS: Final[dict[str, Callable[[Site], Awaitable[str | None]]]] = {
    "move-in": move_in,
    **{f"power-cut-{name}": partial(lose_host, choose, keeps_power=False) for name, choose in _TARGETS.items()},
    **{f"isolate-{name}": partial(lose_host, choose, keeps_power=True) for name, choose in _TARGETS.items()},
    "cut-link": partial(cut_links, [(0, 1)], one_way=False),
    "cut-standbys-link": partial(cut_links, [(1, 2)], one_way=False),
    "cut-one-way": partial(cut_links, [(0, 1)], one_way=True),
    "mute-primary": partial(cut_links, [(0, 1), (0, 2)], one_way=True),
    "deafen-primary": partial(cut_links, [(1, 0), (2, 0)], one_way=True),
    "cold-start": cold_start,
    "drain": drain,
    "reboot": reboot,
    "deploy-from-ci": deploy_from_ci,
    "update": update,
    "second-stack": second_stack,
    "rotate-password": rotate_password,
    "damage-standby": damage_standby,
    "replace-server": replace_server,
    "restore": restore,
    "benchmark": benchmark,
    "move-out": move_out,
    "move-back": partial(_move, variant="compose.yaml", dump=DB),
    "rebuild": rebuild,
    "upgrade-minor": upgrade_minor,
    "upgrade-major": upgrade_major,
}
"""`leader` is the host of both the swarm's leader and the primary. `move-back` must follow `move-out`."""
