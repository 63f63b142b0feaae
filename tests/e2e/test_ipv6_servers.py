"""Servers with IPv6, or with nothing else: the tutorial, and tasks that query a PostgreSQL that has only IPv6."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from subprocess import DEVNULL

import pytest

from scripts.cluster import Cluster, Node, NodeLocation, until
from scripts.cluster.internet import Internet, Public
from tests.e2e.test_guide import Reader
from tests.support.guide_site import LAPTOP, GuideSite
from tests.support.needs import postgresql_programs
from tests.support.pages import commands

pytestmark = [pytest.mark.e2e, pytest.mark.needs("mesh", "ipv6", "pebble", "postgresql")]

IPV6_ONLY = Public(ipv4=False, ipv6=True)
DATABASE = 5
NOBODY = 65534
ON_MANAGER = ("--constraint", "node.role==manager")
QUERY_FOREVER = """
while sleep 0.2; do
    $0 -At "host=db.example.com user=app dbname=postgres" -c 'select inet_client_addr()' >$RESULT.new 2>&1
    mv $RESULT.new $RESULT
done
"""
"""A script whose argument is psql."""


@contextmanager
def database_host(location: NodeLocation) -> Iterator[None]:
    """Run PostgreSQL, and a DNS server for which every name has only this host's IPv6 address."""
    programs = postgresql_programs()
    as_nobody = (*location.nsenter, "setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups")
    with ExitStack() as stack:
        data = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        os.chown(data, NOBODY, NOBODY)
        initdb = (f"{programs}/initdb", "--no-sync", "--auth=trust", "--username=app", "--locale=C", data)
        subprocess.run([*as_nobody, *initdb], cwd="/", check=True, capture_output=True)
        (data / "pg_hba.conf").write_text("host all all ::/0 trust\n")
        dns = (f"-dns01=[{location.address}]:53", "-defaultIPv4=", f"-defaultIPv6={location.address}")
        for command in (
            (*as_nobody, f"{programs}/postgres", "-D", data, "-h", location.address, "-k", ""),
            (*location.nsenter, "pebble-challtestsrv", *dns, "-http01=", "-https01=", "-tlsalpn01="),
        ):
            process = stack.enter_context(subprocess.Popen(command, cwd="/", stdout=DEVNULL, stderr=DEVNULL))
            stack.callback(process.send_signal, signal.SIGINT)  # after SIGTERM, PostgreSQL waits for its clients
        yield


def write_stack(directory: Path, **network: bool) -> Path:
    """Write a stack with a task on every node, which keeps its latest result in a file named after the node."""
    client = {
        "command": ["sh", "-c", QUERY_FOREVER.replace("$", "$$"), f"{postgresql_programs()}/psql"],
        "environment": {"RESULT": f"{directory}/{{{{.Node.Hostname}}}}"},
        "networks": ["outside"],
        "deploy": {"mode": "global"},
    }
    document = {"x-swarmpy": {"runtime": "process"}, "services": {"client": client}, "networks": {"outside": network}}
    (path := directory / "stack.yaml").write_text(json.dumps(document))
    return path


async def follow_advice_to_the_mesh(manager: Node, stack: Path) -> None:
    """Create a swarm without the mesh and deploy to it. Every command names the remedy, which then works."""
    assert "swarm update --mesh" in (await manager.client.node.info()).missing["network"]
    await manager.cli("swarm", "leave", "--force")
    assert (
        "swarm update --mesh" in (await manager.cli("swarm", "init", "--mesh=false", "--dispatcher-heartbeat=20s")).err
    )
    assert "swarm update --mesh" in (await manager.cli("stack", "deploy", "--detach", "-c", str(stack), "app")).err
    await manager.cli("swarm", "update", "--mesh", stdin=b"y\n", timeout_s=180)


async def deploy_while_a_write_fails(manager: Node, node: Node, file: str) -> None:
    """Deploy while a node cannot save the network settings of its only task, as on a full disk. Then let it save."""
    (record,) = (node.state_dir / "run" / "wiring").iterdir()
    record.unlink()
    record.mkdir()
    assert "differs" not in (await manager.cli("stack", "deploy", "--detach", "-c", file, "app")).err
    await until(lambda: "task_ipv6_change_failed" in node.log(), what="the node cannot save the change")
    record.rmdir()


