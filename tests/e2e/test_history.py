"""History, rollbacks and before-update hooks, through the CLI on three managers."""

from __future__ import annotations

import asyncio
import json
import re
import shlex

import pytest
import pytest_asyncio

from scripts.cluster import ROOT, Cluster
from scripts.cluster.polling import until
from swarmpy.model.deploys.history import VersionOutcome
from tests.support.golden import CommandResult, run_golden
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.asyncio(loop_scope="module"),
]

FAST = ("--update-monitor", "100ms", "--rollback-monitor", "100ms", "-e", "PATH=/usr/bin:/bin")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster():
    async with Cluster(managers=3, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        yield cluster


async def history(node, service):
    listed = await node.cli("service", "history", "--format", "{{.Version}} {{.Outcome}} {{.Details}}", service)
    return [line.strip() for line in listed.out.splitlines()]


async def running_tasks(node, service):
    return (await node.cli("service", "ps", "-q", "--filter", "desired-state=running", service)).out.split()


async def test_release_commands_match_their_golden_file(cluster):
    loop = asyncio.get_running_loop()

    def run(line):
        call = cluster.manager.cli(*shlex.split(line)[1:], check=False)
        output = asyncio.run_coroutine_threadsafe(call, loop).result()
        return CommandResult(re.sub(r"\b[a-z0-9]{25}\b", "ID", output.out), output.err, output.status)

    await asyncio.to_thread(run_golden, ROOT / "tests" / "testdata" / "cli_releases.txt", run, pytest.fail)


async def test_roll_back_a_stack_and_then_a_service(cluster, tmp_path):
    node, file = cluster.manager, tmp_path / "compose.json"
    for tag in "12":
        fast = {"monitor": "100ms"}
        web = {
            "command": ["/bin/sleep", "1000"],
            "environment": {"TAG": tag},
            "deploy": {"update_config": fast, "rollback_config": fast},
            "x-swarmpy": {"runtime": "process"},
        }
        file.write_text(json.dumps({"services": {"web": web}}))
        await node.cli("stack", "deploy", "-c", str(file), "shop")
    assert "Rolling back service shop_web" in (await node.cli("stack", "rollback", "shop")).out
    assert "environment.TAG: 2 -> 1" in (await node.cli("service", "diff", "shop_web")).out
    await node.cli("service", "rollback", "--to", "2", "shop_web")
    await node.cli("service", "restart", "shop_web")
    assert await history(cluster[1], "shop_web") == [
        "5 completed",
        "4 completed rollback to version 2",
        "3 completed rollback to version 1",
        "2 completed",
        "1 created",
    ]
    assert (await node.cli("service", "diff", "shop_web", "2")).out == "shop_web, version 2 -> 5: only a restart\n"
    missing = await node.cli("service", "diff", "shop_web", "1", "9", check=False)
    assert missing.err == "Error: version 9 of service shop_web does not exist: choose one of 1, 2, 3, 4, 5\n"


async def test_a_hook_runs_once_per_version_even_if_the_leader_is_killed(cluster, tmp_path):
    runs, script = tmp_path / "runs", tmp_path / "migrate"
    script.write_text(
        f"echo $TAG >> {runs}; echo migrating to $TAG\n"
        f"[ $TAG = bad ] && exit 3\n"
        f"until [ -e {tmp_path}/finish-$TAG ]; do sleep 0.05; done\n"
    )
    (tmp_path / "finish-1").touch()
    leader = await cluster.leader()
    node = next(one for one in cluster.managers if one is not leader)
    hook = ("--before-update", f"/bin/sh {script}", "-e", "TAG=1")
    await node.cli("service", "create", "--process", "--name", "app", *FAST, *hook, "/bin/sleep", "1000")
    first = await running_tasks(node, "app")

    failed = await node.cli("service", "update", "--env-add", "TAG=bad", "app", check=False)
    assert (failed.status, "migrating to <hidden>" in failed.out + failed.err) == (1, True)  # an environment value
    assert "migrating to bad" in (await node.cli("service", "logs", "app.before-update")).out
    assert "app.before-update.1" in (await node.cli("node", "ps", *(one.name for one in cluster.managers))).out
    assert "before-update" not in (await node.cli("service", "ls")).out

    await node.cli("service", "update", "--detach", "--env-add", "TAG=2", "app")

    async def has_started():
        return "2" in runs.read_text()

    await until(has_started, what="the hook starts")
    leader.kill("manager")
    assert (await history(node, "app"))[0].startswith("4 in progress")
    assert await running_tasks(node, "app") == first
    (tmp_path / "finish-2").touch()

    async def has_completed():
        return (await node.client.services.history("app"))[0].outcome is VersionOutcome.COMPLETED

    await until(has_completed, what="the update completes")
    assert await running_tasks(node, "app") != first
    await node.cli("service", "rollback", "--to", "1", "app")
    assert runs.read_text().split() == ["1", "bad", "2"]
    assert (await history(node, "app"))[3].startswith("2 rolled back the before-update command failed")
