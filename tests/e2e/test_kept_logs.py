"""Logs after their tasks are gone, on real nodes: search, roles, purge, a full disk and the default log driver."""

from __future__ import annotations

import asyncio
import re
import shutil
import subprocess
from contextlib import aclosing

import pytest
import pytest_asyncio
from msgspec.structs import replace

from scripts.cluster import until
from swarmpy.client import Client
from swarmpy.model.spec.service_spec import Placement, RestartPolicy
from swarmpy.util.addresses import USER_PORT
from tests.support.api import expect_error
from tests.support.swarm import Swarm, process_spec
from tests.support.users import grant, in_stack

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def swarm():
    async with Swarm(2) as running:
        await running.manager.cli("swarm", "update", "--task-history-limit", "1", "--user-port", str(USER_PORT))
        yield running


def script(name, text, *, node="node2", replicas=1):
    spec = process_spec(name, "sh", "-c", text, replicas=replicas)
    placement = Placement(constraints=(f"node.hostname=={node}",) if node else ())
    return replace(spec, task=replace(spec.task, placement=placement, restart=RestartPolicy(delay_s=0.01)))


async def read(client, *args, **options):
    return [line.data.decode() async for batch in client.search_logs(*args, **options) for line in batch.lines]


async def wait_for_lines(swarm, ref, count):
    async def poll():
        return len(await read(swarm.client, ref)) >= count

    await swarm.until(poll, what=f"{ref} has logged {count} lines")


async def test_first_error_is_found_after_a_crash_loop_a_power_failure_and_removal(swarm, tmp_path):
    crash = f"test -e {tmp_path}/lock && echo stale lock && exit 1; touch {tmp_path}/lock; echo FIRST ERROR; exit 2"
    await swarm.create(in_stack("shop", script("db", crash)))
    await swarm.create(in_stack("shop", script("web", "echo no ERROR; exec sleep 1000", node="node1")))
    await swarm.create(script("listed", "echo done", node="node2"))
    await wait_for_lines(swarm, "listed", 1)
    await wait_for_lines(swarm, "shop_db", 4)
    await swarm.remove("shop_web")
    await swarm.client.services.remove("shop_db")
    worker = swarm.workers[0]
    await worker.close()
    worker.power_off()
    incomplete = await swarm.manager.cli("service", "logs", "listed", check=False)
    assert (incomplete.status, "they lack the lines of node2" in incomplete.err) == (1, True)
    partial = await swarm.manager.cli("stack", "logs", "--raw", "shop", check=False)
    assert (partial.out, partial.err.startswith("Warning: node node2 ")) == ("no ERROR\n", True)
    worker.start()
    await worker.ready()
    found = await swarm.manager.cli("stack", "logs", "--no-task-ids", "--since", "2d", "--grep", "ERROR$", "shop")
    assert sorted(found.out.splitlines()) == ["shop_db.1@node2    | FIRST ERROR", "shop_web.1@node1    | no ERROR"]
    assert (await read(swarm.client, "shop_db"))[:2] == ["FIRST ERROR", "stale lock"]
    assert await read(swarm.client, stack="shop", last=1) == ["stale lock"]
    refused = await swarm.manager.cli("stack", "logs", "--grep", "(", "shop", check=False)
    assert (refused.status, "'(' is not a regular expression" in refused.err) == (1, True)


