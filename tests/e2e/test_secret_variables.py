"""Secrets from SOPS as variables on real nodes: tasks get the exact value, and nothing else shows it."""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
from pathlib import Path

import aiohttp
import pytest
from yarl import URL

from scripts.cluster import Node
from scripts.cluster.dashboard import run_dashboard
from swarmpy.dashboard.pages.services import TABS
from swarmpy.model.states import TaskState
from tests.e2e.test_secrets import on_disk
from tests.support.docker_cli import Docker
from tests.support.images import busybox_image, write_layout_tar
from tests.support.swarm import Swarm

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers", "docker", "sops", "age")]

CANARY = "canary7f3a"
VALUES = [f"{CANARY}{number} $HOME ${{A}} 'q' \"r\" \\n {{{{.Task.ID}}}}\nпароль" for number in (1, 2)]
PRINT_HASH = ("sh", "-c", 'printf %s "$URL" | sha256sum')
STACK = """
x-service: &service
  environment: {URL: "secret://database"}
  command: [sh, -c, "trap 'exit 0' TERM; sleep 1000 & wait"]
  healthcheck: {test: 'test -n "$$URL"', interval: 0.2s}
  deploy: {update_config: {monitor: 0.1s}}
services:
  web: {<<: *service, image: "web:1", x-pre_deploy: {command: [sh, -c, 'test -n "$$URL"']}}
  plain: {<<: *service, x-swarmpy: {runtime: process}}
secrets:
  database: {x-command: "sops decrypt --extract '[\\"database\\"]' secrets.yaml"}
"""
DOCKER_STACK = """
version: "3.8"
services:
  web: {image: "web:1", environment: {URL: "secret://database"}}
"""
FAILING = ("sh", "-c", 'echo "cannot connect to $URL" | head -1 >&2; exit 1')
QUERIES = (
    *("service inspect shop_web shop_plain failing", "service inspect --pretty shop_web", "service history shop_web"),
    *("service diff shop_web", "service ps --no-trunc failing", "stack history shop"),
    *("secret inspect shop_database", "events --since 1h --until 0s", "alert issues", "audit --format json"),
)


class Project:
    """A stack whose secret is in a file that SOPS has encrypted with an age key."""

    def __init__(self, root: Path, node: Node) -> None:
        self._root, self._node = root, node
        subprocess.run(["age-keygen", "-o", root / "key"], check=True, capture_output=True)
        (root / "compose.yaml").write_text(STACK)

    def encrypt(self, value: str) -> None:
        recipient = subprocess.check_output(["age-keygen", "-y", self._root / "key"], text=True).strip()
        command = ["sops", "encrypt", "--age", recipient, "--filename-override", "secrets.yaml", "/dev/stdin"]
        encrypted = subprocess.check_output(command, input=json.dumps({"database": value}).encode())
        (self._root / "secrets.yaml").write_bytes(encrypted)

    async def run(self, *command: str, status: int = 0, key: str = "key") -> str:
        flags = ("--allow-commands", "--resolve-image=never", "-c", str(self._root / "compose.yaml"), "shop")
        environ = {"SOPS_AGE_KEY_FILE": str(self._root / key)}
        done = await self._node.cli("stack", *command, *flags, environ=environ, check=False)
        assert done.status == status, done.err
        return done.out + done.err


async def has_value(node: Node, value: str, *command: str) -> bool:
    return hashlib.sha256(value.encode()).hexdigest() in (await node.cli("service", *command, *PRINT_HASH)).out


async def dashboard_pages(node: Node) -> str:
    tabs = (f"services/{name}?tab={tab}&values=shown" for name in ("shop_web", "failing") for tab in TABS)
    paths = ("", "stacks/shop", "secrets", "events", "alerts", "audit", *tabs)
    async with (
        run_dashboard(node) as (_, link),
        aiohttp.ClientSession(cookie_jar=aiohttp.CookieJar(unsafe=True), raise_for_status=True) as http,
    ):
        async with http.get(link, allow_redirects=False) as response:
            key = URL(response.headers["Location"]).fragment
        urls = (URL(f"{URL(link).origin()}/{path}").update_query(key) for path in paths)
        return "".join([await (await http.get(url)).text() for url in urls])


async def test_tasks_get_the_value_and_nothing_shows_it(tmp_path: Path) -> None:
    write_layout_tar(tmp_path / "web.tar", {"web:1": busybox_image()})
    async with Swarm(1, environ={**os.environ, "SWARMPY_CONTAINERD": ""}) as swarm:
        node, docker = swarm.manager, Docker(swarm.manager, here=tmp_path)
        await node.cli("image", "import", str(tmp_path / "web.tar"))
        await node.cli("token", "create", "--role=viewer", "--stack=shop", "viewer")  # starts the audit log
        project = Project(tmp_path, node)
        project.encrypt(VALUES[0])
        shown = await project.run("deploy", status=1, key="wrong")
        assert "secrets.database.x-command: sops exited with status 128" in shown
        shown += await project.run("deploy")
        assert await has_value(node, VALUES[0], "exec", "shop_web")

        project.encrypt(VALUES[1])
        shown += await project.run("plan", "--show-values", status=2) + await project.run("deploy")
        node.restart_process("worker")
        await node.ready()
        for command in (("exec", "shop_web"), ("exec", "shop_plain"), ("run", "shop_web")):
            assert await has_value(node, VALUES[1], *command)

        (task,) = await swarm.running("shop_web", 1)
        assert (await docker("service update -d --no-resolve-image --label-add a=b shop_web")).status == 0
        (tmp_path / "docker.yaml").write_text(DOCKER_STACK)
        for stack, is_refused in (("shop", True), ("other", False)):
            done = await docker(f"stack deploy --resolve-image never -c docker.yaml {stack}")
            assert ("URL=secret://database as plain text" in done.err) == is_refused, done.err
        await node.cli("stack", "rm", "-d", "other")
        assert [one.id for one in await swarm.running("shop_web", 1)] == [task.id]
        assert (await swarm.client.services.get("shop_web")).service.spec_version == 2
        stored = {Path(path).name for path in on_disk(node, CANARY)}
        assert stored <= {"spec.json", "config.json", "meta.db"}, "security.md lists where the value rests"

        flags = ("-d", "--name=failing", "--restart-condition=none", "--secret=source=shop_database,env=URL")
        await node.cli("service", "create", *flags, "--resolve-image=never", "web:1", *FAILING)

        async def has_failed() -> bool:
            return any(one.state is TaskState.FAILED for one in await swarm.tasks("failing"))

        await swarm.until(has_failed, what="the task has failed")
        for line in (*QUERIES, f"inspect {task.id}", f"container inspect {task.id}"):
            shown += (await node.cli(*line.split())).out
        for line in ("service inspect shop_web", "service ps --no-trunc failing", f"inspect --type task {task.id}"):
            shown += (await docker(line)).out
        container = (await docker("ps -q --filter name=shop_web")).out.strip()
        inspected, pages = (await docker(f"container inspect {container}")).out, await dashboard_pages(node)
        shown += inspected + pages + node.log()
        assert "PATH=" in inspected
        assert "from the secret shop_database" in pages
        assert "cannot connect to <hidden>" in shown
        assert CANARY not in shown
