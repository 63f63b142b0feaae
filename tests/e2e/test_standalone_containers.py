"""Standalone containers: `swarmpy run` and related commands, with a real containerd and a registry."""

from __future__ import annotations

import asyncio
import contextlib
import io
import json
import os
import pty
import signal
import subprocess
import tarfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
import pytest_asyncio

from scripts.cluster import Node, until
from scripts.cluster.node import PROGRAM
from tests.support import docker_registry
from tests.support.images import Entry, busybox_image, directory, push
from tests.support.single_node import remove_containers, single_node

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.needs("containers", "docker-registry"),
]
FOREVER = "trap 'exit 0' TERM; echo begun; while :; do sleep 0.05; done"


@pytest.fixture(scope="module")
def image() -> Iterator[str]:
    """The name of an image with a web server, in a registry that runs."""
    with docker_registry.DockerRegistry() as registry:
        page = [directory("www"), Entry("www/index.html", data=b"hello\n")]
        cmd = ("httpd", "-f", "-p", "80", "-h", "/www")
        push(registry.url, "web", "1", busybox_image(cmd=cmd, files=page, exposed_ports=("80/tcp",)))
        yield f"{registry.host}/web:1"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node() -> AsyncIterator[Node]:
    """A node that is in no swarm; each test removes what it made."""
    async with single_node() as running:
        yield running


@pytest_asyncio.fixture(autouse=True, loop_scope="module")
async def clean(node: Node) -> AsyncIterator[None]:
    yield
    await remove_containers(node)


async def state_of(node: Node, name: str) -> dict[str, object]:
    document = json.loads((await node.cli("container", "inspect", name)).out)[0]
    state = document["State"]
    assert isinstance(state, dict)
    return state


async def status_is(node: Node, name: str, wanted: str) -> None:
    """Wait for a container's state; it may be a command under way that will create it."""

    async def ask() -> bool:
        inspected = await node.cli("container", "inspect", name, check=False)
        return inspected.status == 0 and json.loads(inspected.out)[0]["State"]["Status"] == wanted

    await until(ask, what=f"{name} is {wanted}")


async def test_run_shows_both_streams_and_returns_the_exit_code(node: Node, image: str) -> None:
    done = await node.cli("run", "--rm", image, "sh", "-c", "echo out; echo err >&2; exit 3", check=False)
    assert (done.status, done.out) == (3, "out\n")
    assert done.err.endswith("err\n")
    assert (await node.cli("ps", "-aq")).out == ""


async def test_start_failures_use_dockers_exit_codes(node: Node, image: str) -> None:
    absent = await node.cli("run", "--rm", image, "no-such-program", check=False)
    assert (absent.status, "command not found" in absent.err) == (127, True)
    not_program = await node.cli("run", "--rm", image, "/www/index.html", check=False)
    assert (not_program.status, "not executable" in not_program.err) == (126, True)
    unknown = await node.cli("run", "--rm", f"{image}00", check=False)
    assert (unknown.status, unknown.err.count("Traceback")) == (125, 0)
    assert (await node.cli("ps", "-aq")).out == ""


async def test_standard_input_reaches_the_program(node: Node, image: str) -> None:
    text = b"".join(b"line %d\n" % number for number in range(20_000))
    done = await node.cli("run", "-i", "--rm", image, "cat", stdin=text)
    assert (done.status, done.out) == (0, text.decode())
    fed = await node.cli("run", "-i", "-a", "stdin", "--rm", image, "cat", stdin=text)
    assert len(fed.out.split()) == 1 and "line" not in fed.out  # its id, as nothing of its output is shown


async def test_detached_container_is_listed_reached_and_removed(node: Node, image: str) -> None:
    made = (await node.cli("run", "-d", "--name", "web", "-P", image)).out.strip()
    [row] = (await node.cli("ps", "--no-trunc", "--format", "{{.ID}} {{.Names}} {{.State}}")).out.splitlines()
    assert row == f"{made} web running"
    assert (await node.cli("ps", "-f", f"since={made}", "-f", "publish=1-65535", "--format", "{{.Size}}")).out == ""
    assert (await node.cli("ps", "-f", "publish=1-65535", "--format", "{{.Size}}")).out.strip()
    place = (await node.cli("port", "web", "80")).out.strip()
    host, _, port = place.partition(":")
    assert host == "0.0.0.0"

    async def page(address: str) -> bytes:
        with contextlib.suppress(OSError):
            reader, writer = await asyncio.open_connection(address, int(port))
            writer.write(b"GET / HTTP/1.0\r\n\r\n")
            answer = await reader.read()
            writer.close()
            await writer.wait_closed()
            return answer
        return b""

    async def ask() -> bool:
        return all([(await page(address)).endswith(b"hello\n") for address in (node.address, "::1")])

    await until(ask, what="the port leads to the container, by IPv6, too")
    refused = await node.cli("rm", "web", check=False)
    assert (refused.status, "container is running" in refused.err) == (1, True)
    assert (await node.cli("rm", "-f", "web")).out == "web\n"
    assert (await node.cli("ps", "-aq")).out == ""


