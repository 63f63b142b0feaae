"""`service exec`, `cp`, connections and `docker exec`, from a manager to a container on a worker."""

from __future__ import annotations

import asyncio
import json
import socket

import aiohttp
import pytest
import pytest_asyncio

from scripts.cluster import until
from swarmpy.docker_json.identifiers import to_docker_id
from swarmpy.linux import proc
from swarmpy.model.states import Availability
from tests.support.docker_cli import DOCKER, Docker
from tests.support.overlay_swarm import IMAGE, OverlaySwarm, service

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module"), pytest.mark.needs("containers", "docker")]

SERVE_ON_LOOPBACK = "mkdir /w; echo hello >/w/index.html; trap 'exit 0' TERM; httpd -f -p 127.0.0.1:80 -h /w & wait"
SOCKETS = """
[[docker.sockets]]
path = "HERE/run/docker.sock"

[[docker.sockets]]
path = "HERE/read.sock"
profile = "read"

[[docker.sockets]]
path = "HERE/services.sock"
profile = "services"

[[docker.sockets]]
path = "HERE/project.sock"
profile = "project"
label = "project=ci"
"""


class SwarmWithSockets(OverlaySwarm):
    def new_node(self, **options):
        node = super().new_node(**options)
        node.state_dir.mkdir(mode=0o700, exist_ok=True)
        (node.state_dir / "node.toml").write_text(SOCKETS.replace("HERE", str(node.state_dir)))
        return node


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def swarm():
    async with SwarmWithSockets(2) as swarm:
        await swarm.set_availability("node1", Availability.DRAIN)
        await swarm.create(service("web", command=("sh", "-c", SERVE_ON_LOOPBACK)))
        await swarm.running("web", 1)
        yield swarm


async def wait_for_commands(swarm, marker, count):
    """Wait until this many of the container's processes have `marker` in their command line."""

    async def has_count():
        (task,) = await swarm.live("web")
        return sum(marker in row.command for row in await swarm.workers[0].client.containers.top(task.id)) == count

    await until(has_count, what=f"{count} processes run {marker}")


async def test_exec_and_cp(swarm, tmp_path):
    cli = swarm.manager.cli
    (tmp_path / "sent").write_text("data")
    await swarm.client.users.create("auditor")  # starts the audit log
    await cli("service", "cp", f"{tmp_path}/sent", "web:/tmp/")
    audit = (await cli("audit")).out
    assert (audit.count("Containers.CopyIn service web"), audit.count("CopyOut")) == (1, 0), audit
    done = await cli(
        "service", "exec", "-u", "www", "web", "sh", "-c", "whoami; cp /tmp/sent /tmp/copy; exit 3", check=False
    )
    assert (done.status, done.out) == (3, "www\n")
    await cli("service", "cp", "web.1:/tmp/copy", f"{tmp_path}/received")
    assert (tmp_path / "received").read_text() == "data"


async def test_cp_uses_the_user_and_the_working_directory_of_the_task(swarm, tmp_path):
    cli = swarm.manager.cli
    await swarm.create(service("app", user="www", workdir="/tmp"))
    try:
        await swarm.running("app", 1)
        (tmp_path / "sent").write_text("data")
        (tmp_path / "sent").chmod(0o600)
        await cli("service", "cp", f"{tmp_path}/sent", "app:.")
        assert (await cli("service", "exec", "app", "stat", "-c", "%U %a", "/tmp/sent")).out == "www 600\n"
        await cli("service", "cp", "app:sent", f"{tmp_path}/received")
        assert (tmp_path / "received").read_text() == "data"
    finally:
        await cli("service", "rm", "app")


async def docker_as(swarm, bundle, *grant):
    """Return a function that runs Docker's CLI on the user port, as a new user named after the bundle's directory."""
    await swarm.manager.cli("swarm", "update", "--user-port", "2376")
    await swarm.manager.cli("user", "create", *grant, bundle.name)
    printed = await swarm.manager.cli("user", "bundle", "-o", str(bundle), bundle.name)
    environ = dict(word.split("=", 1) for word in printed.out.split()[1:])
    program, *options = swarm.manager.location.nsenter
    docker = Docker(swarm.manager, program, environ=environ)
    return lambda line, *stdin: docker(f"{' '.join(options)} {DOCKER} {line}", *stdin)


async def test_docker_exec_through_the_user_port_keeps_the_output_after_the_end_of_input(swarm, tmp_path):
    docker = await docker_as(swarm, tmp_path / "anna", "--role", "admin")
    (task,) = await swarm.live("web")
    done = await docker(f"exec -i web.1.{task.id} sh -c 'wc -c; exit 3'", bytes(1_000_000))
    assert (done.status, done.out) == (3, "1000000\n"), done.err