async def test_reused_name_shows_each_stack_only_its_own_logs_until_they_are_purged(swarm):
    await swarm.create(in_stack("a", script("b_web", "echo of a; exec sleep 1000")))
    await wait_for_lines(swarm, "a_b_web", 1)
    await swarm.remove("a_b_web")
    await swarm.create(in_stack("a_b", script("web", "echo of a_b; exec sleep 1000")))
    await wait_for_lines(swarm, "a_b_web", 2)
    for stack in ("a", "a_b"):
        token = await swarm.client.tokens.create(f"support-{stack}", grants=[grant("log-reader", stack)])
        async with Client.connect_to(swarm.manager.address, token.text) as support:
            assert await read(support, "a_b_web") == await read(support, stack=stack) == [f"of {stack}"]
            assert "log-reader role on stack shop" in (await expect_error(read(support, stack="shop"))).message
            assert "admin role" in (await expect_error(support.purge_logs("a_b_web"))).message
            assert all(
                one.service.spec.task.container.command == ("<hidden>",) for one in await support.services.list()
            )
    purged = await swarm.manager.cli("service", "purge-logs", "--force", "a_b_web")
    assert purged.out.startswith("Deleted the logs of 2 task(s)")
    assert await read(swarm.client, "a_b_web") == []
    assert re.search("(?i)purge.*a_b_web", (await swarm.manager.cli("audit")).out)


async def test_purge_includes_the_before_update_command(swarm):
    hook = ("--before-update", "echo leaked")
    await swarm.manager.cli("service", "create", "--process", "--detach", "--name", "app", *hook, "sleep", "1000")
    await swarm.running("app", 1)
    assert await read(swarm.client, "app.before-update") == ["leaked"]
    await swarm.client.purge_logs("app")
    assert await read(swarm.client, "app.before-update") == []


async def test_search_does_not_silently_find_less_than_was_asked_for(swarm):
    logs = ("service", "logs", "--raw")
    await swarm.create(script("words", "echo one; echo two; echo three; exec sleep 1000"))
    await wait_for_lines(swarm, "words", 3)
    assert (await swarm.manager.cli(*logs, "--grep", "(?i)ONE", "--grep", "two", "words")).out == "one\ntwo\n"
    assert "swap them" in (await swarm.manager.cli(*logs, "--since", "1h", "--until", "2h", "words", check=False)).err
    await swarm.manager.cli("service", "update", "--detach", "--log-driver", "none", "words")
    assert "words keeps no logs on its nodes" in (await swarm.manager.cli(*logs, "words")).err


async def test_follow_shows_context_up_to_the_last_words_and_ends_with_the_service(swarm):
    text = "trap 'sleep 1; echo bye; echo Traceback; exit' TERM; seq 3; echo Traceback; seq 4 6; sleep 1000 & wait"
    await swarm.create(in_stack("x", script("web", text)))
    await wait_for_lines(swarm, "x_web", 7)
    lines, token = [], await swarm.client.tokens.create("follower", grants=[grant("log-reader", "x")])
    async with asyncio.timeout(30), Client.connect_to(swarm.manager.address, token.text) as reader:
        async for batch in reader.search_logs(stack="x", grep="Traceback", before=2, after=1, follow=True):
            lines += [("--" * line.starts_group) + line.data.decode() for line in batch.lines]
            if batch.caught_up:
                await swarm.client.services.remove("x_web")
    assert lines == ["--2", "3", "Traceback", "4", "--6", "bye", "Traceback"]
    found = await swarm.manager.cli("service", "logs", "--raw", "--grep", "Traceback", "-C1", "-A0", "-f", "x_web")
    assert (found.out, "x_web was removed" in found.err) == ("3\nTraceback\n--\nbye\nTraceback\n", True)


async def test_name_of_a_removed_service_wins_over_an_id_that_starts_with_it(swarm):
    prefix = (await swarm.create(script("other", "echo of other; exec sleep 1000")))[:5]
    await wait_for_lines(swarm, prefix, 1)
    await swarm.create(script(prefix, "echo of the namesake; exec sleep 1000"))
    await wait_for_lines(swarm, prefix, 1)
    await swarm.remove(prefix)
    assert await read(swarm.client, prefix) == ["of the namesake"]


