"""`stack deploy --build` and `image push --swarm` with real builders and a real node."""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import shutil
import socket
import subprocess
import sys
from contextlib import asynccontextmanager
from pathlib import Path
from urllib.parse import quote, urlencode

import pytest
import pytest_asyncio
import yaml
from aiohttp import web

from scripts.bench.dockers import DockerDaemon
from scripts.cluster.node import NodeLocation
from scripts.cluster.polling import until
from swarmpy.model.storage.engines import DATABASE_LABEL
from swarmpy.util.clock import SystemClock
from swarmpy.worker.machine.namespace import open_in
from tests.support.builders import commit_all, isolated_buildah
from tests.support.docker_cli import DOCKER, config_directory
from tests.support.images import busybox_image, write_layout_tar
from tests.support.oidc import FakeIssuer
from tests.support.overlay_swarm import OverlaySwarm
from tests.support.pages import blocks, commands
from tests.support.sshd import write_script

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.needs("containers", "ip", "nft"),
]

CI_PAGE = "docs/guide/ci.md"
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
RUN --mount=type=secret,id=key --mount=source=sh,target=relative [ -s relative ] && \\
    echo "$GREETING $(cat /run/secrets/key)" > /greeting
COPY --from=assets logo /
COPY src /src
ENV PG_VERSION=17.0
CMD ["sh", "-c", "sleep 1000"]

FROM app
RUN exit 1
"""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def swarm():
    async with OverlaySwarm(1, empty=True) as running:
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
    assert "Uploaded web: 1 of 4 layers" in (await run(f"{deploy} --build")).out
    assert all(layer.content_digest for layer in (await swarm.client.swarm_images.layers(stack)).values())
    history = await swarm.client.services.history(f"{stack}_web")
    assert [entry.source.full for entry in history] == [f"{commit}-dirty", commit]


async def check_what_changes_no_service(swarm, project, run, stack):
    deploy = f"stack deploy -d -c ./compose.yaml {stack}"
    assert "add --build" in (await run(f"{deploy}-new", status=1)).err
    (project / "app/src/version").write_text("3")
    assert (await run(deploy)).out.count("is up to date") == 2
    assert "2 to change" in (await run(f"stack plan --build -c ./compose.yaml {stack}", status=2)).out
    (project / "broken.yaml").write_text("services: {worker: {build: {target: ''}}}")
    failed = await run(f"{deploy} -c ./broken.yaml --build --quiet", status=1)
    assert "exit 1" in failed.err and "cannot build worker" in failed.err
    assert len(await swarm.client.services.history(f"{stack}_web")) == 2
    assert len(await swarm.client.swarm_images.list(stack)) == 2


@pytest.mark.needs("buildah")
async def test_buildah_builds_a_stack(swarm, project, tmp_path):
    with isolated_buildah(tmp_path / "buildah") as environ:
        run = shell(swarm, project, environ)
        await check_the_cycle_of_changes(swarm, project, run, "wiki")
        await check_what_changes_no_service(swarm, project, run, "wiki")
        (project / "changed.yaml").write_text("services: {web: {environment: [A=1]}}")
        await run("stack deploy -d -c ./compose.yaml -c ./changed.yaml wiki")
        assert (await swarm.client.services.get("wiki_web")).service.spec.labels[DATABASE_LABEL] == "PG_VERSION=17.0"
        listing = ("buildah", "containers", "--quiet")
        assert await asyncio.to_thread(subprocess.check_output, listing, env={**os.environ, **environ}) == b""


@pytest.mark.needs("dockerd", "docker-buildx")
async def test_docker_builds_a_stack(swarm, project, tmp_path, tmp_path_factory):
    # Docker 20.10 has no additional contexts.
    (project / "compose.yaml").write_text(COMPOSE.replace("additional_contexts", "x-unused"))
    (project / "app/Dockerfile").write_text(DOCKERFILE.replace("--from=assets ", ""))
    shutil.copy(project / "assets/logo", project / "app")
    (tmp_path / "docker").symlink_to(DOCKER)
    state = tmp_path_factory.mktemp("d") / "d"  # short, because it has sockets
    daemon = DockerDaemon(state, NodeLocation("127.0.0.1"))  # it pushes to the client's loopback address
    environ = {
        "DOCKER_HOST": f"unix://{daemon.socket}",
        "DOCKER_CONFIG": str(config_directory()),
        "PATH": f"{tmp_path}:{os.environ['PATH']}",
    }
    daemon.start()
    try:
        await until(daemon.is_responding, what="dockerd responds")
        run = shell(swarm, project, environ)
        await check_the_cycle_of_changes(swarm, project, run, "blog")
        # An image without a tag is exported with `docker save`, and must survive that.
        (unnamed, *_) = await daemon.api.call("GET", "/images/json?filters=" + quote('{"dangling":["true"]}'))
        assert "4 of 4 layers" in (await run(f"image push --swarm --builder docker {unnamed['Id'][7:19]}")).out
        await daemon.api.call("GET", f"/images/{unnamed['Id']}/json")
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


SITE_DOCKERFILE = """
FROM scratch
COPY app/busybox /
STOPSIGNAL SIGKILL
CMD ["/busybox", "httpd", "-f", "-p", "8000"]
"""


@asynccontextmanager
async def ci_system(location):
    """Serve an OIDC issuer on a host's loopback address. `/token` signs the claims in its query, as a runner would."""
    listener = open_in(location.netns, lambda: socket.create_server(("127.0.0.1", 0)))
    issuer = FakeIssuer(SystemClock(), f"http://127.0.0.1:{listener.getsockname()[1]}")

    async def respond(request):
        if request.path == "/token":
            return web.json_response({"value": issuer.sign(aud=request.query["audience"], **request.query)})
        keys = {"keys": [issuer.key.as_dict(private=False)]}
        return web.json_response(keys if request.path == "/keys" else issuer.discovery)

    runner = web.ServerRunner(web.Server(respond))
    await runner.setup()
    try:
        await web.SockSite(runner, listener).start()
        yield issuer
    finally:
        await runner.cleanup()