async def test_a_deployers_docker_exec_reaches_its_own_task_with_a_volume(swarm, tmp_path):
    docker = await docker_as(swarm, tmp_path / "ben", "--role", "deployer", "--stack", "shop")
    options = "--label com.docker.stack.namespace=shop --mount src=shop_data,dst=/data --stop-signal SIGKILL"
    created = await docker(f"service create -d --no-resolve-image --name shop_db {options} {IMAGE} sleep 1000")
    assert created.status == 0, created.err
    try:
        (task,), (other,) = await swarm.running("shop_db", 1), await swarm.live("web")
        done = await docker(f"exec shop_db.1.{task.id} ls -d /data")
        assert (done.status, done.out) == (0, "/data\n"), done.err
        (inspected,) = json.loads((await docker(f"container inspect shop_db.1.{task.id}")).out)
        assert [(mount["Name"], mount["Source"]) for mount in inspected["Mounts"]] == [("shop_data", "")]
        assert (await docker(f"exec web.1.{other.id} true")).status == 1
    finally:
        await swarm.manager.cli("service", "rm", "shop_db")


async def test_connection_reaches_a_port_on_the_containers_loopback(swarm):
    with socket.create_server(("127.0.0.1", 0)) as server:
        reader, writer = await asyncio.open_connection(*server.getsockname())
        writer.write(b"GET / HTTP/1.0\r\n\r\n")
        writer.write_eof()
        with server.accept()[0] as sock:
            await (await swarm.client.services.connect("web", 80)).relay(sock)
        assert (await reader.read()).endswith(b"hello\n")
        writer.close()


async def test_command_and_its_children_end_with_the_client(swarm):
    async with await swarm.client.services.exec("web", ["sh", "-c", "sleep 771 & sleep 771; true"]):
        await wait_for_commands(swarm, "sleep 771", 3)
    await wait_for_commands(swarm, "sleep 771", 0)


async def test_docker_exec_reaches_another_node(swarm):
    docker = Docker(swarm.manager)
    (task,) = await swarm.live("web")
    for ref in (to_docker_id(task.id), to_docker_id(task.id)[:12], f"web.1.{task.id}", "web.1"):
        done = await docker(f"exec -i {ref} sh -c 'cat; exit 4'", b"input")
        assert (done.status, done.out, done.err) == (4, "input", "")
    assert (await docker("exec -d web.1 sleep 772")).status == 0
    await wait_for_commands(swarm, "sleep 772", 1)
    assert json.loads((await docker(f"inspect {task.id}")).out)[0]["ServiceID"] == task.service_id
    assert "No such container: web.2" in (await docker("exec web.2 true")).err


@pytest.mark.parametrize("profile", ["read", "services", "project"])
async def test_restricted_socket_does_not_reach_another_node(swarm, profile):
    def connect(path):
        connector = aiohttp.UnixConnector(str(swarm.manager.state_dir / path))
        return aiohttp.ClientSession("http://docker", connector=connector)

    (task,) = await swarm.live("web")
    body, denied = {"Cmd": ["true"]}, 404 if profile == "project" else 403
    async with connect("run/docker.sock") as full, connect(f"{profile}.sock") as http:
        for ref in (to_docker_id(task.id), task.id, "web.1"):
            assert (await http.get(f"/containers/{ref}/json")).status == 404
            assert (await http.post(f"/containers/{ref}/exec", json=body)).status == denied
        exec_id = (await (await full.post("/containers/web.1/exec", json=body)).json())["Id"]
        assert (await http.post(f"/exec/{exec_id}/start", json={"Detach": True})).status == denied


async def start_and_disconnect(http, node, ref, script):
    """Start an exec, close its connection after the first output, and return its ID."""
    body = {"Cmd": ["sh", "-c", f"echo started; {script}"], "AttachStdout": True}
    exec_id = (await (await http.post(f"/containers/{ref}/exec", json=body)).json())["Id"]
    reader, writer = await asyncio.open_unix_connection(node.state_dir / "run/docker.sock")
    writer.write(f"POST /exec/{exec_id}/start HTTP/1.1\r\nHost: docker\r\nContent-Length: 0\r\n\r\n".encode())
    await reader.readuntil(b"started")
    writer.close()
    return exec_id


async def test_docker_exec_without_a_client_is_hung_up_remotely_and_finishes_locally(swarm):
    (task,) = await swarm.live("web")
    local = (await swarm.manager.cli("run", "-d", "--stop-timeout", "0", IMAGE, "sleep", "1000")).out.strip()
    connector = aiohttp.UnixConnector(str(swarm.manager.state_dir / "run/docker.sock"))
    async with aiohttp.ClientSession("http://docker", connector=connector) as http:
        for ref, script, exit_code in ((task.id, "exec sleep 1000", 129), (local, "seq 1000000; exit 5", 5)):
            exec_id = await start_and_disconnect(http, swarm.manager, ref, script)

            async def finished(exec_id=exec_id):
                state = await (await http.get(f"/exec/{exec_id}/json")).json()
                return None if state["Running"] else state

            assert (await until(finished, what="the exec has exited"))["ExitCode"] == exit_code


async def test_next_worker_hangs_up_the_command_after_a_crash(swarm):
    async with await swarm.client.services.exec("web", ["sleep", "1000"]) as session:
        ready = await anext(session.events())
        swarm.workers[0].kill("worker")

        async def is_gone():
            return not proc.read(ready.pid, "cmdline")

        await until(is_gone, what="the command has ended")
