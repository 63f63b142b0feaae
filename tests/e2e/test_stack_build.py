"""`stack deploy --build` and `image push --swarm` with real builders and a real node."""

from __future__ import annotations

import os
import shlex
import shutil

import pytest
import pytest_asyncio

from scripts.bench.dockers import DockerDaemon
from scripts.cluster.node import NodeLocation
from scripts.cluster.polling import until
from tests.support.builders import commit_all, isolated_buildah
from tests.support.docker_cli import DOCKER, config_directory
from tests.support.images import busybox_image, write_layout_tar
from tests.support.overlay_swarm import OverlaySwarm

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.needs("containers", "ip", "nft"),
]

COMPOSE = """
x-app: &app
  network_mode: none
  stop_signal: SIGKILL
  build:
    context: app
    target: app
    network: none
    args: [GREETING]
    secrets: [{source: token, target: key}]
    additional_contexts: {assets: ./assets}
services:
  web: *app
  worker: *app
secrets:
  token: {environment: TOKEN}
"""
DOCKERFILE = """
FROM scratch AS app
COPY busybox sh /bin/
ARG GREETING
RUN --mount=type=secret,id=key echo "$GREETING $(cat /run/secrets/key)" > /greeting
COPY --from=assets logo /
COPY src /src
CMD ["sh", "-c", "sleep 1000"]

FROM app
RUN exit 1
"""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def swarm():
    async with OverlaySwarm(1) as running:
        yield running


@pytest.fixture
def project(tmp_path):
    files = {"compose.yaml": COMPOSE, "app/Dockerfile": DOCKERFILE, "app/.dockerignore": "**/*.log", "assets/logo": "o"}
    for name, text in (files | {"app/src/version": "1", "app/src/debug.log": ""}).items():
        (tmp_path / "project" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "project" / name).write_text(text)
    shutil.copy(shutil.which("busybox"), tmp_path / "project/app")
    shutil.copy(shutil.which("busybox"), tmp_path / "project/app/sh")
    return tmp_path / "project"


def shell(swarm, project, environ):
    """Return a function that runs a `swarmpy` command, in which `./` stands for the project's directory."""

    async def run(line, status=0):
        words = shlex.split(line.replace("./", f"{project}/"))
        done = await swarm.manager.cli(*words, check=False, environ={"GREETING": "hello", "TOKEN": "s3cret", **environ})
        assert done.status == status, done.out + done.err
        return done

    return run


async def check_the_cycle_of_changes(swarm, project, run, stack):
    deploy = f"stack deploy -d -c ./compose.yaml {stack}"
    commit, compose = commit_all(project), (project / "compose.yaml").read_text()
    assert "add --build" in (await run(deploy, status=1)).err
    assert (await run(f"{deploy} --build")).out.count("Building ") == 1
    (task,) = await swarm.running(f"{stack}_worker", 1)
    assert swarm.run_in(task, "cat", "/greeting", "/logo").stdout == "hello s3cret\no"
    assert swarm.run_in(task, "ls", "/src").stdout == "version\n"
    assert await swarm.client.secrets.list() == []

    # As after a new checkout on a machine without a cache.
    os.utime(project / "app/src/version", (1, 1))
    (project / "compose.yaml").write_text(compose.replace("target: app", "target: app\n    no_cache: true"))
    assert (await run(f"{deploy} --build")).out.count("is up to date") == 2
    (project / "compose.yaml").write_text(compose)

    (project / "app/src/version").write_text("2")
    assert (await run(deploy)).out.count("is up to date") == 2
    assert "2 to change" in (await run(f"stack plan --build -c ./compose.yaml {stack}", status=2)).out
    assert len(await swarm.client.swarm_images.list(stack)) == 1
    assert "Uploaded web: 1 of 4 layers" in (await run(f"{deploy} --build")).out
    history = await swarm.client.services.history(f"{stack}_web")
    assert [entry.source.full for entry in history] == [f"{commit}-dirty", commit]

    (project / "app/src/version").write_text("3")
    (project / "broken.yaml").write_text("services: {worker: {build: {target: ''}}}")
    failed = await run(f"{deploy} -c ./broken.yaml --build --quiet", status=1)
    assert "exit 1" in failed.err and "cannot build worker" in failed.err
    assert len(await swarm.client.services.history(f"{stack}_web")) == 2


@pytest.mark.needs("buildah")
async def test_buildah_builds_a_stack(swarm, project, tmp_path):
    with isolated_buildah(tmp_path / "buildah") as environ:
        await check_the_cycle_of_changes(swarm, project, shell(swarm, project, environ), "shop")


@pytest.mark.needs("dockerd", "docker-buildx")
async def test_docker_builds_a_stack(swarm, project, tmp_path):
    # Docker 20.10 has no additional contexts.
    (project / "compose.yaml").write_text(COMPOSE.replace("additional_contexts", "x-unused"))
    (project / "app/Dockerfile").write_text(DOCKERFILE.replace("--from=assets ", ""))
    shutil.copy(project / "assets/logo", project / "app")
    (tmp_path / "docker").symlink_to(DOCKER)
    daemon = DockerDaemon(tmp_path / "dockerd", NodeLocation("127.0.0.1"))  # it pushes to the client's loopback address
    environ = {
        "DOCKER_HOST": f"unix://{daemon.socket}",
        "DOCKER_CONFIG": str(config_directory()),
        "PATH": f"{tmp_path}:{os.environ['PATH']}",
    }
    daemon.start()
    try:
        await until(daemon.is_responding, what="dockerd responds")
        await check_the_cycle_of_changes(swarm, project, shell(swarm, project, environ), "blog")
    finally:
        daemon.api.close()
        daemon.stop()
        daemon.unmount()


async def test_an_archive_is_pushed_and_deployed_by_its_name(swarm, tmp_path):
    run = shell(swarm, tmp_path, {})
    write_layout_tar(tmp_path / "arm.tar", {"app:1": busybox_image(platform="linux/s390x")})
    assert "--platform" in (await run("image push --swarm ./arm.tar", status=1)).err
    write_layout_tar(tmp_path / "app.tar", {"app:1": busybox_image()})
    reference = (await run("image push --swarm -q ./app.tar")).out.strip()
    await run("service create -d --name app --replicas 0 swarmpy.internal/app")
    assert (await swarm.client.services.get("app")).service.spec.task.container.image == reference
