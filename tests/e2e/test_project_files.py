"""A project's files reach real nodes that lack them, from a deployer on the user port."""

from __future__ import annotations

import json
import random
import re
import tarfile

import pytest
import pytest_asyncio

from scripts.cluster.polling import until
from tests.support.builders import commit_all
from tests.support.laptop import DEPLOY, IMAGE, laptop, swarm_with_user_port
from tests.support.projects import write_files

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.needs("containers", "ip", "nft"),
]

COMPOSE = f"""
services:
  web:
    image: {IMAGE}
    user: "1000"
    command: /app/run.sh
    stop_signal: SIGKILL
    network_mode: none
    deploy: {{update_config: {{monitor: 1ms}}, rollback_config: {{monitor: 1ms}}}}
    x-swarmpy: {{before_update: {{command: cat /app/version}}}}
    volumes:
      - .:/app
      - /app/node_modules
      - ./key:/app/conf/key
      - ./empty:/etc/empty:ro
      - ./site:/tmp:ro
"""
FILES = {
    "compose.yaml": COMPOSE,
    ".gitignore": "key\nsite\nignored\n",
    "run.sh": "#!/bin/sh\nexec sleep 1000\n",
    "version": "1",
    "big": random.Random(0).randbytes(1_200_000),
    "a dir/é.txt": "accent",
    "key": "private",
    "empty": "",
    "ignored": "x",
    "site/index.html": "built",
}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def swarm():
    async with swarm_with_user_port(2) as running:
        yield running


async def test_files_are_sent_updated_rolled_back_and_removed(swarm, tmp_path):
    files = write_files(tmp_path / "files", FILES)
    (files / "run.sh").chmod(0o755)
    (files / "key").chmod(0o600)
    (files / "link").symlink_to("a dir/é.txt")
    commit_all(files)
    run, deploy = await laptop(swarm, tmp_path, "--role=deployer", "--stack=shop"), f"{DEPLOY} compose.yaml shop"

    async def in_task(script):
        (task,) = await swarm.running("shop_web", 1)
        done = swarm.run_in(task, "sh", "-c", script)
        return done.stdout + done.stderr

    assert "B: . (8 tracked files), ./key, ./empty and ./site (1 file)" in await run(deploy)
    assert await in_task("cat /app/link /app/conf/key /etc/empty /tmp/*") == "accentprivatebuilt"
    assert await in_task("stat -c '%u %a %s' /app/conf/key /app/big") == "1000 600 7\n1000 644 1200000\n"
    assert "Read-only file system" in await in_task("touch /tmp/new")
    assert await in_task("echo x >>/app/version && mkdir /app/logs && cat /app/version") == "1x\n"
    assert await in_task("touch /app/node_modules/new; test -e /app/ignored -o -e /app/.git || echo ok") == "ok\n"
    assert "Sent" not in await run(deploy)
    assert len(await swarm.client.services.history("shop_web")) == 1

    (files / "version").write_text("2")
    assert "B: . (8 tracked files)\n" in await run(f"{deploy} --prune")
    assert await in_task("cat /app/version") == "2"
    await run("stack rollback shop")
    assert await in_task("cat /app/version") == "1"
    assert (await run("service run shop_web cat /app/version")).endswith("1")

    await run("stack rm shop")
    assert await swarm.client.secrets.list() == []


async def test_data_outside_volumes_is_reported_and_kept_until_it_is_acknowledged(swarm, tmp_path):
    script = "mkdir -p /srv logs; hostname >/srv/a.db; echo x >logs/x; exec sleep 1000"
    service = {"image": IMAGE, "network_mode": "none", "stop_signal": "SIGKILL", "command": ["sh", "-c", script]}
    service |= {"working_dir": "/app", "volumes": [".:/app"], "deploy": {"update_config": {"monitor": "1ms"}}}
    commit_all(write_files(tmp_path / "files", {"compose.yaml": json.dumps({"services": {"app": service}})}))
    run = await laptop(swarm, tmp_path, "--role=admin")

    async def issues():
        return [one for one in await swarm.client.cluster.issues() if one.name == "notes_app"]

    async def save(command):
        """Wait until the issue advises this command, and run it as printed."""

        async def advised():
            return [line for one in await issues() for line in re.findall(f"`swarmpy ({command} .*?)`", one.fix)]

        lines = await until(advised, what=f"the issue advises {command}")
        for line in lines:
            await run(line)
        return [line.split()[-1] for line in lines]

    await run(f"{DEPLOY} compose.yaml notes")
    (task,) = await swarm.running("notes_app", 1)
    hostname = swarm.run_in(task, "cat", "/etc/hostname").stdout
    copies = [tmp_path / "files" / name for name in await save("service cp")]
    assert [(one / "a.db").read_text() for one in copies] == [hostname]
    assert [database.path for database in await swarm.client.services.unsaved_databases("notes")] == ["/srv/a.db"]

    await run("stack rm notes")
    await run(f"{DEPLOY} compose.yaml notes")
    (volume,) = await save("volume export")
    with tarfile.open(tmp_path / "files" / f"{volume}.tar") as archive:
        saved = {one.name: archive.extractfile(one).read().decode() for one in archive if one.isfile()}
    assert saved == {"./a.db": hostname}

    assert "/srv/a.db is no longer reported" in await run("service acknowledge notes_app")
    assert await issues() == []
    await run("stack rm --volumes --yes notes")
    assert [one for node in swarm.nodes for one in await node.client.volumes.list() if "notes" in one.name] == []


