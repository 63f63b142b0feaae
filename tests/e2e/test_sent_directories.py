"""What tasks write in a sent directory outlasts crashes, reboots, deploys, rollbacks and drains on real nodes."""

from __future__ import annotations

import json
import os
import re
import signal
import tarfile

import pytest
import pytest_asyncio

from scripts.cluster import ROOT
from scripts.cluster.polling import until
from swarmpy.model import features
from swarmpy.model.storage.sent_directories import SentDirectory
from swarmpy.security.recovery_key import new_recovery_key
from tests.e2e.test_upgrade import sources_of, start_on
from tests.support.builders import commit_all
from tests.support.laptop import DEPLOY, IMAGE, laptop, swarm_with_user_port
from tests.support.projects import write_files
from tests.support.restic_repositories import create_repositories

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.needs("containers", "ip", "nft"),
]

FAST = {"monitor": "1ms", "parallelism": 0}
SERVICE = {
    "image": IMAGE,
    "command": "sleep 1000",
    "network_mode": "none",
    "stop_signal": "SIGKILL",
    "healthcheck": {"test": ["CMD", "true"], "interval": "100ms"},
    "deploy": {"update_config": FAST, "rollback_config": FAST, "restart_policy": {"delay": "1ms"}},
}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def swarm():
    async with swarm_with_user_port(2) as running:
        yield running


async def project(swarm, tmp_path, services, files):
    stack = {"services": {name: SERVICE | service for name, service in services.items()}}
    directory = write_files(tmp_path / "files", {"compose.yaml": json.dumps(stack), **files})
    commit_all(directory)
    return directory, await laptop(swarm, tmp_path, "--role=admin")


def shell(swarm, task, script):
    done = swarm.run_in(task, "sh", "-c", script)
    assert done.returncode == 0, done.stderr
    return done.stdout


async def issues_of(swarm, *names):
    return [found for found in await swarm.client.cluster.issues() if found.name in names]


async def issue(swarm, name, condition):
    async def find():
        return [one for one in await swarm.client.cluster.issues() if (one.name, one.condition) == (name, condition)]

    return (await until(find, what=f"{name} has the issue {condition}"))[0]


@pytest.mark.needs("rsync")
async def test_uploads_and_settings_stay_with_a_replica_and_its_web_server(swarm, tmp_path):
    services = {
        "php": {"volumes": ["./site:/www", "./app.cfg:/config/app.cfg"], "user": "33"},
        "nginx": {"volumes": ["./site/public:/html:ro"]},
    }
    files, run = await project(swarm, tmp_path, services, {"site/public/page": "1", "site/code": "1", "app.cfg": "new"})
    deploy = f"{DEPLOY} compose.yaml blog"

    async def seen(other_than=None):
        async def replaced():
            (task,) = await swarm.running("blog_php", 1)
            return task if other_than is None or task.id != other_than.id else None

        php, (nginx,) = await until(replaced, what="php has a new task"), await swarm.running("blog_nginx", 1)
        return php, shell(swarm, php, "cat /www/public/* /config/app.cfg"), shell(swarm, nginx, "cat /html/*")

    await run(deploy)
    php, *_ = await seen()
    shell(swarm, php, "printf photo >/www/public/upload; printf saved >/config/app.cfg; printf edited >/www/code")
    assert (await seen())[1:] == ("1photosaved", "1photo")
    assert await issues_of(swarm, "blog_php", "blog_nginx") == []

    os.kill(php.status.pid, signal.SIGKILL)
    php, *found = await seen(php)
    assert found == ["1photosaved", "1photo"]

    write_files(files, {"site/public/page": "2", "site/code": "2"})
    volume = re.search(r"/www/code, which is in volume (\S+)", await run(deploy))[1]
    assert (await seen())[1:] == ("2photosaved", "2photo")
    await run(f"volume export --node {php.node_id} -o rescued.tar {volume}")
    with tarfile.open(files / "rescued.tar") as archive:
        assert [archive.extractfile(one).read() for one in archive if one.isfile()] == [b"edited"]
    assert volume in (await issue(swarm, "blog_php", "unsaved_files")).fix

    await run("stack rollback blog")
    assert (await seen())[1:] == ("1photosaved", "1photo")

    await run(f"node drain --move-volumes --yes {php.node_id}")
    moved, *found = await seen()
    assert moved.node_id != php.node_id and found == ["1photosaved", "1photo"]
    await run(f"node update --availability active {php.node_id}")

    await run("stack rm blog")
    await run(deploy)
    assert (await seen())[1:] == ("2photosaved", "2photo")
    await run("stack rm --volumes --yes blog")
    assert [one for node in swarm.nodes for one in await node.client.volumes.list() if "blog" in one.name] == []


