"""The cases for containers: exec, cp, logs, run, and the listings."""

from __future__ import annotations

import asyncio
import filecmp
import json
import random
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from scripts.bench.feature_timing.harness import Action, Bench, Trial, run
from scripts.bench.servers import IMAGE
from scripts.cluster import until
from swarmpy.client import ContainerConfig, ContainerSpec, TaskSpec
from swarmpy.client.containers import COPY_BYTES
from swarmpy.client.sessions import ContainerSession, Output

LARGE_BYTES: Final = 250_000_000
SMALL_FILES: Final = 6_000
LOG_LINES: Final = 240_000
LISTED: Final = 120
RUNNING: Final = 15
IDLE: Final = ("sh", "-c", "trap exit TERM; sleep 9999 & wait")
PRINT_LOG: Final = (
    f"""awk 'BEGIN {{ for (n = 1; n <= {LOG_LINES}; n++) print "10.0.3." n % 250 " GET /api/orders/" n """
    f"""" HTTP/1.1 " (n % 1000 ? 200 : 503) " \\"Mozilla/5.0 (X11; Linux x86_64)\\"" }}'; echo done; exec sleep 9999"""
)
KEEP_LOG: Final = "--log-opt=max-size=100m"

Command = Sequence[str]


def expect(actual: object, wanted: object) -> None:
    if actual != wanted:
        raise RuntimeError(f"the work was not done: got {actual!r}, expected {wanted!r}")


def counted(count: Callable[[], Awaitable[int]], wanted: int) -> Trial:
    """Return a trial whose action must count `wanted` items."""

    async def action() -> None:
        expect(await count(), wanted)

    return Trial(action)


def printing(lines: int, *args: str) -> Callable[[Command], Trial]:
    """Return the trials of a command that must print this many lines."""

    async def count(cli: Command) -> int:
        return (await run(*cli, *args)).count("\n")

    return lambda cli: counted(partial(count, cli), lines)


async def on_both(bench: Bench, *args: str | Path) -> None:
    await asyncio.gather(run(*bench.ours.cli, *args), run(*bench.docker.cli, *args))


async def wait_for_log(bench: Bench, *logs: str) -> None:
    """Wait until both servers have stored the output of `PRINT_LOG`."""

    async def is_complete(cli: Command) -> bool:
        return (await run(*cli, *logs, "--tail=1")).endswith("done\n")

    for cli in (bench.ours.cli, bench.docker.cli):
        await until(partial(is_complete, cli), what="the log is complete")


async def _output_bytes(opening: Awaitable[ContainerSession]) -> int:
    async with await opening as session:
        return sum([len(event.data) async for event in session.events() if isinstance(event, Output)])


def _write_inputs(directory: Path) -> None:
    noise = random.Random(0)
    for name in ("small", "large", "many"):
        (directory / name).mkdir()
    (directory / "small/file").write_bytes(noise.randbytes(2_000))
    (directory / "large/file").write_bytes(noise.randbytes(LARGE_BYTES))
    for number in range(SMALL_FILES):
        (package := directory / f"many/package{number // 60}/lib{number % 5}").mkdir(parents=True, exist_ok=True)
        (package / f"module{number}.js").write_bytes(noise.randbytes(noise.randrange(8_000)))


async def exec_and_cp(bench: Bench) -> None:
    await asyncio.to_thread(_write_inputs, bench.scratch)
    await on_both(bench, "run", "--detach", "--name=box", IMAGE, *IDLE)
    for name, work in (("small", "a small file"), ("many", f"{SMALL_FILES} files"), ("large", "250 MB")):
        await _cp(bench, bench.scratch / name, work)
    await _exec(bench, bench.scratch / "large/file")


async def _cp(bench: Bench, source: Path, work: str) -> None:
    """Time copies of a directory into the container and out of it. The client's calls move tar archives."""
    containers, inside = bench.ours.node.client.containers, f"/{source.name}"
    copy, archive = bench.scratch / "copy", bench.scratch / "archive.tar"
    await run("tar", "--blocking-factor=1", "-C", source.parent, "-cf", archive, source.name)  # without padding
    files = [str(path.relative_to(source)) for path in source.rglob("*") if path.is_file()]  # noqa: ASYNC240 (untimed)

    async def check_inside(cli: Command) -> None:
        expect((await run(*cli, "exec", "box", "find", inside, "-type", "f")).count("\n"), len(files))

    async def check_copy() -> None:
        expect(filecmp.cmpfiles(source, copy, files, shallow=False)[0], files)
        shutil.rmtree(copy)

    async def read_archive() -> AsyncIterator[bytes]:
        with archive.open("rb") as file:
            while chunk := file.read(COPY_BYTES):
                yield chunk

    async def download() -> None:
        size_bytes = sum([len(chunk) async for chunk in containers.copy_out("box", inside)])
        expect(round(size_bytes / archive.stat().st_size), 1)

    def copy_in(cli: Command, action: Action | None = None) -> Trial:
        remove = partial(run, *cli, "exec", "box", "rm", "-rf", inside)
        return Trial(action or partial(run, *cli, "cp", source, "box:/"), remove, partial(check_inside, cli))

    def copy_out(cli: Command) -> Trial:
        return Trial(partial(run, *cli, "cp", f"box:{inside}", copy), after=check_copy)

    upload = copy_in(bench.api_cli, lambda: containers.copy_in("box", "/", read_archive()))
    await bench.compare_commands(f"cp in, {work}", copy_in, {"client": upload})
    await bench.compare_commands(f"cp out, {work}", copy_out, {"client": Trial(download)})


