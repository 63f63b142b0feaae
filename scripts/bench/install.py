"""The time from three empty servers to a swarm of three managers, with `swarm init --host` and `node add`.

    python -m scripts.bench install [--rounds 3]

The servers are network and mount namespaces with a real sshd, and stand-ins for systemctl and apt-get, so no package is
downloaded. They install the archive of `make archive`. It needs root.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final

from scripts.bench.archive import built_archive
from scripts.bench.report import median, print_table, report
from scripts.cluster import Namespaces
from tests.support.servers import Server
from tests.support.sshd import Laptop

TARGET_S: Final = 90.0
LAPTOP: Final = 9
"""The laptop's number in the test network."""


def measure(archive: Path, directory: Path) -> tuple[float, float]:
    """Return the durations of the two commands, in seconds."""
    with ExitStack() as stack:
        network, laptop = stack.enter_context(closing(Namespaces())), Laptop(directory / "laptop")
        logins = []
        for number in (1, 2, 3):
            server = Server(directory / str(number), network, number, laptop)
            stack.callback(server.power_off)
            logins.append(server.login)

        def cli(*arguments: str) -> str:
            command = (*network.locate(LAPTOP).nsenter, sys.executable, "-m", "swarmpy", *arguments)
            done = subprocess.run(command, env=laptop.environ, input="", capture_output=True, text=True, check=False)
            if done.returncode:
                raise RuntimeError(f"`swarmpy {' '.join(arguments)}` failed:\n{done.stderr}")
            return done.stdout

        started_s = time.monotonic()
        cli("swarm", "init", "--archive", str(archive), "--host", logins[0])
        initialized_s = time.monotonic()
        cli("node", "add", "--archive", str(archive), "--manager", *logins[1:])
        ended_s = time.monotonic()
        nodes = sorted(cli("node", "ls", "--format", "{{.Status}} {{.ManagerStatus}}").splitlines())
        if nodes != ["Ready Leader", "Ready Reachable", "Ready Reachable"]:
            raise RuntimeError(f"the swarm does not have three managers: {nodes}")
        return initialized_s - started_s, ended_s - initialized_s


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3)
    rounds, archive = parser.parse_args().rounds, built_archive()
    rows = []
    for _ in range(rounds):
        with tempfile.TemporaryDirectory() as directory:
            init_s, add_s = measure(archive, Path(directory))
        rows.append((init_s, add_s, init_s + add_s))
    print_table(["swarm init s", "node add s", "total s"], rows)
    report("install_three_hosts", median([total_s for *_, total_s in rows]), None, "s", target=TARGET_S)
    return 0


if __name__ == "__main__":
    sys.exit(main())