async def test_replicas_with_read_only_directories_and_an_unchanged_file_stay_spread(swarm, tmp_path):
    web = {"volumes": ["./app.cfg:/app.cfg", "./static:/static:ro", "./conf:/conf:ro"]}
    web["deploy"] = SERVICE["deploy"] | {"replicas": 3, "update_config": FAST | {"order": "start-first"}}
    files, run = await project(swarm, tmp_path, {"web": web}, {"app.cfg": "1", "static/a": "1", "conf/a": "1"})

    async def times():
        tasks = await swarm.running("shop_web", 3)
        assert len({task.node_id for task in tasks}) == 2
        (found,) = {shell(swarm, task, "stat -c %Y /app.cfg /static/a /conf/a") for task in tasks}
        return [int(line) for line in found.split()]

    await run(f"{DEPLOY} compose.yaml shop")
    first = await times()
    await run("service restart shop_web")
    assert await times() == first
    write_files(files, {"app.cfg": "2", "conf/a": "2"})
    await run(f"{DEPLOY} compose.yaml shop")
    second = await times()
    assert second[0] > first[0] and second[1] == first[1] and second[2] > first[2]
    assert await issues_of(swarm, "shop_web") == []

    shell(swarm, (await swarm.running("shop_web", 3))[0], "date >/app.cfg")
    await issue(swarm, "shop_web", "data_split")
    await run("stack rm --volumes --yes shop")


async def test_a_failed_deploy_takes_its_files_back_and_restarts_the_tasks_that_saw_them(swarm, tmp_path):
    load = ["sh", "-c", "cp /app/code /loaded; exec sleep 1000"]
    web = {"volumes": [".:/app"], "command": load, "deploy": SERVICE["deploy"] | {"replicas": 2}}
    web["x-swarmpy"] = {"before_update": {"command": ["grep", "-q", "good", "/app/code"]}}
    worker = {"volumes": [".:/app"], "command": load, "depends_on": ["web"]}
    files, run = await project(swarm, tmp_path, {"web": web, "worker": worker}, {"code": "good 1"})

    async def tasks():
        return [*await swarm.running("site_web", 2), *await swarm.running("site_worker", 1)]

    await run(f"{DEPLOY} compose.yaml site")
    before = await tasks()
    shell(swarm, before[0], "mkdir /app/media; printf photo >/app/media/upload")
    assert {shell(swarm, task, "cat /app/media/upload") for task in before} == {"photo"}
    write_files(files, {"code": "bad"})
    await run(f"{DEPLOY} compose.yaml site", status=1)

    async def restarted():
        found = await tasks()
        return found if {task.id for task in found}.isdisjoint(task.id for task in before) else None

    after = await until(restarted, what="the tasks have restarted")
    assert {shell(swarm, task, "cat /app/code /app/media/upload") for task in after} == {"good 1photo"}

    stack = json.loads((files / "compose.yaml").read_text()) | {"volumes": {"media": {}}}
    for service in stack["services"].values():
        service["volumes"].append("media:/app/media")
    write_files(files, {"code": "good 2", "compose.yaml": json.dumps(stack)})
    await run(f"{DEPLOY} compose.yaml site")
    assert {shell(swarm, task, "cat /loaded /app/media/upload") for task in await tasks()} == {"good 2photo"}
    await run("stack rm --volumes --yes site")


async def test_a_canary_has_its_own_single_file_and_an_abort_keeps_later_changes(swarm, tmp_path):
    node = swarm.nodes[1]
    web = {"volumes": ["./app.cfg:/app.cfg"], "x-swarmpy": {"update": {"canary": 1}}}
    web["deploy"] = SERVICE["deploy"] | {"placement": {"constraints": ["node.role==worker"]}}
    files, run = await project(swarm, tmp_path, {"web": web}, {"app.cfg": "1"})
    await run(f"{DEPLOY} compose.yaml news")
    (old,) = await swarm.running("news_web", 1)
    write_files(files, {"app.cfg": "2"})
    await run(f"{DEPLOY} compose.yaml news -d")
    (canary,) = (task for task in await swarm.running("news_web", 2) if task.id != old.id)
    assert [shell(swarm, task, "cat /app.cfg") for task in (old, canary)] == ["1", "2"]
    await run("service abort news_web")
    assert [task.id for task in await swarm.running("news_web", 1)] == [old.id]
    shell(swarm, old, "printf saved >/app.cfg")
    node.power_off()
    node.start()
    await node.ready()

    async def restarted():
        return [task for task in await swarm.running("news_web", 1) if task.id not in (old.id, canary.id)]

    (task,) = await until(restarted, what="the replica has restarted")
    assert shell(swarm, task, "cat /app.cfg") == "saved"


