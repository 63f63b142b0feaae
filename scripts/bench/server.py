"""What a full server costs, beside Docker Swarm with Traefik.

    python -m scripts.bench server [--stacks 30] [--rounds 3] [--window-s 60] [--sides swarmpy docker]

Each stack has its own network, a web server with an HTTPS route, a database with a volume, and a worker that logs a
line a second. The first two have a `CMD-SHELL` check every 10 s. BusyBox plays all three, so that nearly all of the
cost is the orchestrator's. Each round of each side has a new server, which runs alone, on a disk of its own:

1. `stack deploy --detach` deploys one stack after another, and the time runs until all routes and services work.
2. In one window, the CPU time of all the server's processes is counted, with the programs that they have run, and so
   are the writes to the disk. Memory is the proportional set size (PSS) of the same processes.
3. Four commands are timed.
4. The server is shut down, and the time runs from its boot until all routes and services work.

Needs root, and Traefik from conda-forge. The sides `swarmpy` and `docker` have their default runtimes: crun, if it is
installed, and runc. `runc` is swarmpy with that runtime, `http` is swarmpy with its own `HTTP` checks, and
`docker-crun` is Docker with crun.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import http.client
import os
import shutil
import socket
import ssl
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from scripts.bench import servers
from scripts.bench.dockers import DEFAULT_RUNTIME, docker_unavailable_reason
from scripts.bench.idle import CPU_UNIT, SETTLE_S, cpu_s, memory_mb, reaped_children_cpu_s
from scripts.bench.report import format_cell, median, print_table, report
from scripts.bench.servers import HTTPS_PORT, IMAGE, DockerServer, Machine, Server, SwarmpyServer
from scripts.cluster import NodeLocation
from swarmpy.linux import proc
from swarmpy.worker.machine.namespace import open_in

SIDES: Final[Mapping[str, Callable[[Path, NodeLocation], Server]]] = {
    "swarmpy": SwarmpyServer,
    "runc": partial(SwarmpyServer, runtime="runc"),
    "http": SwarmpyServer,
    "docker": DockerServer,
    "docker-crun": partial(DockerServer, runtime="crun"),
}
COMMANDS: Final = {
    "service_ls": ("service", "ls"),
    "stack_ps": ("stack", "ps", "app0"),
    "ps": ("ps",),
    "service_logs": ("service", "logs", "--tail", "10", "app0_worker"),
}
UNITS: Final = {
    "cpu": CPU_UNIT,
    "daemons_cpu": CPU_UNIT,
    "memory": "MB",
    "writes": "kB a second",
    **dict.fromkeys((*COMMANDS, "deploy", "reboot"), "s"),
}
_DAEMONS: Final = ("python", "dockerd")
"""The orchestrator's own programs, as opposed to containerd, the runtime and the proxy."""
_CHILDREN: Final = "(exited children)"
_COMMAND_RUNS: Final = 5
_POLL_S: Final = 0.5
_SERVE_TIMEOUT_S: Final = 90.0
_SERVE_TIMEOUT_PER_STACK_S: Final = 15.0
_SERVE: Final = "mkdir -p /data; echo ok > /data/index.html; trap 'exit 0' TERM; httpd -f -p 80 -h /data & wait"
_LOG: Final = "trap 'exit 0' TERM; mkfifo /tmp/never; while :; do echo working; read -t 1 <> /tmp/never; done"
_COMMAND_CHECK: Final = ("CMD-SHELL", "wget -q -O /dev/null http://127.0.0.1/")
_HTTP_CHECK: Final = ("HTTP", ":80/")


def new_stack(check: Sequence[str]) -> dict[str, Any]:
    server = {"image": IMAGE, "command": ["sh", "-c", _SERVE], "healthcheck": {"test": check, "interval": "10s"}}
    worker = {"image": IMAGE, "command": ["sh", "-c", _LOG]}
    services = {"web": dict(server), "db": {**server, "volumes": ["data:/data"]}, "worker": worker}
    return {"services": services, "volumes": {"data": {}}}