@pytest.mark.needs("buildah", "curl", "jq")
async def test_the_ci_recipes_deploy_and_remove_stacks(swarm, project, tmp_path):
    compose, workflow, pipeline = (block.text for block in blocks(CI_PAGE) if block.language == "yaml")
    (project / "compose.yaml").write_text(compose)
    (project / "Dockerfile").write_text(SITE_DOCKERFILE)
    location, jobs = swarm.manager.location, yaml.safe_load(pipeline)

    async def stacks_after(script, **variables):
        process = await asyncio.create_subprocess_exec(
            *location.nsenter, "bash", "-ec", script, cwd=project, env=environ | variables
        )
        assert await process.wait() == 0
        return {one.service.name for one in await swarm.client.services.list() if one.service.spec.routes}

    def github_job(pull_request="", action="", **claims):
        url = f"{github.url}/token?{urlencode({'repository': 'acme/shop', **claims})}"
        script = yaml.safe_load(workflow)["jobs"]["deploy"]["steps"][-1]["run"]
        return stacks_after(script, ACTIONS_ID_TOKEN_REQUEST_URL=url, PR=pull_request, ACTION=action)

    def gitlab_job(name, script=None, **claims):
        login = [line for line in jobs[".swarm"]["before_script"] if " install " not in line]
        jwt = gitlab.sign(aud=jobs[".swarm"]["id_tokens"]["SWARMPY_JWT"]["aud"], project_path="acme/shop", **claims)
        return stacks_after(
            "\n".join([*login, *(script or jobs[name]["script"])]), SWARMPY_JWT=jwt, CI_MERGE_REQUEST_IID="8"
        )

    async with ci_system(location) as github, ci_system(location) as gitlab:
        for command in (command for command in commands(CI_PAGE) if not command.not_run):
            line = re.sub(r"https://\S+", github.url if "github" in command.text else gitlab.url, command.text)
            await swarm.manager.cli(*shlex.split(line.replace("\\\n", ""))[1:])
        digest = (await swarm.manager.cli("sso", "ls", "--format={{.RootDigest}}")).out.split()[0]
        with isolated_buildah(tmp_path / "buildah") as environ:
            environ |= {"SWARMPY_HOST": location.address, "SWARMPY_ROOT_DIGEST": digest, "HOME": str(tmp_path)}
            environ["PATH"] = f"{Path(sys.executable).parent}:{environ['PATH']}"
            plan = "SITE=shop.example.com swarmpy stack plan --build --format json shop | jq -se '.[0].Changes[0]'"
            assert await gitlab_job("plan", [plan], ref="main", ref_protected="true") == set()  # uploads no image
            assert await github_job(event_name="push", ref="refs/heads/main") == {"shop_web"}
            assert await github_job("7", "opened", event_name="pull_request") == {"shop_web", "shop-pr-7_web"}
            write_script(tmp_path / "gh", '[ "$3" = 7 ] && echo OPEN || echo CLOSED')
            environ["PATH"] = f"{tmp_path}:{environ['PATH']}"
            assert "shop-pr-6_web" in await github_job("6", "opened", event_name="pull_request")
            assert await github_job(action="schedule", event_name="schedule") == {"shop_web", "shop-pr-7_web"}
            assert await github_job("7", "closed", event_name="pull_request") == {"shop_web"}
            assert await gitlab_job("deploy", ref="main", ref_protected="true") == {"shop_web"}
            assert await gitlab_job("preview", pipeline_source="merge_request_event") == {"shop_web", "shop-pr-8_web"}
            assert await gitlab_job("remove-preview", pipeline_source="merge_request_event") == {"shop_web"}