@pytest.mark.timeout(600)
async def test_tasks_query_a_database_that_has_only_ipv6(tmp_path: Path) -> None:
    internet = Internet({1: IPV6_ONLY, DATABASE: IPV6_ONLY})
    results, boot_id = tmp_path, tmp_path / "boot_id"
    boot_id.write_text("first")
    environ = {**os.environ, "SWARMPY_BOOT_ID_FILE": str(boot_id)}
    (tmp_path / "resolv.conf").write_text(f"nameserver {internet.address(DATABASE)}\n")
    wrap = (
        "unshare",
        "--mount",
        "sh",
        "-c",
        f'mount --bind {tmp_path}/resolv.conf /etc/resolv.conf && exec "$@"',
        "sh",
    )

    async def expect(node: Node, text: str) -> None:
        (path := results / node.name).unlink(missing_ok=True)

        async def has_result() -> bool:
            return path.exists() and text in path.read_text()

        await until(has_result, what=f"the task on {node.name} gets {text!r}")

    async with Cluster(network=internet, environ=environ, wrap=wrap) as cluster:
        with database_host(internet.locate(DATABASE)):
            manager = cluster.manager
            await follow_advice_to_the_mesh(manager, write_stack(results))
            (dual_stack := cluster.new_node()).start()
            await cluster.join([dual_stack])
            await expect(manager, "2001:db8::1\n")
            await expect(dual_stack, "connection to server")
            tasks = {task.id for task in await cluster.client.tasks.list()}

            file = str(write_stack(results, enable_ipv6=True))
            plan = await manager.cli("stack", "plan", "-c", file, "app", check=False)
            assert "network app_outside: enable_ipv6 changes" in plan.out
            await deploy_while_a_write_fails(manager, dual_stack, file)
            await expect(dual_stack, "2001:db8::2\n")
            assert {task.id for task in await cluster.client.tasks.list()} <= tasks, "no task was created"

            list_ports = [*dual_stack.location.nsenter, "nft", "list", "ruleset", "ip6"]
            await manager.cli("service", "create", "-d", "-p", "80:80", *ON_MANAGER, "--process", "sleep", "999")

            async def is_port_closed() -> bool:
                return b"2001:db8::1 . tcp . 2" in await asyncio.to_thread(subprocess.check_output, list_ports)

            await until(is_port_closed, what="tasks cannot reach the other node's private port over IPv6")

            for number, node in enumerate(cluster.nodes, 1):
                await asyncio.to_thread(node.power_off)
                internet.reset(number)
            boot_id.write_text("second")
            for node in cluster.nodes:
                node.start()
            await expect(manager, "2001:db8::1\n")
            await expect(dual_stack, "2001:db8::2\n")


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.needs("containers", "sshd", "haproxy", "rsync", "restic", "tini", "ufw")
@pytest.mark.needs("buildah", "curl", "openssl", "docker-registry", "minio")
def test_a_server_with_only_ipv6_follows_the_tutorial() -> None:
    with ExitStack() as stack:
        internet = Internet({1: IPV6_ONLY, LAPTOP: IPV6_ONLY, DATABASE: IPV6_ONLY})
        site = GuideSite(stack, internet)
        stack.enter_context(database_host(internet.locate(DATABASE)))
        site.rent_server(1)
        site.servers[1].run(f"rm -f /etc/resolv.conf; echo nameserver {internet.address(DATABASE)} >/etc/resolv.conf")
        site.placeholders["root@203.0.113.1"] = f"'{site.servers[1].login}'"
        reader = Reader(site)
        for command in commands("docs/guide/tutorial.md"):
            if not command.not_run:
                reader.run(command)
            if command.text.startswith("curl"):
                break

        query = "psql -At -h db.example.com -U app postgres -c 'select inet_client_addr()'"
        job = "swarmpy service create --name query --mode replicated-job --mount type=bind,src=/usr,dst=/usr,ro"
        result = reader.type(f"{job} postgres:17 {query}")
        assert result.status == 0, result.output
        assert internet.address(1) in reader.type("swarmpy service logs --raw query").output