def responds(location: NodeLocation, host: str) -> bool:
    """Return whether the server responds with status 200 to an HTTPS request for a host."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    connection = http.client.HTTPConnection(host)
    try:
        plain = open_in(location.netns, partial(socket.create_connection, (location.address, HTTPS_PORT), 5.0))
        connection.sock = context.wrap_socket(plain, server_hostname=host)
        connection.request("GET", "/")
        return connection.getresponse().status == 200
    except (OSError, http.client.HTTPException):
        return False
    finally:
        connection.close()


async def wait_until_all_serve(server: Server, names: Sequence[str]) -> None:
    """Wait until each stack's route responds, and then until all services have their task."""
    async with asyncio.timeout(_SERVE_TIMEOUT_S + _SERVE_TIMEOUT_PER_STACK_S * len(names)):
        for name in names:
            while not await asyncio.to_thread(responds, server.location, f"{name}.test"):  # noqa: ASYNC110  # a poll
                await asyncio.sleep(_POLL_S)
        listing = ("service", "ls", "--format", "{{.Replicas}}")
        while set((await servers.run(server, *listing)).splitlines()) != {"1/1"}:  # noqa: ASYNC110  # a poll
            await asyncio.sleep(_POLL_S)


async def deploy(server: Server, names: Sequence[str], check: Sequence[str]) -> float:
    """Deploy the stacks, and return the time until all serve."""
    files = {name: servers.write_stack(server, name, new_stack(check), f"{name}.test") for name in names}
    started_s = time.monotonic()
    for name, file in files.items():
        await servers.run(server, "stack", "deploy", "--detach", "--resolve-image=never", "-c", str(file), name)
    await wait_until_all_serve(server, names)
    return time.monotonic() - started_s


def find_processes(directory: Path) -> dict[int, str]:
    """Return the programs of the processes whose command lines name a directory, and of their descendants, by pid."""
    children = defaultdict(list)
    for pid in proc.all_pids():
        if stat := proc.read_stat(pid):
            children[stat.parent].append(pid)
    pids = [pid for pid in proc.all_pids() if f"{directory}/".encode() in proc.read(pid, "cmdline")]
    for pid in pids:
        pids += [child for child in children[pid] if child not in pids]
    return {pid: proc.read(pid, "comm").decode().strip() for pid in pids}


def sum_by_program(programs: Mapping[int, str], read: Callable[[int], float]) -> dict[str, float]:
    """Add up a quantity for each program. A process that has exited has left its CPU time to its parent."""
    totals = dict.fromkeys(programs.values(), 0.0)
    for pid, program in programs.items():
        with contextlib.suppress(OSError):
            totals[program] += read(pid)
    return totals


async def measure_steady_state(machine: Machine, window_s: float) -> dict[str, float]:
    """Measure one window, and print each program's share.

    Checks are run by a shim or by the worker, so the programs that the daemons have run count only toward the total.
    """
    programs = find_processes(machine.directory)
    await asyncio.sleep(1)
    programs = dict(programs.items() & find_processes(machine.directory).items())  # without a check's own processes

    def read_cpu_s() -> dict[str, float]:
        children_s = sum(sum_by_program(programs, reaped_children_cpu_s).values())
        return {**sum_by_program(programs, lambda pid: cpu_s([pid])), _CHILDREN: children_s}

    written_bytes, before, started_s = machine.written_bytes(), read_cpu_s(), time.monotonic()
    await asyncio.sleep(window_s)
    after, elapsed_s = read_cpu_s(), time.monotonic() - started_s
    written_bytes = machine.written_bytes() - written_bytes
    cpu = {program: 100 * (after[program] - before[program]) / elapsed_s for program in after}
    memory = sum_by_program(programs, lambda pid: memory_mb(pid)[1])
    print_table(
        ("program", CPU_UNIT, "PSS MB"), [(program, cpu[program], memory.get(program)) for program in sorted(cpu)]
    )
    return {
        "cpu": sum(cpu.values()),
        "daemons_cpu": sum(share for program, share in cpu.items() if program.startswith(_DAEMONS)),
        "memory": sum(memory.values()),
        "writes": written_bytes / 1000 / elapsed_s,
    }