async def test_a_database_survives_a_power_cut_and_moves_to_a_volume(swarm, tmp_path):
    node, script = swarm.nodes[1], "mkdir -p /data; test -e /data/a.db || hostname >/data/a.db; exec sleep 1000"
    service = {"image": IMAGE, "network_mode": "none", "stop_signal": "SIGKILL", "command": ["sh", "-c", script]}
    placement = {"constraints": ["node.role==worker"]}
    service["deploy"] = {"placement": placement, "update_config": {"monitor": "1ms"}}
    stacks = {"a.yaml": {"services": {"app": service}}}
    stacks["b.yaml"] = {"services": {"app": service | {"volumes": ["data:/data"]}}, "volumes": {"data": {}}}
    write_files(tmp_path / "files", {name: json.dumps(stack) for name, stack in stacks.items()})
    run = await laptop(swarm, tmp_path, "--role=admin")
    await run(f"{DEPLOY} a.yaml book")
    (task,) = await swarm.running("book_app", 1)
    written = await until(lambda: swarm.run_in(task, "cat", "/data/a.db").stdout, what="the task has written")

    node.power_off()
    node.start()
    await node.ready()

    async def restarted():
        return [one for one in await swarm.running("book_app", 1) if one.id != task.id]

    async def is_reported():
        return any(f"book_app_rescued-{task.id}" in one.fix for one in await swarm.client.cluster.issues())

    (task,) = await until(restarted, what="the replica has a new task")
    assert swarm.run_in(task, "cat", "/data/a.db").stdout == written
    await run(f"{DEPLOY} b.yaml book")
    await until(is_reported, what="the issue names the kept files")
    await run(f"volume export --node {task.node_id} -o a.tar book_app_rescued-{task.id}")
    await run("volume import --yes book_data a.tar")
    (task,) = await swarm.running("book_app", 1)
    assert swarm.run_in(task, "cat", "/data/a.db").stdout == written


async def test_the_nodes_are_asked_for_paths(swarm, tmp_path):
    shared = write_files(tmp_path / "shared", {"data/state": "kept"})
    service = {"image": IMAGE, "network_mode": "none", "stop_signal": "SIGKILL", "command": "sleep 1000"}
    for directory, volumes in ((shared, ["./data:/data"]), (tmp_path / "files", ["./pg.conf:/a", "/no/such:/b"])):
        write_files(directory, {"compose.yaml": json.dumps({"services": {"db": {**service, "volumes": volumes}}})})
    run = await laptop(swarm, tmp_path, "--role=admin")

    refused = await run(f"{DEPLOY} compose.yaml wiki", status=1)
    assert "write `- pg-conf:/a`" in refused and "no node has /no/such" in refused
    await run(f"{DEPLOY} {shared}/compose.yaml -d wiki")
    (task,) = await swarm.running("wiki_db", 1)
    assert swarm.run_in(task, "mv", "/data/state", "/data/moved").returncode == 0
    assert (shared / "data/moved").read_text() == "kept"


DATA_COMPOSE = f"""
x-box: &box
  image: {IMAGE}
  command: sleep 1000
  stop_signal: SIGKILL
  network_mode: none
services:
  db: {{<<: *box, user: "999", volumes: ["./data:/d"]}}
  logs: {{<<: *box, user: "1000", volumes: ["./data/logs/app:/l"]}}
  web: {{<<: *box, volumes: [".:/app:ro"]}}
"""


async def test_a_missing_directory_becomes_a_volume_that_its_users_can_write_to(swarm, tmp_path):
    write_files(
        tmp_path / "files", {"compose.yaml": DATA_COMPOSE, "deploy/compose.yaml": DATA_COMPOSE.replace('"./', '"../')}
    )
    run, deploy = await laptop(swarm, tmp_path, "--role=deployer", "--stack=blog"), f"{DEPLOY} compose.yaml blog"
    assert "./data becomes an empty volume" in await run(deploy)
    await run("service exec blog_db sh -c 'echo row >/d/rows'")
    await run("service exec blog_logs sh -c 'echo line >/l/log'")
    assert "blog_db would start with a new, empty volume" in await run(f"{DEPLOY} deploy/compose.yaml blog", status=1)
    await run("stack rm blog")
    assert "starts empty" not in await run(deploy)
    assert await run("service exec blog_web cat /app/data/rows /app/data/logs/app/log") == "row\nline\n"
    await run("stack rm blog")


MEDIA_COMPOSE = (
    DATA_COMPOSE.partition("services:")[0]
    + """
services:
  nginx: {<<: *box, user: "101", volumes: ["./var/media:/media:ro"]}
  web: {<<: *box, user: "1000", volumes: [".:/app", "../plugins:/plugins"], depends_on: [nginx]}
""".replace("<<: *box,", "<<: *box, deploy: {update_config: {monitor: 1ms}},")
)


async def test_data_directories_are_shared_and_get_the_files_that_git_tracks(swarm, tmp_path):
    project = {"site/compose.yaml": MEDIA_COMPOSE, "site/app/main.py": "code", ".gitignore": "media\n"}
    commit_all(files := write_files(tmp_path / "files", project))
    run, deploy = await laptop(swarm, tmp_path, "--role=deployer", "--stack=cms"), f"{DEPLOY} site/compose.yaml cms"
    assert "is sent without" not in await run(deploy)
    await run("service exec cms_web sh -c 'echo photo >/app/var/media/a.jpg && echo own >/plugins/own'")
    assert await run("service exec cms_nginx cat /media/a.jpg") == "photo\n"

    commit_all(write_files(files, {"plugins/seo.py": "code", "site/var/media/laptop.jpg": "private"}))
    assert "is sent without" not in await run(deploy)
    assert await run("service exec cms_web cat /plugins/own /plugins/seo.py") == "own\ncode"
    assert await run("service exec cms_nginx ls /media") == "a.jpg\n"

    (files / "plugins/seo.py").unlink()
    await run(deploy)
    assert await run("service exec cms_web ls /plugins") == "own\n"
    await run("stack rm cms")
