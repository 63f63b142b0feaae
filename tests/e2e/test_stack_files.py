"""Realistic stack files deployed on a real node."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from scripts.cluster import Node, until
from tests.support.images import busybox_image, write_layout_tar
from tests.support.single_node import single_node

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module"), pytest.mark.needs("containers")]
STACK = """
version: "3.8"
x-common: &common
  image: box
  stop_grace_period: 0s
  deploy: &often {update_config: {monitor: 1ms}}
services:
  store:
    <<: *common
    hostname: "store-{{.Task.Slot}}"
    command: sh -c "echo \\$$SLOT > /data/slot; exec sleep 1000"
    environment: {SLOT: "{{.Task.Slot}}", PIN: 0123}
    env_file: store.env
    volumes: ["data-{{.Task.Slot}}:/data", ./current:/app]
    tmpfs: "/scratch:exec,mode=1777"
    networks: {back: {aliases: [store.example.org]}}
    cgroup_parent: ignored
    deploy: {<<: *often, replicas: 2, placement: {preferences: [{spread: node.labels.zone}]}}
  nas: {<<: *common, command: sleep 1000, volumes: ["nas:/data"], networks: [back]}
  shell:
    <<: *common
    command: cat
    stdin_open: true
    privileged: true
    logging: {driver: splunk}
    environment: {ROLE: "{{if eq .Task.Slot 1}}first{{end}}"}
volumes: {nas: {driver: "nas:latest"}}
networks: {back: {driver_opts: {com.docker.network.driver.overlay.vxlanid_list: "4097"}}}
"""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Node]:
    archive = tmp_path_factory.mktemp("images") / "box.tar"
    write_layout_tar(archive, {"box:latest": busybox_image(cmd=("sh",))})
    async with single_node() as node:
        await node.cli("load", "-i", str(archive))
        await node.cli("swarm", "init")
        yield node


async def container_of(node: Node, name: str) -> str:
    async def poll() -> list[str]:
        return (await node.cli("ps", "-q", "-f", f"name={name}")).out.split()

    return (await until(poll, what=f"container {name} runs"))[0]


async def test_deployed_stack_matches_its_file(node: Node, tmp_path: Path) -> None:
    (tmp_path / "releases").mkdir()
    (tmp_path / "current").symlink_to("releases")
    (tmp_path / "store.env").write_text("FROM=file\n")
    (tmp_path / "c.yml").write_text(STACK)
    deploy = ("stack", "deploy", "-d", "--resolve-image", "never", "-c")
    made = await node.cli(*deploy, str(tmp_path / "c.yml"), "shop")
    assert "services.store.cgroup_parent is ignored" in made.err
    assert "no node has the volume driver nas:latest: the tasks will wait until one does" in made.err
    for slot in "12":
        container = await container_of(node, f"shop_store.{slot}")
        script = (
            "cat /data/slot; echo $PIN $FROM; cp /bin/busybox /scratch/echo && /scratch/echo runs; stat -c %a /scratch"
        )
        assert (await node.cli("exec", container, "sh", "-c", script)).out == f"{slot}\n0123 file\nruns\n1777\n"
    assert "no node allows privileged containers and host namespaces, so the containers run without it" in made.err
    shell = await container_of(node, "shop_shell.1")
    assert (await node.cli("exec", shell, "sh", "-c", "echo $ROLE; cat /proc/1/comm")).out == "first\ncat\n"
    names = await node.cli("exec", container, "nslookup", "store.example.org")
    assert "store.example.org" in names.out
    called = await node.cli("resolve", "store-1", "--from", "shop_store.2")
    assert "shop_store.1" in called.out
    assert "shop_store.2" not in called.out
    assert (await node.cli("volume", "ls", "-q")).out.split() == ["shop_data-1", "shop_data-2"]
    assert "no volume driver nas:latest" in (await node.cli("service", "ps", "--no-trunc", "shop_nas")).out

    written = await node.cli("stack", "config", "-c", str(tmp_path / "c.yml"))
    (tmp_path / "elsewhere").mkdir()
    copy = tmp_path / "elsewhere" / "c.yml"
    copy.write_text(written.out)
    plan = ("stack", "plan", "--resolve-image", "never", "-c")
    same = await node.cli(*plan, str(copy), "shop", check=False)
    assert (same.status, same.out) == (0, "Services: 3 up to date\n")
    copy.write_text(written.out.replace("replicas: 2", "replicas: 1"))
    other = await node.cli(*plan, str(copy), "shop", check=False)
    assert (other.status, "deploy.replicas: 2 -> 1" in other.out) == (2, True)
    await node.cli("stack", "rm", "shop")


async def test_a_service_waits_for_its_migration(node: Node, tmp_path: Path) -> None:
    (tmp_path / "c.yml").write_text("""
services:
  web:
    image: box
    command: sh -c "cat /data/done; exec sleep 1000"
    volumes: [data:/data]
    stop_grace_period: 0s
    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate:
    image: box
    command: sh -c "sleep 2; echo migrated > /data/done"
    volumes: [data:/data]
    deploy: {mode: replicated-job}
volumes: {data: }
""")
    await node.cli("stack", "deploy", "--resolve-image", "never", "-c", str(tmp_path / "c.yml"), "late")
    assert "migrated" in (await node.cli("service", "logs", "late_web")).out
    await node.cli("stack", "rm", "late")