async def time_command(server: Server, args: Sequence[str]) -> float:
    times_s = []
    for _ in range(_COMMAND_RUNS):
        started_s = time.monotonic()
        await servers.run(server, *args)
        times_s.append(time.monotonic() - started_s)
    return median(times_s)


async def reboot(machine: Machine, server: Server, names: Sequence[str]) -> float:
    await asyncio.to_thread(server.shut_down)
    machine.reset()
    started_s = time.monotonic()
    server.boot()
    await wait_until_all_serve(server, names)
    return time.monotonic() - started_s


async def measure_round(side: str, stacks: int, window_s: float) -> tuple[str, dict[str, float]]:
    """Return the OCI runtime that a side has used, and its results."""
    names = [f"app{number}" for number in range(stacks)]
    with servers.new_machine() as machine:
        async with servers.running(SIDES[side](machine.directory, machine.location)) as server:
            await server.start_proxy()
            results = {"deploy": await deploy(server, names, _HTTP_CHECK if side == "http" else _COMMAND_CHECK)}
            await asyncio.sleep(SETTLE_S)
            results |= await measure_steady_state(machine, window_s)
            results |= {name: await time_command(server, args) for name, args in COMMANDS.items()}
            results["reboot"] = await reboot(machine, server, names)
            runtime = (await servers.run(server, *DEFAULT_RUNTIME)).strip()
    print(f"{side}: {', '.join(f'{name} {format_cell(value)}' for name, value in results.items())}\n")
    return runtime, results


async def measure(sides: Sequence[str], stacks: int, rounds: int, window_s: float) -> None:
    results = [{side: await measure_round(side, stacks, window_s) for side in sides} for _ in range(rounds)]
    runtimes = {side: runtime for side, (runtime, _) in results[0].items()}
    medians = {side: {name: median([row[side][1][name] for row in results]) for name in UNITS} for side in sides}
    print_table(("", "unit", *sides), [(name, UNITS[name], *(medians[side][name] for side in sides)) for name in UNITS])
    dockers = medians.pop("docker", {})
    if (with_crun := medians.pop("docker-crun", None)) and "swarmpy" in medians:
        used = {"runtime": runtimes["swarmpy"], "peer_runtime": runtimes["docker-crun"]}
        report(f"server_{stacks}_cpu_crun", medians["swarmpy"]["cpu"], with_crun["cpu"], CPU_UNIT, **used)
    for side, values in medians.items():
        used = {"runtime": runtimes[side], "peer_runtime": runtimes.get("docker", "")}
        for name, value in values.items():
            suffix = "" if side == "swarmpy" else f"_{side}"
            report(f"server_{stacks}_{name}{suffix}", value, dockers.get(name), UNITS[name], **used)


def available_sides() -> list[str]:
    has_docker = docker_unavailable_reason() is None and shutil.which("traefik")
    sides = list(SIDES) if shutil.which("crun") else ["swarmpy", "http", "docker"]
    return [side for side in sides if has_docker or not side.startswith("docker")]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--stacks", type=int, default=30)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--window-s", type=float, default=60.0)
    parser.add_argument("--sides", nargs="+", choices=SIDES, help="by default, all whose programs are installed")
    args = parser.parse_args()
    if os.geteuid() != 0:
        print("skipped: needs root")
    else:
        asyncio.run(measure(args.sides or available_sides(), args.stacks, args.rounds, args.window_s))


if __name__ == "__main__":
    main()