async def test_duplicate_name_is_rejected(node: Node, image: str) -> None:
    await node.cli("create", "--name", "one", image)
    again = await node.cli("create", "--name", "one", image, check=False)
    assert again.status == 1
    assert 'The container name "one" is already in use' in again.err
    await node.cli("rename", "one", "two")
    await node.cli("create", "--name", "one", image)


async def test_stop_and_start_keep_the_writable_layer(node: Node, image: str) -> None:
    script = "cat /kept 2>/dev/null; echo kept > /kept; " + FOREVER
    await node.cli("run", "-d", "--name", "twice", image, "sh", "-c", script)

    async def began() -> bool:
        return "begun" in (await node.cli("logs", "twice")).out

    await until(began, what="its program says so")
    await node.cli("stop", "twice")
    assert (await state_of(node, "twice"))["ExitCode"] == 0
    await node.cli("start", "twice")

    async def both() -> bool:
        return (await node.cli("logs", "twice")).out == "begun\nkept\nbegun\n"

    await until(both, what="both runs are in the log")
    await node.cli("kill", "twice")
    assert (await state_of(node, "twice"))["ExitCode"] == 137
    assert (await node.cli("wait", "twice")).out == "137\n"


async def test_exec_attach_top_stats_and_pause(node: Node, image: str) -> None:
    await node.cli("run", "-d", "--name", "busy", "-e", "COLOUR=red", "-m", "64m", image, "sh", "-c", FOREVER)
    done = await node.cli(
        "exec", "-e", "SIZE=big", "-w", "/www", "busy", "sh", "-c", "echo $COLOUR $SIZE; pwd; exit 9", check=False
    )
    assert (done.status, done.out) == (9, "red big\n/www\n")
    echoed = await node.cli("exec", "-i", "busy", "cat", stdin=b"typed\n")
    assert (echoed.status, echoed.out) == (0, "typed\n")
    large = "".join(f"{number}\n" for number in range(600_000))  # more than all the pipes hold
    assert (await node.cli("exec", "-i", "busy", "cat", stdin=large.encode())).out == large
    assert "sh -c" in (await node.cli("top", "busy")).out
    figures = (await node.cli("stats", "--no-stream", "--format", "{{.Name}} {{.MemUsage}}")).out
    assert figures.startswith("busy ")
    assert figures.strip().endswith("/ 64MiB")
    await node.cli("pause", "busy")
    assert (await state_of(node, "busy"))["Paused"] is True
    frozen = await node.cli("exec", "busy", "true", check=False)
    assert (frozen.status, "is paused" in frozen.err) == (1, True)
    await node.cli("unpause", "busy")
    await node.cli("exec", "busy", "true")


async def test_signals_are_passed_on_to_the_program(node: Node, image: str) -> None:
    script = "trap 'echo got; exit 5' TERM; echo begun; while :; do sleep 0.05; done"
    command = [
        str(PROGRAM),
        "--state-dir",
        str(node.state_dir),
        "run",
        "--rm",
        "--name",
        "told",
        image,
        "sh",
        "-c",
        script,
    ]
    process = await asyncio.create_subprocess_exec(
        *command, env=node.environ, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE
    )
    assert process.stdout is not None
    async with asyncio.timeout(30):
        assert await process.stdout.readline() == b"begun\n"
        process.send_signal(signal.SIGTERM)
        assert await process.stdout.read() == b"got\n"
        assert await process.wait() == 5


async def test_system_df_and_prune(node: Node, image: str) -> None:
    await node.cli("run", "--name", "ended", "-v", "full:/data", image, "sh", "-c", "yes | head -c 99999 >/data/file")
    await node.cli("run", "-d", "--name", "runs", image, "sleep", "1000")
    rows = (await node.cli("system", "df", "--format", "{{.Type}} {{.TotalCount}} {{.Active}}")).out.splitlines()
    rows = [row for row in rows if not row.startswith("Build Cache")]  # the machine's, which other tests share
    assert rows == ["Images 1 1", "Containers 2 1", "Local Volumes 1 1"]
    parts = (await node.cli("system", "df", "-v")).out.split(" space usage:\n\n")
    assert ([len(part.splitlines()) for part in parts], parts[-1].split()[-1]) == ([1, 4, 5, 3], "100KiB")
    cleared = (await node.cli("system", "prune", "-f")).out
    assert [cleared.count(title) for title in ("Deleted Containers:", "Total reclaimed space:")] == [1, 1]
    assert (await node.cli("ps", "-a", "--format", "{{.Names}}")).out == "runs\n"


