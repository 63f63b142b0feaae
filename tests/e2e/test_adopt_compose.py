"""A project moves from real Compose to a node on the same machine, with the commands of the guide."""

from __future__ import annotations

import asyncio
import contextlib
import shlex
import shutil
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from scripts.bench.dockers import DockerDaemon
from scripts.cluster import STOP_TASKS, Cluster, Namespaces, Node, until
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.states import Defaults
from swarmpy.worker.adoption.host import find_writers
from tests.support.docker_cli import Docker
from tests.support.images import BUSYBOX, busybox_entries, tar_bytes
from tests.support.pages import commands
from tests.support.projects import write_files

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.needs("dockerd", "docker-compose", "rsync"),
]
COMPOSE_FILE = """
services:
  check:
    image: box
    command: sh -c 'test -z "${FAIL-}"'
    deploy: {restart_policy: {condition: none}}
  db:
    image: box
    restart: always
    stop_grace_period: 5m
    ports: ["5432:5432"]
    deploy: {update_config: {monitor: 1ms}}
    depends_on: {check: {condition: service_completed_successfully}}
    volumes: [./data:/data, files:/files, /anonymous]
    command: >
      sh -c 'trap "echo stopped >>/files/log; exit" TERM; echo 15 >/data/PG_VERSION; chown 1000 /data/PG_VERSION;
      httpd -p 5432 -h /files;
      echo started >>/anonymous/log; cat /etc/hostname >>/data/hosts; while :; do sleep 1000 & wait; done'
volumes:
  files:
"""
TIMEOUT_S = 240


@contextlib.asynccontextmanager
async def node_with_docker(project: Path) -> AsyncIterator[tuple[Node, Docker]]:
    options, spec = (*STOP_TASKS, "--containerd", ""), ClusterSpec(defaults=Defaults.SAFE)
    async with Cluster(network=Namespaces(), options=options, spec=spec) as cluster:
        daemon = DockerDaemon(cluster.root / "docker", cluster.manager.location)
        daemon.start()
        try:
            with contextlib.closing(daemon.api):
                await until(daemon.is_responding, what="dockerd responds", deadline_s=TIMEOUT_S)
            environ = {"DOCKER_HOST": f"unix://{daemon.socket}"}
            yield cluster.manager, Docker(cluster.manager, here=project, environ=environ)
        finally:
            await asyncio.to_thread(daemon.stop)
            daemon.unmount()


async def test_a_project_is_guarded_handed_back_after_a_failure_and_adopted(tmp_path: Path) -> None:
    project, hosts = tmp_path / "blog", tmp_path / "blog/data/hosts"
    project.mkdir()
    (project / "compose.yaml").write_text(COMPOSE_FILE)
    adopt, deploy, list_volumes = (
        command.text for command in commands("docs/guide/from-compose.md") if not command.not_run
    )
    async with node_with_docker(project) as (node, docker):

        async def run(line: str, status: int = 0, **environ: str) -> str:
            words = shlex.split(line.replace("server1", node.name))[1:]
            words += ["-c", str(project / "compose.yaml")] if "deploy" in words else []
            done = await node.cli(*words, check=False, stdin=b"y\n", environ=environ, timeout_s=TIMEOUT_S)
            assert done.status == status, done
            return done.out + done.err

        async def starts(count: int) -> None:
            await until(lambda: hosts.exists() and len(hosts.read_text().split()) == count, what="Compose runs db")

        async def old_state() -> list[str]:
            return (
                await docker("inspect -f '{{.State.Status}} {{.HostConfig.RestartPolicy.Name}}' blog-db-1")
            ).out.split()

        async def read(count: int) -> list[str]:
            script = f"until [ $(grep -c . /data/hosts) = {count} ]; do sleep 0.1; done; cat /data/hosts /*/log"
            return (await run(f"swarmpy service exec blog_db -- sh -c '{script}; stat -c %u /data/PG_VERSION'")).split()

        assert (await docker("import -c 'ENV PATH=/bin' - box", tar_bytes(busybox_entries()))).status == 0
        assert (started := await docker("compose up -d")).status == 0, started
        await starts(1)
        refusal = await run(f"{deploy} --resolve-image never", 1)
        assert f"container blog-db-1 also writes to {project}/data" in refusal
        assert "Docker's volume at /anonymous" in refusal
        assert "swarmpy stack deploy --adopt" in refusal
        assert "name one of blog with --from-project" in await run(f"{adopt} --from-project shop", 1)

        assert (peer := await docker("run -d --name peer --network blog_default box sleep 1000")).status == 0, peer
        assert "cut it off from container peer on Docker's network blog_default" in await run(adopt, 1)
        assert "Stack blog is ready to be adopted" in await run(f"{adopt} --prepare")
        assert "The Compose project blog runs as before" in await run(f"{adopt} --ignore-networks", 1, FAIL="yes")
        await starts(2)
        assert ((await docker("rm -f peer")).status, await old_state()) == (0, ["running", "always"])
        assert "blog_" not in await run(list_volumes)

        assert "the database port 5432 of blog_db stays open" in await run(adopt)
        name = hosts.read_text().split()[0]
        assert await read(3) == [*[name] * 3, *["started"] * 3, *["stopped"] * 2, "1000"]
        assert await old_state() == ["exited", "unless-stopped"]
        assert "Service blog_db is up to date" in await run(deploy)
        assert "database_port_open" in await run("swarmpy alert issues --format json")

        await run("swarmpy stack rm blog")
        await run(deploy)
        assert await read(4) == [*[name] * 4, *["started"] * 4, *["stopped"] * 3, "1000"]
        assert hosts.read_text().split() == [name] * 2
        assert "blog_files" in await run(list_volumes)

        await run(f"swarmpy volume import --node server1 copy {project}/data")
        assert (node.state_dir / "volumes/copy/_data/PG_VERSION").stat().st_uid == 1000


async def test_a_container_of_any_engine_is_found_by_its_mounts_and_open_files(tmp_path: Path) -> None:
    write_files(tmp_path, {"db/PG_VERSION": "15", "read/PG_VERSION": "15", "idle/photo": "", "busy/index": ""})
    (tmp_path / "root/bin").mkdir(parents=True)
    shutil.copy(BUSYBOX, tmp_path / "root/bin/sh")
    script = (
        "for name in db read idle busy; do mkdir root/$name; mount --bind $name root/$name; done; "
        "mount -o remount,bind,ro root/read; exec unshare --root=root /bin/sh -c 'exec 3>/busy/index; echo; read line'"
    )
    pipes = {"stdin": asyncio.subprocess.PIPE, "stdout": asyncio.subprocess.PIPE}
    process = await asyncio.create_subprocess_exec("unshare", "--mount", "sh", "-ec", script, cwd=tmp_path, **pipes)
    try:
        assert await process.stdout.readline() == b"\n"
        found = find_writers([str(tmp_path / name) for name in ("db", "read", "idle", "busy")])
    finally:
        await process.communicate(b"\n")
    assert sorted(Path(path).name for path in found) == ["busy", "db"]
