"""CLI commands for images, volumes and logins, on a real node with a registry."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
import pytest_asyncio

from scripts.cluster import Node, until
from scripts.cluster.command_line import Output
from swarmpy.worker.volume.mount_syscalls import mount_points
from tests.support.docker_registry import USER, DockerRegistry
from tests.support.images import Entry, ImageBuilder, busybox_entries, busybox_image, push
from tests.support.single_node import single_node

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.needs("containers", "docker-registry"),
]


@pytest.fixture(scope="module")
def registry() -> Iterator[DockerRegistry]:
    with DockerRegistry() as running:
        for number in ("1", "2"):
            push(running.url, "web", number, busybox_image(env=("PATH=/bin", f"NUMBER={number}")))
        yield running


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node() -> AsyncIterator[Node]:
    """A node that is in no swarm; each test removes what it made."""
    async with single_node() as running:
        yield running


@pytest_asyncio.fixture(autouse=True, loop_scope="module")
async def clean(node: Node) -> AsyncIterator[None]:
    yield
    for words in (("ps", "-aq"), ("volume", "ls", "-q")):
        left = (await node.cli(*words)).out.split()
        if left:
            await node.cli(*(("rm", "-f") if words[0] == "ps" else ("volume", "rm")), *left)
    await node.cli("image", "prune", "-af")


async def fed(node: Node, data: bytes, config: Path, *words: str) -> Output:
    """Run a command with something on its standard input, and a Docker configuration of its own."""
    return await node.cli(*words, check=False, stdin=data, environ={"DOCKER_CONFIG": str(config)})


async def test_pull_list_tag_inspect_and_remove(node: Node, registry: DockerRegistry) -> None:
    name = f"{registry.host}/web:1"
    first = (await node.cli("image", "pull", name)).out.splitlines()
    assert first[0] == f"1: Pulling from {registry.host}/web"
    assert first[-2:] == [f"Status: Downloaded newer image for {name}", name]
    again = (await node.cli("image", "pull", name)).out
    assert "Already exists" in again and "Pull complete" not in again
    assert f"Status: Image is up to date for {name}" in again
    await node.cli("image", "tag", name, "mine:x")
    rows = (await node.cli("images", "--format", "{{.Repository}}:{{.Tag}}")).out.splitlines()
    assert sorted(rows) == sorted([name, "mine:x"])
    [document] = json.loads((await node.cli("image", "inspect", "mine:x")).out)
    assert "NUMBER=1" in document["Config"]["Env"]
    assert sorted(document["RepoTags"]) == sorted([name, "mine:x"])
    assert document["GraphDriver"]["Name"] == "overlayfs"
    await node.cli("run", "-d", "--name", "user", "mine:x", "sleep", "1000")
    await node.cli("image", "rm", "mine:x")
    used = await node.cli("image", "rm", name, check=False)
    assert (used.status, "in use" in used.err or "used by" in used.err) == (1, True), used
    await node.cli("rm", "-f", "user")
    assert "Deleted: sha256:" in (await node.cli("image", "rm", name)).out
    assert (await node.cli("images", "-q")).out == ""


async def test_image_archive_round_trip(node: Node, registry: DockerRegistry, tmp_path: Path) -> None:
    name = f"{registry.host}/web:1"
    await node.cli("pull", "-q", name)
    archive = tmp_path / "web.tar"
    await node.cli("image", "save", "-o", str(archive), name)
    await node.cli("image", "prune", "-af")
    assert (await node.cli("image", "import", str(archive))).out == f"Loaded image: {name}\n"
    assert (await node.cli("run", "--rm", "--pull", "never", name, "sh", "-c", "echo $NUMBER")).out == "1\n"
    await node.cli("image", "tag", name, f"{registry.host}/copied:y")
    assert "y: digest: sha256:" in (await node.cli("push", f"{registry.host}/copied:y")).out
    (tmp_path / "text").write_text("no archive\n")
    bad = await node.cli("image", "import", str(tmp_path / "text"), check=False)
    assert (bad.status, len(bad.err.splitlines())) == (1, 1)
    assert "cannot be read as a tar file" in bad.err


DOCKERFILE = """
FROM scratch AS base
COPY busybox /bin/busybox
RUN ["/bin/busybox", "--install", "/bin"]
ARG WHO=world
RUN echo "hello $WHO${HTTPS_PROXY}" > /greeting
FROM base
LABEL a=b
HEALTHCHECK CMD true
CMD ["cat", "/greeting"]
"""


@pytest.mark.needs("buildah")
async def test_a_dockerfile_is_built(node: Node, registry: DockerRegistry, tmp_path: Path) -> None:
    context, storage = tmp_path / "context", tmp_path / "storage.conf"
    context.mkdir()
    (context / "Dockerfile").write_text(DOCKERFILE)
    (context / "Bad").write_text("FROM scratch\nCOPY nothere /\n")
    shutil.copy(shutil.which("busybox") or "", context / "busybox")
    storage.write_text(f"[storage]\ndriver = 'vfs'\nrunroot = '{tmp_path}/run'\ngraphroot = '{tmp_path}/graph'\n")

    # In a network of its own: buildah leaves the bridge and the rules of its default network behind.
    (tmp_path / "buildah").write_text(f'#!/bin/sh\nexec unshare --net {shutil.which("buildah")} "$@"\n')
    (tmp_path / "buildah").chmod(0o755)
    path = f"{tmp_path}:{os.environ['PATH']}"
    environ = {"CONTAINERS_STORAGE_CONF": str(storage), "DOCKER_CONFIG": str(tmp_path), "PATH": path}

    async def build(*words: str) -> Output:
        return await node.cli("image", "build", *words, check=False, environ=environ)

    (tmp_path / "config.json").write_text('{"proxies": {"default": {"httpsProxy": "@proxy.test"}}}')
    built = await build("-q", "-t", "my/built:1", "-t", "also:2", "--build-arg", "WHO=swarm", str(context))
    assert (built.status, built.out) == (0, "my/built:1\nalso:2\n"), built
    assert (await node.cli("run", "--rm", "my/built:1")).out == "hello swarm@proxy.test\n"
    [document] = json.loads((await node.cli("image", "inspect", "also:2")).out)
    assert document["Config"]["Labels"]["a"] == "b"
    assert document["Config"]["Healthcheck"]["Test"] == ["CMD-SHELL", "true"]
    # What is built here, and what a registry without HTTPS has, may be built on: the node hands it over.
    base = ImageBuilder().layer(busybox_entries()).build({"Cmd": ["sh"]})  # without history
    push(registry.url, "base", "1", base)
    (context / "App").write_text(
        f"FROM {registry.host}/base:1 AS tools\nFROM my/built:1\nCOPY --from=tools /etc/passwd /passwd\n"
    )
    (tmp_path / "config.json").unlink()  # nobody has logged in, and that is no fault
    app = await build("-t", "app", "-f", str(context / "App"), str(context))
    assert app.status == 0, app
    assert (await node.cli("run", "--rm", "app", "cat", "/passwd")).out.startswith("root:")
    push(registry.url, "base", "s390x", ImageBuilder().layer([Entry("x")]).build(platform="linux/s390x"))
    (context / "Foreign").write_text(f"FROM {registry.host}/base:$TARGETARCH\nCOPY Bad /\n")
    foreign = await build("-t", "foreign", "--platform", "linux/s390x", "-f", str(context / "Foreign"), str(context))
    assert foreign.status == 0, foreign
    assert (await node.cli("image", "inspect", "-f", "{{.Architecture}}", "foreign")).out == "s390x\n"
    failed = await build("-t", "bad", "-f", str(context / "Bad"), str(context))
    assert (failed.status, "nothere" in failed.err, "buildah failed" in failed.err) == (1, True, True), failed
    missing = await build("-t", "bad", "-f", str(context / "None"), str(context))
    assert (missing.status, missing.err) == (
        1,
        f"Error: Dockerfile {context / 'None'} not found: give its path relative to the current directory\n",
    )

    async def cache_rows() -> list[str]:
        shown = await node.cli("system", "df", "--format", "{{.Type}} {{.TotalCount}}", environ=environ)
        return shown.out.splitlines()[3:]

    assert len(await cache_rows()) == 1
    kept = await node.cli("builder", "prune", "-af", "--filter", "until=24h", "--keep-storage", "1k", environ=environ)
    assert kept.out == "Total reclaimed space: 0B\n"
    pruned = await node.cli("builder", "prune", "-af", environ=environ)
    assert "MiB" in pruned.out, pruned
    left = await asyncio.to_thread(subprocess.check_output, ["buildah", "images"], env=environ, text=True)
    assert ("library/app" in left, "/base " in left) == (False, True), left
    assert ("`buildah rmi`" in pruned.err, (await node.cli("run", "--rm", "app", "cat", "/passwd")).status) == (True, 0)


async def test_volumes_outlive_containers_and_are_removable_when_unused(node: Node, registry: DockerRegistry) -> None:
    name = f"{registry.host}/web:2"
    await node.cli("volume", "create", "--label", "a=b", "data")
    await node.cli("create", "-v", "data:/d", "--name", "never-started", name)
    assert "is in use" in (await node.cli("volume", "rm", "data", check=False)).err
    await node.cli("rm", "never-started")
    await node.cli("run", "-v", "data:/d", "--name", "writer", name, "sh", "-c", "echo kept > /d/file")
    used = await node.cli("volume", "rm", "data", check=False)
    assert (used.status, "is in use" in used.err) == (1, True)
    await node.cli("rm", "writer")
    assert (await node.cli("run", "--rm", "-v", "data:/d:ro", name, "cat", "/d/file")).out == "kept\n"
    [document] = json.loads((await node.cli("volume", "inspect", "data")).out)
    assert (Path(document["Mountpoint"]) / "file").read_text() == "kept\n"
    await node.cli("volume", "prune", "-f")
    assert (await node.cli("volume", "ls", "-q", "-f", "label=a=b")).out == "data\n"
    assert "data" in (await node.cli("volume", "prune", "-af")).out
    absent = await node.cli("volume", "inspect", "data", check=False)
    assert (absent.status, absent.out.strip()) == (1, "[]")


def is_mounted(place: str) -> bool:
    return place in mount_points(Path("/proc/self/mountinfo").read_text())


async def test_a_volume_with_options_is_mounted_while_containers_run(
    node: Node, registry: DockerRegistry, tmp_path: Path
) -> None:
    name = f"{registry.host}/web:2"
    device = f"device={tmp_path}"
    await node.cli("volume", "create", "-o", "type=none", "-o", "o=bind", "-o", device, "disk")
    [document] = json.loads((await node.cli("volume", "inspect", "disk")).out)
    assert document["Options"] == {"type": "none", "o": "bind", "device": str(tmp_path)}
    await node.cli("run", "-d", "--name", "user", "-v", "disk:/d", name, "sh", "-c", "echo kept > /d/file; sleep 1000")
    assert is_mounted(document["Mountpoint"])
    assert (await node.cli("volume", "rm", "disk", check=False)).status == 1
    await node.cli("stop", "-t", "0", "user")

    async def is_free() -> bool:
        return not is_mounted(document["Mountpoint"])

    await until(is_free, what="nobody uses it")
    await node.cli("start", "user")
    assert is_mounted(document["Mountpoint"])
    await node.cli("rm", "-f", "user")
    assert "disk" not in (await node.cli("volume", "prune", "-f", "--filter", "all=1")).out, "as in Docker"
    await node.cli("volume", "rm", "disk")
    assert (tmp_path / "file").read_text() == "kept\n"

    mount = "type=volume,src=none,dst=/d,volume-opt=type=none,volume-opt=o=bind,volume-opt=device=/no/such"
    failed = await node.cli("run", "--rm", "--mount", mount, name, "true", check=False)
    assert (failed.status, failed.err.count("volume none cannot be mounted: this node has no /no/such")) == (125, 1)


async def test_run_works_without_credential_helper_and_sets_proxy_env(
    node: Node, registry: DockerRegistry, tmp_path: Path
) -> None:
    proxies = {"default": {"httpProxy": "http://proxy.test:3128", "noProxy": "here"}}
    (tmp_path / "config.json").write_text(json.dumps({"credsStore": "gone", "proxies": proxies}))
    words = (
        "-e",
        "NO_PROXY=mine",
        f"{registry.host}/web:1",
        "sh",
        "-c",
        "echo $NUMBER $HTTP_PROXY $NO_PROXY $no_proxy",
    )
    done = await fed(node, b"", tmp_path, "run", "--rm", *words)
    assert (done.status, done.out) == (0, "1 http://proxy.test:3128 mine here\n"), done
    assert done.err.count("Warning: continuing without credentials: ") == 1


async def test_login_to_password_protected_registry(node: Node, tmp_path: Path) -> None:
    with DockerRegistry(password=True) as closed:
        from base64 import b64encode

        basic = b64encode(f"{USER.username}:{USER.password}".encode()).decode()
        push(closed.url, "secret", "1", busybox_image(), headers={"Authorization": f"Basic {basic}"})
        name = f"{closed.host}/secret:1"
        refused = await fed(node, b"", tmp_path, "pull", name)
        assert refused.status == 1
        wrong = await fed(node, b"wrong\n", tmp_path, "login", "-u", USER.username, "--password-stdin", closed.host)
        assert (wrong.status, (tmp_path / "config.json").exists()) == (1, False)
        right = await fed(
            node, f"{USER.password}\n".encode(), tmp_path, "login", "-u", USER.username, "--password-stdin", closed.host
        )
        assert (right.status, right.out) == (0, "Login Succeeded\n")
        assert (await fed(node, b"", tmp_path, "pull", "-q", name)).out == f"{name}\n"
        assert (await fed(node, b"", tmp_path, "run", "--rm", name, "true")).status == 0
        await fed(node, b"", tmp_path, "logout", closed.host)
        assert closed.host not in (tmp_path / "config.json").read_text()