async def test_follow_continues_the_search_without_gaps_or_repeats_when_the_manager_restarts(swarm):
    count = "i=0; while :; do i=$((i+1)); echo n $i; echo noise; sleep 0.02; done"
    await swarm.create(in_stack("live", script("counter", count)))
    await wait_for_lines(swarm, "live_counter", 10)
    numbers, killed_at, is_greeted = [], 0, False
    async with (
        asyncio.timeout(60),
        aclosing(swarm.client.search_logs(stack="live", grep="^n ", follow=True)) as batches,
    ):
        async for batch in batches:
            numbers += [int(line.data[2:]) for line in batch.lines if line.service == "live_counter"]
            is_greeted = is_greeted or any(line.data == b"n new" for line in batch.lines)
            if batch.caught_up:
                await swarm.create(in_stack("live", script("new", "echo n new; exec sleep 1000", node="node1")))
            elif is_greeted and not killed_at:
                killed_at = len(numbers)
                swarm.manager.kill("manager")
            elif killed_at and len(numbers) > killed_at + 40:
                break
    assert numbers == list(range(1, len(numbers) + 1))
    await swarm.remove("live_counter")


@pytest.mark.needs("rsyslogd")
async def test_default_log_driver_ships_to_rsyslog(swarm, tmp_path):
    received, socket = tmp_path / "received", swarm.root / "syslog.sock"
    (tmp_path / "conf").write_text(
        f'module(load="imuxsock" SysSock.Use="off")\ninput(type="imuxsock" Socket="{socket}")\n*.* {received}\n'
    )
    rsyslog = await asyncio.create_subprocess_exec("rsyslogd", "-n", "-f", tmp_path / "conf", "-i", tmp_path / "pid")
    try:
        await until(lambda: asyncio.to_thread(socket.exists), what="rsyslog listens")
        update = ("swarm", "update", "--default-log-driver")
        refused = await swarm.manager.cli(*update, "syslog", "--default-log-opt", "adress=x", check=False)
        assert (refused.status, "is not an option of the syslog log driver" in refused.err) == (1, True)
        options = ("--default-log-opt", f"syslog-address=unixgram://{socket}", "--default-log-opt", "tag={{.Name}}")
        await swarm.manager.cli(*update, "syslog", *options)
        await swarm.create(script("shipped", "echo over syslog; exec sleep 1000"))

        async def has_arrived():
            return received.exists() and "over syslog" in received.read_text()

        await until(has_arrived, what="rsyslog has the line")
        assert "shipped.1." in received.read_text()
        assert await read(swarm.client, "shipped") == ["over syslog"]
        token = await swarm.client.tokens.create("ci", grants=[grant("deployer", "*")])
        async with Client.connect_to(swarm.manager.address, token.text) as deployer:
            shown = (await deployer.cluster.get()).cluster.spec.logs.default_driver
        assert shown.options == {"syslog-address": "<hidden>", "tag": "<hidden>"}
        await swarm.manager.cli(*update, "")
    finally:
        rsyslog.terminate()
        await rsyslog.wait()


@pytest.mark.needs("root")
async def test_logs_do_not_fill_the_disk(tmp_path_factory):
    disk = tmp_path_factory.mktemp("d")
    await asyncio.to_thread(subprocess.run, ("mount", "-t", "tmpfs", "-o", "size=64m", "tmpfs", disk), check=True)
    try:
        async with Swarm(2, state_dirs={"node2": disk / "s"}) as swarm:
            (disk / "ballast").write_bytes(bytes(48 << 20))
            await swarm.create(script("noisy", f"yes {'x' * 2000} | head -n 20000; echo end; exec sleep 1000"))
            await swarm.until(lambda: read(swarm.client, "noisy", grep="^end$"), what="noisy has written 40 MB")
            assert shutil.disk_usage(disk).free > 1 << 20
            with pytest.raises(OSError, match="No space left"):
                (disk / "rest").write_bytes(bytes(32 << 20))
            await swarm.remove("noisy")
            assert await read(swarm.client, "noisy", tail=1) == ["end"]
            (disk / "rest").unlink()
    finally:
        await asyncio.to_thread(subprocess.run, ("umount", "--lazy", disk), check=True)
