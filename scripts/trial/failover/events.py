"""The events of the failover trial. Each starts on a healthy site, and may return a remark for its row."""

from __future__ import annotations

import asyncio
import re
import secrets
import time
from collections.abc import Awaitable, Callable
from datetime import datetime
from functools import partial
from typing import Final

from scripts.cluster import Node, until
from scripts.trial import imitations
from scripts.trial.deployment import TrialError
from scripts.trial.failover.site import DB, RECOVERY_TIMEOUT_S, Site
from swarmpy.model.states import TaskState

_NOTICED_S: Final = 5.0
"""By this time after a fault, a write that succeeds shows that the site works without the host."""
_LINK_CUT_S: Final = 35.0


async def _primary_host(site: Site) -> Node:
    return await site.host_of(await site.primary(DB))


async def _standby_host(site: Site) -> Node:
    primary = await _primary_host(site)
    return next(node for node in site.hosts.nodes if node is not primary)


async def _leader_with_primary(site: Site) -> Node:
    await site.switch_over(DB, leader := await site.leader())
    await site.wait_until_healthy()
    return leader


async def _member_ids(site: Site, *, but_on: Node | None = None) -> set[str]:
    return {task.id for task in await site.ready_tasks(DB) if await site.host_of(task) is not but_on}


async def lose_host(choose: Callable[[Site], Awaitable[Node]], site: Site, *, keeps_power: bool) -> str:
    """Cut a host's power or network until writes work without it. The other members must not restart."""
    host = await choose(site)
    remark = "the swarm's leader" if host is await site.leader() else ""
    primary = await site.primary(DB)
    was_primary = await site.host_of(primary) is host
    site.avoid(host)
    others, start_s = await _member_ids(site, but_on=host), time.time()
    if keeps_power:
        site.hosts.unplug(host)
    else:
        await site.hosts.power_off(host)
    try:
        await site.wait_for_write(time.time() + _NOTICED_S)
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
        stopped_s = min((time_s for time_s in times if time_s > start_s), default=time.time())
        remark = f"served reads for {stopped_s - start_s:.0f} s; {remark}".removesuffix("; ")
    return remark


async def cut_link(site: Site) -> None:
    """Cut the link between the primary's host and one other."""
    with site.hosts.cut_links([(await _primary_host(site), await _standby_host(site))]):
        await asyncio.sleep(_LINK_CUT_S)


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


async def update(site: Site) -> None:
    """Deploy again, which must build no image for the members, and then with a changed image."""
    before = await _member_ids(site)
    done = await site.deploy()
    if "Building db" in done.out + done.err or before != await _member_ids(site):
        raise TrialError("a deploy of unchanged files has built the members' image, or replaced a member")
    with (site.project / "postgres-cluster" / "Dockerfile").open("a") as dockerfile:
        dockerfile.write(f"ENV BUILD={secrets.token_hex(4)}\n")
    await site.deploy("db")
    if before & await _member_ids(site):
        raise TrialError("the update has not replaced all members")


async def second_stack(site: Site) -> None:
    """Run a second cluster for a while, which must be separate from the first."""
    await site.cli("secret", "create", "other_db_password", "-", stdin=secrets.token_hex())
    await site.deploy("db", stack="other")
    query = ("psql", "-U", "notes", "-Atc", "SELECT count(*) FROM pg_tables WHERE tablename = 'notes'")
    found = (await site.cli("service", "exec", "other_db", "--", *query)).out.strip()
    await site.cli("stack", "rm", "other")
    if found != "0":
        raise TrialError("the second cluster has the first one's table")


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
    for file in (control, *volume.glob("etcd/member/wal/*.wal")):
        file.write_bytes(b"damaged" * 2000)
    await site.hosts.power_on(host)
    await site.wait_until_healthy()
    if len(found := list(volume.glob("set-aside-*"))) != 2:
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


async def move(variant: str, site: Site) -> None:
    """Move the data to the directory's other variant."""
    if variant == "single.yaml":
        archive = site.hosts.root / "postgres.tar"
        await asyncio.to_thread(imitations.write_archive, imitations.POSTGRES_IMAGE, archive)
        await asyncio.gather(*(site.cli("image", "import", str(archive), on=node) for node in site.hosts.nodes))
        archive.unlink()
    site.include(variant)
    await site.cli("service", "scale", "notes_web=0")
    await site.deploy("db")
    await site.cli("volume", "restore", "--yes", DB)
    await site.cli("service", "scale", "notes_web=2")


async def benchmark(site: Site) -> str:
    """Measure the memory of the primary's processes, and pgbench's transactions a second with four clients."""
    script = "cat /proc/[0-9]*/smaps_rollup 2>/dev/null; true"
    memory = await site.run_on_primary("gosu", "postgres", "sh", "-c", script)
    memory_mib = sum(map(int, re.findall(r"^Pss:\s+(\d+) kB", memory, re.MULTILINE))) / 1024
    await site.run_on_primary("pgbench", "-U", "notes", "--initialize", "--scale=4", "notes")
    report = await site.run_on_primary("pgbench", "-U", "notes", "--client=4", "--time=10", "notes")
    (rate,) = re.findall(r"tps = (\d+)", report)
    return f"{memory_mib:.0f} MiB, {rate} transactions a second"


_TARGETS: Final = {"primary": _primary_host, "leader": _leader_with_primary, "standby": _standby_host}
EVENTS: Final[dict[str, Callable[[Site], Awaitable[str | None]]]] = {
    **{f"power-cut-{name}": partial(lose_host, choose, keeps_power=False) for name, choose in _TARGETS.items()},
    **{f"isolate-{name}": partial(lose_host, choose, keeps_power=True) for name, choose in _TARGETS.items()},
    "cut-link": cut_link,
    "cold-start": cold_start,
    "drain": drain,
    "update": update,
    "second-stack": second_stack,
    "rotate-password": rotate_password,
    "damage-standby": damage_standby,
    "replace-server": replace_server,
    "restore": restore,
    "benchmark": benchmark,
    "move-out": partial(move, "single.yaml"),
    "move-in": partial(move, "compose.yaml"),
    "rebuild": rebuild,
}
"""`leader` is the host of both the swarm's leader and the primary. `move-in` must follow `move-out`."""
