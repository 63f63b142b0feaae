"""`make demo`: a local five-node cluster, driven by ordinary CLI commands.

Every step is checked, and the first failure ends the demo with status 1. `--keep` leaves the cluster running and prints
how to use it. Otherwise all processes and files are removed, however the demo ends.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from types import FrameType
from typing import Final, NoReturn

from scripts.cluster import Cluster, Localhost
from scripts.demo.steps import MANAGERS, PYTHON, WORKERS, Demo, can_serve_routes, route_ports, shop_port
from scripts.demo.terminal import DemoError, Terminal
from swarmpy.util.addresses import CONTROL_PORT

NODES: Final = MANAGERS + WORKERS
PORT: Final = 8080
MAX_LOG_LINES: Final = 5
# Treat a closed terminal like Ctrl-C: the nodes run in their own sessions and would not get the SIGHUP.
STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
EXIT_INTERRUPTED: Final = 130


def check_ports_free(port: int) -> None:
    """Check that the demo's ports are free before starting anything.

    Raises:
        DemoError: a port is unavailable.
    """
    own = [(Localhost.address(n), p) for n in range(1, MANAGERS + 1) for p in (CONTROL_PORT, CONTROL_PORT + 1)]
    ports = (port, shop_port(port), *(route_ports(port) if can_serve_routes() else ()))
    published = [(Localhost.address(n), p) for p in ports for n in range(1, NODES + 1)]
    for address in own + published:
        try:
            socket.create_server(address).close()
        except OSError as error:
            why = os.strerror(error.errno or 0).lower()
            others = "" if address in own else f", or choose other ports with `make demo DEMO_PORT={port + 1}`"
            raise DemoError(
                f"port {address[1]} on {address[0]} is unavailable ({why}): stop the program that uses it{others}"
            ) from error


def start_nodes(cluster: Cluster, terminal: Terminal) -> None:
    """Start a swarmpyd for each node, and wait until all respond."""
    for _ in range(NODES):
        node = cluster.new_node()
        node.start()
        terminal.show_command(Demo.daemon_command(node))

    async def ready() -> None:
        for node in cluster.nodes:
            await node.ready()

    asyncio.run(ready())


def environment(state_dir: Path, port: int) -> dict[str, str]:
    """Return the commands' environment, with the project's venv first in PATH and the first node as the default."""
    path = f"{PYTHON.parent}:{os.environ.get('PATH', '')}"
    return {
        **os.environ,
        "PATH": path,
        "SWARMPY_STATE_DIR": str(state_dir),
        "PYTHON": str(PYTHON),
        "SHOP_PORT": str(shop_port(port)),
    }


def start_dashboard(cluster: Cluster, port: int) -> tuple[int, str]:
    """Start a dashboard that outlives the demo, and return its process id and login link."""
    environ, log_path = environment(cluster.nodes[0].state_dir, port), cluster.root / "dashboard.log"
    with log_path.open("wb") as log:
        process = subprocess.Popen(
            [sys.executable, "-m", "swarmpy", "dashboard"],
            env=environ,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=log,
            text=True,
            start_new_session=True,
        )
    assert process.stdout is not None, "it is a pipe"
    try:
        if link := process.stdout.readline().strip():
            return process.pid, link
        raise DemoError(f"the dashboard did not start: {log_path.read_text().strip()}")
    except BaseException:
        process.kill()
        process.wait()
        raise


def print_next_steps(cluster: Cluster, dashboard_pid: int, link: str) -> None:
    daemons = (node.daemon.pid for node in reversed(cluster.nodes) if node.daemon is not None)
    pids = " ".join(map(str, (dashboard_pid, *daemons)))
    print(f"""
The cluster is still running. Open its dashboard (the link works once; `swarmpy dashboard` starts another):
  {link}
To use the command line:
  export PATH={PYTHON.parent}:$PATH SWARMPY_STATE_DIR={cluster.nodes[0].state_dir}
  swarmpy node ls
To stop it:
  kill {pids}; while kill -0 {pids} 2>/dev/null; do sleep 0.1; done; rm -r {cluster.root}""")


def print_node_errors(cluster: Cluster) -> None:
    """Print each node's last warnings and errors, since the logs are deleted when the demo ends."""
    for node in cluster.nodes:
        errors = [line for line in node.log().splitlines() if re.search(r"warning|error|Error", line)]
        for line in errors[-MAX_LOG_LINES:]:
            print(f"  {node.name}: {line}", file=sys.stderr)


def clean_up(cluster: Cluster) -> bool:
    """Stop the nodes and remove their files, ignoring signals. Return whether everything stopped cleanly."""
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    try:
        cluster.stop()
    except RuntimeError as problem:
        print(f"\n{problem}", file=sys.stderr)
        return False
    finally:
        shutil.rmtree(cluster.root, ignore_errors=True)
    return True


def interrupt(number: int, frame: FrameType | None) -> NoReturn:
    raise KeyboardInterrupt


def run_demo(cluster: Cluster, port: int, *, keep: bool) -> None:
    """Run the whole demo. Raises `DemoError`, or an error from `Cluster`, at the first step that fails."""
    check_ports_free(port)
    terminal = Terminal(environment(cluster.root / "node1", port))
    start_nodes(cluster, terminal)
    demo = Demo(terminal, cluster.nodes, port)
    steps = [
        demo.form_cluster,
        demo.create_config,
        demo.create_service,
        demo.resolve_names,
        demo.balance_load,
        demo.kill_replica,
        demo.scale,
        demo.kill_leader,
        demo.update,
        demo.reject_bad_version,
        demo.deploy_stack,
        demo.serve_https,
    ]
    for step in steps if keep else [*steps, demo.finish]:
        step()


def main() -> int:
    parser = argparse.ArgumentParser(prog="make demo", description=__doc__)
    parser.add_argument("--keep", action="store_true", help="leave the cluster running")
    parser.add_argument(
        "--port", type=int, default=PORT, help="port to publish; the demo also uses this port + 10 to + 12"
    )
    options = parser.parse_args()
    for number in STOP_SIGNALS:
        if number != signal.SIGHUP or signal.getsignal(number) is not signal.SIG_IGN:  # respect nohup
            signal.signal(number, interrupt)
    environ = {"SWARMPY_CONTAINERD": "off", **os.environ}  # the demo runs no containers
    cluster = Cluster(root=Path(tempfile.mkdtemp(prefix="swarmpy-demo-")), network=Localhost(), environ=environ)
    started_s = time.monotonic()
    status = 1
    try:
        run_demo(cluster, options.port, keep=options.keep)
        if options.keep:
            print_next_steps(cluster, *start_dashboard(cluster, options.port))
        status = 0
    except (DemoError, RuntimeError, TimeoutError) as problem:
        print(f"\nthe demo failed: {problem}", file=sys.stderr)
        print_node_errors(cluster)
    except KeyboardInterrupt:
        status = EXIT_INTERRUPTED
        print("\ninterrupted: stopping the nodes ...", flush=True)
    finally:
        if not (status == 0 and options.keep) and not clean_up(cluster):
            status = 1
    print(f"\n{'done' if status == 0 else 'stopped'} after {time.monotonic() - started_s:.0f} s")
    return status


if __name__ == "__main__":
    sys.exit(main())
