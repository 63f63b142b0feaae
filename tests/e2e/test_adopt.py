"""Migration from Docker Swarm with `swarmpy swarm adopt`."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from scripts.bench.dockers import DockerSwarm
from tests.support.single_node import single_node

DOCKER = shutil.which("docker")
pytestmark = [pytest.mark.e2e, pytest.mark.asyncio, pytest.mark.needs("dockerd", "docker")]
LINES = (
    "network create -d overlay --subnet 10.77.0.0/24 --attachable front",
    "config create -l a=b page -",
    "secret create key -",
    "service create -d --no-resolve-image --name web --replicas 3 --network front -p 8080:80 --config page"
    " --constraint node.labels.zone==east --update-order start-first --limit-memory 64M web:1 serve",
    "service create -d --no-resolve-image --name each --mode global --network host each:1",
    "service create -d --no-resolve-image --name safe --secret key safe:1",
    "service create -d --no-resolve-image --name db --mount source=rows,target=/rows db:1",
)


async def test_adopt_recreates_docker_swarm_objects(tmp_path: Path) -> None:
    assert DOCKER is not None
    async with DockerSwarm(1) as dockers, single_node() as node:
        host = f"unix://{dockers.daemons[0].socket}"

        def docker(line: str) -> str:
            command = [DOCKER or "", "-H", host, *line.split()]
            done = subprocess.run(command, input=b"text", capture_output=True, check=False, timeout=60)
            assert done.returncode == 0, (line, done.stderr)
            return done.stdout.decode()

        there = docker("node ls --format {{.Hostname}}").strip()
        docker(f"node update --label-add zone=east {there}")
        for line in LINES:
            docker(line)
        await node.cli("swarm", "init")
        planned = (await node.cli("swarm", "adopt", "--host", host, "--dry-run")).out
        assert [line for line in planned.splitlines() if line.startswith("+")] == [
            "+ network front",
            "+ config page",
            "+ service each",
            "+ service web",
        ]
        made = await node.cli("swarm", "adopt", "--host", host)
        assert "Creating service web\n" in made.out, made
        assert "swarmpy secret create key FILE" in made.out
        assert "swarmpy volume create rows; cp -a" in made.out
        assert f"after they join:\n  {there}\n" in made.out
        *_, held, masked = made.out.split("\n\n")
        assert held.endswith("until they are removed or scaled to 0: 8080")
        assert masked == "Public clients of ingress ports can appear to tasks as 192.88.99.1, and not as a node.\n"
        (tmp_path / "key").write_text("text")
        await node.cli("secret", "create", "key", str(tmp_path / "key"))
        again = await node.cli("swarm", "adopt", "--host", host, "--with-volumes")
        assert again.out.startswith("Creating service db\nCreating service safe\n"), again
        web = (await node.client.services.get("web")).service.spec
        assert (web.mode.replicas, web.task.placement.constraints) == (3, ("node.labels.zone==east",))
        assert [joined.target for joined in web.task.networks] == [(await node.client.networks.get("front")).id]
        assert (await node.client.networks.get("front")).spec.subnet == "10.77.0.0/24"
        assert (await node.client.configs.get("page")).spec.data == b"text"
        each = (await node.client.services.get("each")).service.spec
        assert [joined.target for joined in each.task.networks] == ["host"]
        assert "web" in docker("service ls --format {{.Name}}")