async def _exec(bench: Bench, large: Path) -> None:
    """Time commands in the container, which has a copy of `large`."""
    execute, copy = partial(bench.ours.node.client.containers.exec, "box"), bench.scratch / "output"

    async def write(cli: Command) -> int:
        return int(await run(*cli, "exec", "-i", "box", "wc", "-c", stdin=large))

    async def read(cli: Command) -> int:
        await run(*cli, "exec", "box", "cat", "/large/file", stdout=copy)
        return copy.stat().st_size

    async def send() -> int:
        async with await execute(("wc", "-c"), stdin=True) as session:
            events = session.events()
            await anext(events)
            output = asyncio.ensure_future(anext(events))  # it also reads the flow control messages
            with large.open("rb") as file:
                while chunk := file.read(COPY_BYTES):
                    await session.send_input(chunk)
            await session.close_input()
            return int(event.data) if isinstance(event := await output, Output) else 0

    echo = counted(lambda: _output_bytes(execute(("echo", "hi"))), 3)
    await bench.compare_commands("exec, one line", printing(1, "exec", "box", "echo", "hi"), {"client": echo})
    for work, command, call in (
        ("exec, 250 MB of output", read, lambda: _output_bytes(execute(("cat", "/large/file")))),
        ("exec, 250 MB of input", write, send),
    ):
        trial = partial(lambda count, cli: counted(partial(count, cli), LARGE_BYTES), command)
        await bench.compare_commands(work, trial, {"client": counted(call, LARGE_BYTES)})


async def containers(bench: Bench) -> None:
    calls = bench.ours.node.client.containers

    async def run_once() -> int:
        spec = ContainerSpec(image=IMAGE, args=("echo", "hi"))
        created = await calls.create(ContainerConfig(task=TaskSpec(container=spec)))
        size_bytes = await _output_bytes(calls.attach(created.id, start=True))
        await calls.remove(created.id)
        return size_bytes

    await bench.compare_commands(
        "run", printing(1, "run", "--rm", IMAGE, "echo", "hi"), {"client": counted(run_once, 3)}
    )
    names = [f"box{number}" for number in range(LISTED)]
    for name in names[:RUNNING]:
        await on_both(bench, "run", "--detach", f"--name={name}", IMAGE, *IDLE)
    for name in names[RUNNING:]:
        await asyncio.gather(
            *(run(*cli, "create", f"--name={name}", IMAGE) for cli in (bench.api_cli, bench.docker.cli))
        )
    await _listings(bench, names)

    def stop(cli: Command) -> Trial:
        start = partial(run, *cli, "start", *names[:RUNNING])
        return Trial(printing(RUNNING, "stop", *names[:RUNNING])(cli).action, after=start)

    await bench.compare_commands(f"stop, {RUNNING} containers", stop)


async def _listings(bench: Bench, names: Sequence[str]) -> None:
    calls = bench.ours.node.client.containers

    async def ps() -> int:
        return sum(container.name in names for container in await calls.list(every=True))

    async def get(refs: Sequence[str]) -> int:
        return len([await calls.get(ref) for ref in refs])

    async def inspect(refs: Sequence[str], cli: Command) -> int:
        return len(json.loads(await run(*cli, "inspect", *refs)))

    async def stats(refs: Sequence[str]) -> int:
        return sum([len(figures) async for figures in calls.stats(refs)])

    listing = printing(LISTED + 1, "ps", "--all", "--filter=name=box")
    await bench.compare_commands(f"ps, {LISTED} containers", listing, {"client": counted(ps, LISTED)})
    for refs in (names[:1], names):
        trial = partial(lambda refs, cli: counted(partial(inspect, refs, cli), len(refs)), refs)
        await bench.compare_commands(f"inspect, {len(refs)}", trial, {"client": counted(partial(get, refs), len(refs))})
    clis = (bench.ours.cli, bench.api_cli, bench.docker.cli)
    ids = {tuple(cli): (await run(*cli, "ps", "--all", "--quiet", "--filter=name=box")).split() for cli in clis}
    await bench.compare_commands(
        f"inspect, {LISTED} short IDs", lambda cli: counted(partial(inspect, ids[tuple(cli)], cli), LISTED)
    )
    sample, client = printing(RUNNING + 1, "stats", "--no-stream", *names[:RUNNING]), partial(stats, names[:RUNNING])
    await bench.compare_commands(f"stats, {RUNNING} containers", sample, {"client": counted(client, RUNNING)})


async def container_logs(bench: Bench) -> None:
    await on_both(bench, "run", "--detach", "--name=talker", KEEP_LOG, IMAGE, "sh", "-c", PRINT_LOG)
    await wait_for_log(bench, "logs", "talker")

    async def read(tail: int) -> int:
        return sum([len(lines) async for lines in bench.ours.node.client.containers.logs("talker", tail=tail)])

    for tail in (100, LOG_LINES // 3):
        trial, client = printing(tail, "logs", f"--tail={tail}", "talker"), counted(partial(read, tail), tail)
        await bench.compare_commands(f"logs, the last {tail} lines", trial, {"client": client})
    await bench.compare_commands(f"logs -t, {LOG_LINES} lines", printing(LOG_LINES + 1, "logs", "-t", "talker"))