@pytest.mark.needs("restic")
async def test_a_backup_restores_uploads_and_settings(swarm, tmp_path):
    web = {"volumes": ["./site:/www"], "x-swarmpy": {"backup": {}}}
    files, run = await project(swarm, tmp_path, {"web": web}, {"site/page": "1", "site/settings": "default"})
    key, volume = new_recovery_key(os.urandom), SentDirectory("/www", "./site", "./site").volume("wiki")
    (tmp_path / "target").mkdir()
    create_repositories(tmp_path / "target", key, volume)
    add = ("backup", "target", "add", "--recovery-key-file=-", "main", str(tmp_path / "target"))
    await swarm.manager.cli(*add, stdin=key.encode())
    await run(f"{DEPLOY} compose.yaml wiki")
    (task,) = await swarm.running("wiki_web", 1)
    shell(swarm, task, "printf saved >/www/settings; printf photo >/www/upload")
    await run("backup run wiki_web")
    shell(swarm, task, "rm /www/upload")
    write_files(files, {"site/page": "2"})
    await run(f"{DEPLOY} compose.yaml wiki")

    await run(f"volume restore --yes {volume}")
    (task,) = await swarm.running("wiki_web", 1)
    assert shell(swarm, task, "cat /www/*") == "2savedphoto"


@pytest.mark.needs("git-history")
async def test_an_upgrade_and_its_rollback_keep_what_tasks_wrote(tmp_path, tmp_path_factory, monkeypatch):
    monkeypatch.setenv(features.LEVEL_ENV_VAR, str(features.LAST_LEVEL))
    last_release = sources_of(features.LAST_RELEASE, tmp_path_factory)
    async with swarm_with_user_port(1) as swarm:
        await start_on(swarm.manager, last_release)
        web = {"volumes": ["./site:/www", "./app.cfg:/app.cfg"]}
        files, run = await project(swarm, tmp_path, {"web": web}, {"site/page": "1", "app.cfg": "default"})
        assert "first run `swarmpy swarm upgrade`" in await run(f"{DEPLOY} compose.yaml shop", status=1)
        await run(f"{DEPLOY} compose.yaml shop", sources=last_release)
        (task,) = await swarm.running("shop_web", 1)

        async def is_held(expected):
            directories = (await swarm.client.services.get("shop_web")).service.sent_directories
            return {directory.target for directory in directories if directory.is_held} == expected

        await start_on(swarm.manager, ROOT)
        await until(lambda: is_held({"/www"}), what="the directory is data")
        shell(swarm, task, "printf a >/www/upload-a; printf saved >/app.cfg")
        await until(lambda: is_held({"/www", "/app.cfg"}), what="the changed file is data")
        assert [found.id for found in await swarm.running("shop_web", 1)] == [task.id]
        await run("service update --force shop_web")

        await start_on(swarm.manager, last_release)
        write_files(files, {"site/page": "2"})
        await run(f"{DEPLOY} compose.yaml shop", sources=last_release)
        (task,) = await swarm.running("shop_web", 1)
        assert shell(swarm, task, "cat /www/* /app.cfg") == "2asaved"

        del swarm.manager.environ[features.LEVEL_ENV_VAR]
        await start_on(swarm.manager, ROOT)
        await run(f"{DEPLOY} compose.yaml shop")
        assert [found.id for found in await swarm.running("shop_web", 1)] == [task.id]
        shell(swarm, task, "printf b >/www/upload-b")
        write_files(files, {"site/page": "3"})
        assert "rescued" not in await run(f"{DEPLOY} compose.yaml shop")
        assert shell(swarm, (await swarm.running("shop_web", 1))[0], "cat /www/* /app.cfg") == "3absaved"
        assert [volume for volume in await swarm.client.volumes.list() if "rescued" in volume.name] == []
