"""`service exec` and `port-forward` from a manager to plain-process tasks on a worker."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import socket
import sys

import pytest
import pytest_asyncio

from scripts.cluster import until
from swarmpy.client.sessions import Ended, Output, Ready
from swarmpy.errors import Code, SwarmError
from swarmpy.linux import proc
from swarmpy.model.spec.service_spec import PortSpec, UpdateConfig
from swarmpy.model.states import Availability
from swarmpy.rpc.tcp_relay import reset_on_close
from tests.support.swarm import Swarm, process_spec

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]

DIGEST_SERVER = """
import hashlib, os, socket
with socket.create_server((os.environ["HOST"], int(os.environ["PORT"]))) as server:
    while True:
        with server.accept()[0] as peer, peer.makefile("rb") as request:
            try:
                peer.sendall(f"{os.environ['SWARMPY_TASK_ID']} {hashlib.sha256(request.read()).hexdigest()}".encode())
            except OSError:
                pass
"""
"""Responds only after the client has half-closed."""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def swarm():
    async with Swarm(2) as swarm:
        await swarm.set_availability("node1", Availability.DRAIN)
        await swarm.create(process_spec("web", "sleep", "1000", replicas=2, env=("COLOR=red",)))
        await swarm.running("web", 2)
        yield swarm


async def service_exec(swarm, *args, stdin=b""):
    done = await swarm.manager.cli("service", "exec", *args, stdin=stdin, check=False)
    return done.status, done.out, done.err


async def read_until(events, text):
    seen = b""
    while text not in seen:
        event = await anext(events)
        assert not isinstance(event, Ended), seen
        seen += event.data if isinstance(event, Output) else b""
    return seen


async def wait_until_gone(*pids):
    async def are_gone():
        return not any(proc.read(pid, "cmdline") for pid in pids)

    await until(are_gone, what="the command has ended")


async def test_command_gets_the_tasks_environment_and_returns_its_status(swarm):
    script = 'echo "$SWARMPY_TASK_SLOT $COLOR $X"; echo problem >&2; exit 7'
    assert await service_exec(swarm, "-e", "X={{y}}", "web", "--", "sh", "-c", script) == (
        7,
        "1 red {{y}}\n",
        "problem\n",
    )
    assert await service_exec(swarm, "web.2", "sh", "-c", "echo $SWARMPY_TASK_SLOT; kill $$") == (143, "2\n", "")


async def test_a_command_that_is_not_attached_reports_each_line_of_its_log_once(swarm):
    batches = []
    command = ["sh", "-c", "echo first; sleep 1; echo last; exit 3"]
    assert await swarm.client.services.run("web", command, on_output=batches.append) == 3
    assert [line.data for batch in batches for line in batch.lines] == [b"first", b"last"]


async def test_large_input_and_output_arrive_whole(swarm):
    data = os.urandom(4_000_000).hex()
    assert await service_exec(swarm, "-i", "web", "cat", stdin=data.encode()) == (0, data, "")


async def test_all_labels_output_and_returns_the_highest_status(swarm):
    script = "printf $COLOR; exit $(($SWARMPY_TASK_SLOT - 1))"
    status, out, err = await service_exec(swarm, "--all", "web", "sh", "-c", script)
    assert (status, sorted(out.splitlines()), err) == (1, ["web.1 | red", "web.2 | red"], "Error: web.2: exit code 1\n")


@pytest.mark.parametrize(
    ("args", "status", "message"),
    [
        ("nope true", 1, "no such service or task: nope"),
        ("web.9 true", 1, "service web has no running task in slot 9"),
        ("web no-such-program", 127, "command not found: 'no-such-program'"),
        ("-w /no/such web true", 126, "'/no/such' does not exist"),
        ("web -it -- sh", 2, "options go before the service"),
        ("web --", 2, "no command specified"),
        ("--all -i web cat", 2, "--all cannot be combined"),
    ],
)
async def test_bad_input_names_the_problem(swarm, args, status, message):
    found, out, err = await service_exec(swarm, *args.split())
    assert (found, out) == (status, "")
    assert message in err


async def test_terminal_is_resized_and_interrupts_its_program(swarm):
    script = "stty size; read line; stty size </dev/tty; exec sleep 1000"
    async with await swarm.client.services.exec(
        "web", ["sh", "-c", script], tty=True, stdin=True, size=(80, 24)
    ) as shell:
        events = shell.events()
        await read_until(events, b"24 80\r\n")
        await shell.resize(100, 30)
        await shell.send_input(b"\n")
        await read_until(events, b"30 100\r\n")
        await shell.send_input(b"\x03")
        assert [event async for event in events][-1] == Ended(exit_code=130)


async def test_command_and_its_children_end_with_the_client_and_see_no_eof(swarm, tmp_path):
    script = f"sleep 1000 & echo $!; read line; touch {tmp_path}/saw-eof"
    async with await swarm.client.services.exec("web", ["sh", "-c", script], stdin=True) as session:
        events = session.events()
        ready = await anext(events)
        assert isinstance(ready, Ready)
        child = int(await read_until(events, b"\n"))
    await wait_until_gone(ready.pid, child)
    assert not (tmp_path / "saw-eof").exists()


@contextlib.asynccontextmanager
async def port_forward(node, *args):
    """Run `service port-forward` and yield its local port."""
    command = (sys.executable, "-m", "swarmpy", "--state-dir", str(node.state_dir), "service", "port-forward", *args)
    process = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    try:
        yield int((await process.stdout.readline()).split()[1].rpartition(b":")[2])
    finally:
        process.terminate()
        await process.wait()


async def request(port, data):
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with contextlib.closing(writer):
        writer.write(data)
        writer.write_eof()
        return (await reader.read()).decode().split()


async def test_port_forward_half_closes_and_follows_a_replaced_task(swarm):
    unmonitored = UpdateConfig(monitor_s=0.001)  # the smoke test would wait for a server that is silent until EOF
    command, ports = (sys.executable, "-c", DIGEST_SERVER), (PortSpec(target=8000),)
    await swarm.create(process_spec("digest", *command, ports=ports, update=unmonitored))
    (first,) = await swarm.running("digest", 1)
    data = os.urandom(3_000_000)
    async with port_forward(swarm.manager, "digest", ":8000") as port:
        with socket.create_connection(("127.0.0.1", port)) as aborted:
            reset_on_close(aborted)
        assert await request(port, data) == [first.id, hashlib.sha256(data).hexdigest()]
        await swarm.client.services.scale("digest", 0)
        await wait_until_gone(first.pid)
        waiting = asyncio.ensure_future(request(port, b""))
        await swarm.client.services.scale("digest", 1)
        (second,) = await swarm.running("digest", 1)
        assert await waiting == [second.id, hashlib.sha256().hexdigest()]


async def test_command_is_killed_with_its_task(swarm):
    await swarm.create(process_spec("brief", "sleep", "1000"))
    await swarm.running("brief", 1)
    async with await swarm.client.services.exec("brief", ["sleep", "1000"]) as session:
        events = session.events()
        await anext(events)
        await swarm.client.services.remove("brief")
        assert await anext(events) == Ended(exit_code=137)


async def test_refused_tunnel_always_reports_its_cause(swarm):
    (target, _) = await swarm.client.services.running_tasks("web")
    for _ in range(20):  # a write that races with the refusal would hide it
        with pytest.raises(SwarmError, match="no-such-node"):
            await swarm.client.on_node("no-such-node").task_access.dial(target, 80)


async def test_worker_crash_ends_the_session_and_its_command(swarm):
    async with await swarm.client.services.exec("web", ["sleep", "1000"]) as session:
        events = session.events()
        ready = await anext(events)
        swarm.workers[0].kill("worker")
        with pytest.raises(SwarmError, match=r"task web\.1 ended: .*node node2") as raised:
            await anext(events)
    assert raised.value.code is Code.UNAVAILABLE
    await wait_until_gone(ready.pid)
