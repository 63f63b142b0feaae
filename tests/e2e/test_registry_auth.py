"""Services of images in a registry that asks for a password, on two nodes with a containerd each."""

from __future__ import annotations

import asyncio
import json
import os
from base64 import b64encode
from pathlib import Path

import pytest

from scripts.cluster import Node
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import Task
from tests.support.docker_registry import USER, DockerRegistry
from tests.support.images import busybox_image, push
from tests.support.swarm import Swarm

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers", "docker-registry")]
BASIC = {"Authorization": f"Basic {b64encode(f'{USER.username}:{USER.password}'.encode()).decode()}"}
CREATE = (
    "service",
    "create",
    "-d",
    "--name",
    "web",
    "--mode",
    "global",
    "--update-monitor",
    "100ms",
    "--restart-delay",
    "1s",
)
SLEEP = ("sh", "-c", "trap 'exit 0' TERM; sleep 1000 & wait")


class User:
    """Someone with a Docker configuration of their own, on one node."""

    def __init__(self, node: Node, config: Path) -> None:
        self._node, self._config = node, config

    async def __call__(self, *words: str, stdin: str = "", status: int = 0) -> str:
        """Return all that a command has printed."""
        environ = {"DOCKER_CONFIG": str(self._config)}
        done = await self._node.cli(*words, stdin=stdin.encode(), environ=environ, check=False)
        assert done.status == status, done.out + done.err
        return done.out + done.err

    async def image(self) -> str:
        """Return the image of the service."""
        [document] = json.loads(await self("service", "inspect", "web"))
        return str(document["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"])


async def test_nodes_pull_with_the_credentials_of_the_user(tmp_path: Path) -> None:
    swarm = Swarm(2, environ={**os.environ, "SWARMPY_CONTAINERD": ""})
    with DockerRegistry(password=True) as registry:
        async with swarm:
            user, name = User(swarm.nodes[0], tmp_path), f"{registry.host}/web:1"
            push(registry.url, "web", "1", busybox_image(env=("NUMBER=1",)), headers=BASIC)
            said = await user(*CREATE, name, *SLEEP)
            assert f"cannot resolve the digest of {name}" in said
            refused = await swarm.until(lambda: _rejected(swarm), what="a task is rejected")
            assert "swarmpy login" in refused.error

            await user("login", "-u", USER.username, "--password-stdin", registry.host, stdin=f"{USER.password}\n")
            await _check_unsent_login(user, name, tmp_path / "compose.yaml")
            await user("service", "update", "-d", "--with-registry-auth", "web")
            first = await swarm.running("web", 2)
            assert len({task.node_id for task in first}) == 2
            assert await user.image() == name

            # From here on by digest: a tag that moves is followed when the image is named again.
            assert "login" not in await user("service", "update", "-d", "--resolve-image=always", "web")
            await swarm.wait_for_update("web")
            pinned = await user.image()
            assert pinned.startswith(f"{name}@sha256:")
            push(registry.url, "web", "1", busybox_image(env=("NUMBER=2",)), headers=BASIC)
            await user("service", "update", "-d", "--env-add", "A=1", "web")
            await swarm.wait_for_update("web")
            assert await user.image() == pinned
            await user("service", "update", "-d", "--image", name, "web")
            await swarm.wait_for_update("web")
            assert await user.image() != pinned
            assert len(await swarm.running("web", 2)) == 2

            # The image is now on both nodes, but not for a stack that has a deployer.
            await user("token", "create", "--role", "deployer", "--stack", "blog", "ci")
            await user("service", "create", "-d", "--name", "blog_peek", "-l", f"{STACK_LABEL}=blog", name, *SLEEP)
            refused = await swarm.until(lambda: _rejected(swarm, "blog_peek"), what="the other stack is rejected")
            assert "--with-registry-auth" in refused.error
            await swarm.remove("blog_peek")

            left = [path for node in swarm.nodes for path in _with(node.state_dir, USER.username.encode())]
            assert left == []
            await swarm.remove("web")


async def _check_unsent_login(user: User, image: str, file: Path) -> None:
    advice = "the nodes do not get yours: add `--with-registry-auth`"
    await asyncio.to_thread(file.write_text, f"services: {{app: {{image: '{image}', network_mode: none}}}}")
    assert advice in await user("service", "create", "-d", image, status=1)
    assert advice in await user("stack", "deploy", "-c", str(file), "shop", status=1)
    assert advice not in await user("stack", "plan", "-c", str(file), "shop", status=2)
    await user("service", "create", "-d", "--name=mirrored", "--replicas=0", "--resolve-image=never", image)
    assert advice in await user("service", "update", "-d", "--resolve-image=always", "mirrored")


async def _rejected(swarm: Swarm, service: str = "web") -> Task | None:
    return next((task for task in await swarm.tasks(service) if task.state is TaskState.REJECTED), None)


def _with(folder: Path, text: bytes) -> list[Path]:
    """Return the files of a node's manager and worker that hold a text."""
    folders = [folder / name for name in ("manager", "worker")]
    assert all(one.is_dir() for one in folders[1:]), list(folder.iterdir())
    files = (path for one in folders for path in one.glob("**/*") if path.is_file())
    return [path for path in files if text in path.read_bytes()]


async def test_a_mistyped_image_and_other_slips_name_their_fix(tmp_path: Path) -> None:
    with DockerRegistry() as registry:
        async with Swarm(2, environ={**os.environ, "SWARMPY_CONTAINERD": ""}) as swarm:
            user, image = User(swarm.nodes[0], tmp_path), f"{registry.host}/db:1"
            await user("swarm", "update", "--defaults", "safe")
            timing = {"restart_policy": {"delay": "100ms"}, "update_config": {"monitor": "1ms"}}
            service = {
                "image": image,
                "command": SLEEP,
                "volumes": ["data:/data"],
                "network_mode": "none",
                "deploy": timing,
            }
            # `logs` also accepts a prefix of a container's random ID, which a short name such as `db` could match.
            file = json.dumps({"services": {"database": service}, "volumes": {"data": {}}})
            assert "check the name and the tag" in await user(
                "stack", "deploy", "-c", "-", "shop", stdin=file, status=1
            )
            failure = await user("stack", "deploy", "--resolve-image", "never", "-c", "-", "shop", stdin=file, status=1)
            assert "(manifest unknown): check the name and the tag" in failure
            assert "keeps failing" not in failure and "service logs" not in failure, failure

            push(registry.url, "db", "1", busybox_image())
            await user("stack", "deploy", "-c", "-", "shop", stdin=file)
            assert "`swarmpy service logs database`" in await user("logs", "database", status=1)
            assert "did you mean shop_database?" in await user("service", "logs", "database", status=1)
            assert "Keeping volume shop_data on node node" in await user("stack", "rm", "shop")
            assert "Removing volume shop_data" in await user("stack", "rm", "--volumes", "--yes", "shop")