async def test_three_interrupts_detach_from_a_program_that_ignores_them(node: Node, image: str) -> None:
    command = [str(PROGRAM), "--state-dir", str(node.state_dir), "run", "--name", "deaf", image]
    process = await asyncio.create_subprocess_exec(
        *command, "sh", "-c", "trap '' INT; echo begun; sleep 1000", env=node.environ, stdout=subprocess.PIPE
    )
    assert process.stdout is not None
    async with asyncio.timeout(30):
        assert await process.stdout.readline() == b"begun\n"
        while process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                process.send_signal(signal.SIGINT)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(process.wait(), 0.2)
    assert process.returncode == 130
    assert (await node.cli("ps", "--format", "{{.Names}}")).out == "deaf\n"


async def test_tty_size_and_detach_keys(node: Node, image: str) -> None:
    ours, theirs = pty.openpty()
    command = [str(PROGRAM), "--state-dir", str(node.state_dir), "run", "-it", "--name", "term", image, "sh"]
    process = await asyncio.create_subprocess_exec(
        *command, env=node.environ, stdin=theirs, stdout=theirs, stderr=theirs, start_new_session=True
    )
    os.close(theirs)
    try:
        await status_is(node, "term", "running")
        os.write(ours, b"echo so$((1+1))far; tty\n")
        seen = await asyncio.to_thread(read_until, ours, b"/dev/pts/0")
        assert b"so2far" in seen
        os.write(ours, b"\x10\x11")
        async with asyncio.timeout(30):
            assert await process.wait() == 0
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()
        os.close(ours)
    assert (await state_of(node, "term"))["Running"] is True


def read_until(descriptor: int, wanted: bytes) -> bytes:
    seen = b""
    while wanted not in seen:
        seen += os.read(descriptor, 4096)
    return seen


async def test_files_are_copied_both_ways(node: Node, image: str, tmp_path: Path) -> None:
    await node.cli("create", "--name", "files", image)
    (tmp_path / "tree" / "deep").mkdir(parents=True)
    (tmp_path / "tree" / "deep" / "file").write_text("content\n")
    (tmp_path / "tree" / "link").symlink_to("deep/file")
    await node.cli("cp", str(tmp_path / "tree"), "files:/www")
    await node.cli("cp", "files:/www/tree", str(tmp_path / "back"))
    assert (tmp_path / "back" / "deep" / "file").read_text() == "content\n"
    assert (tmp_path / "back" / "link").readlink() == Path("deep/file")
    command = [str(PROGRAM), "--state-dir", str(node.state_dir), "cp", "files:/www/index.html", "-"]
    archive = await asyncio.to_thread(subprocess.run, command, env=dict(node.environ), capture_output=True, check=True)
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as opened:
        member = opened.extractfile("index.html")
        assert member is not None and member.read() == b"hello\n"
    changed = (await node.cli("diff", "files")).out.splitlines()
    assert "A /www/tree/deep/file" in changed and "C /www" in changed
    absent = await node.cli("cp", "files:/no/such", str(tmp_path), check=False)
    assert (absent.status, "Could not find the file" in absent.err) == (1, True)


async def test_restart_policies(node: Node, image: str) -> None:
    await node.cli("run", "-d", "--restart", "on-failure:2", "--name", "fails", image, "sh", "-c", "echo x; exit 1")
    await status_is(node, "fails", "exited")
    document = json.loads((await node.cli("inspect", "fails")).out)[0]
    assert (document["RestartCount"], document["State"]["ExitCode"]) == (2, 1)
    await node.cli("run", "-d", "--restart", "always", "--name", "stays", image, "sh", "-c", FOREVER)
    pid = (await state_of(node, "stays"))["Pid"]
    assert isinstance(pid, int)
    os.kill(pid, signal.SIGKILL)

    async def again() -> bool:
        state = await state_of(node, "stays")
        return state["Status"] == "running" and state["Pid"] != pid

    await until(again, what="it runs again")
    await node.cli("container", "update", "--memory", "64m", "--restart", "no", "stays")
    host = json.loads((await node.cli("container", "inspect", "stays")).out)[0]["HostConfig"]
    assert (host["Memory"], host["RestartPolicy"]["Name"]) == (64 << 20, "no")
    await node.cli("stop", "stays")
    assert (await state_of(node, "stays"))["Status"] == "exited"


async def test_containers_outlive_worker_and_swarmpyd(node: Node, image: str) -> None:
    await node.cli("run", "-d", "--name", "lasts", image, "sh", "-c", FOREVER)
    pid = (await state_of(node, "lasts"))["Pid"]

    async def back() -> bool:
        with contextlib.suppress(RuntimeError):
            return (await state_of(node, "lasts"))["Pid"] == pid
        return False

    node.kill("worker")
    await until(back, what="the next worker knows the container")
    assert (await node.cli("exec", "lasts", "echo", "here")).out == "here\n"
    node.kill("swarmpyd")
    node.start()
    await node.ready()
    await until(back, what="the next swarmpyd's worker knows the container")
    assert (await node.cli("exec", "lasts", "echo", "here")).out == "here\n"
    await node.cli("stop", "lasts")


async def test_prune_removes_stopped_containers(node: Node, image: str) -> None:
    await node.cli("run", image, "true")
    await node.cli("run", "-d", "--name", "goes-on", image)
    said = (await node.cli("container", "prune", "--force")).out
    assert said.startswith("Deleted Containers:\n")
    assert (await node.cli("ps", "-a", "--format", "{{.Names}}")).out == "goes-on\n"


async def test_bad_input_gives_a_one_line_error(node: Node, image: str) -> None:
    for words, status, sentence in (
        (("run", "--restart", "sometimes", image), 125, "--restart"),
        (("run", "-p", "80:x", image), 125, "invalid port"),
        (("run", "-v", "a:b", image), 125, "not absolute"),
        (("run", "--rm", "--restart", "always", image), 125, "choose one"),
        (("run", "--userns", "remapped", image), 125, "not supported"),
        (("run", "IMAGE:UPPER", "x"), 125, "IMAGE"),
        (("stop", "nobody"), 1, "No such container: nobody"),
        (("exec", "nobody", "true"), 1, "No such container: nobody"),
        (("run",), 125, "missing argument"),
    ):
        done = await node.cli(*words, check=False)
        assert (done.status, sentence in done.err, "Traceback" in done.err) == (status, True, False), (words, done)
        assert len(done.err.strip().splitlines()) == 1
    assert (await node.cli("ps", "-aq")).out == ""


async def test_copy_that_fails_halfway_returns_an_error(node: Node, image: str, tmp_path: Path) -> None:
    unreadable = "/sys/kernel/mm:/mm:ro"  # in part
    await node.cli("run", "-d", "--name", "source", "-v", unreadable, image, "sh", "-c", FOREVER)
    failed = await node.cli("cp", "source:/mm", str(tmp_path / "mm"), check=False)
    assert (failed.status, len(failed.err.splitlines())) == (1, 1), failed
    assert "cannot copy" in failed.err


async def test_commit_creates_an_image(node: Node, image: str) -> None:
    await node.cli("run", "-d", "--name", "changed", "-e", "A=1", image, "sh", "-c", FOREVER)
    await node.cli("exec", "changed", "sh", "-c", "echo new > /www/index.html; rm /bin/true; mkdir -m 700 /own")
    changes = ("--change", 'CMD ["sh", "-c", "cat /www/index.html; echo $A$B; ls -d /bin/true /own"]', "-c", "ENV B=2")
    first = (await node.cli("commit", "-m", "why", *changes, "changed", "made:1")).out.strip()
    assert first.startswith("sha256:")
    assert (await state_of(node, "changed"))["Status"] == "running", "it goes on"
    ran = await node.cli("run", "--rm", "made:1", check=False)
    assert ran.out.split("\n")[:3] == ["new", "12", "/own"]
    assert "/bin/true" in ran.err
    assert "why" in (await node.cli("history", "made:1")).out

    # Of a container of that image, of one that is frozen, and of one that has ended; the same name goes on to it.
    await node.cli("run", "-d", "--name", "again", "made:1", "sh", "-c", f"echo more > /more; {FOREVER}")
    await node.cli("pause", "again")
    second = (await node.cli("commit", "again", "made:1")).out.strip()
    assert (await state_of(node, "again"))["Status"] == "paused"
    await node.cli("stop", "changed")
    assert (await node.cli("commit", "--pause=false", "changed", "made:2")).out.strip() not in (first, second)
    assert (await node.cli("run", "--rm", "made:1", "cat", "/more", "/www/index.html")).out == "more\nnew\n"

    for words, said in (
        (("changed", "Made:1"), "Made"),
        (("changed", f"made@{first}"), "contains a digest"),
        (("-c", "RUN make", "changed", "made:3"), 'invalid change "RUN make"'),
        (("nobody", "made:3"), "No such container: nobody"),
    ):
        refused = await node.cli("commit", *words, check=False)
        assert refused.status == 1
        assert said in refused.err
    assert "made:3" not in (await node.cli("images", "--format", "{{.Repository}}:{{.Tag}}")).out


async def test_info_shows_the_container_runtime_outside_a_swarm(node: Node) -> None:
    told = json.loads((await node.cli("info", "--format", "json")).out)
    assert told["ContainerRuntime"].startswith("containerd ")
    assert told["Driver"] == "overlayfs"
    assert "container" in told["Capabilities"]
