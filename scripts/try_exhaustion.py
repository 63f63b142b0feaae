"""Runs applications that exhaust a small server, and checks that the node and another site survive.

    python -m scripts.try_exhaustion ADDRESS [CASE...] [--ssh "ssh -i KEY root@ADDRESS"]

The server must be a disposable swarm of one node with about 1 GB of memory: this fills its memory and its disk. The
other site is gunicorn behind a route. Its process is larger than any of the application's, and it has a health check.
"""

from __future__ import annotations

import argparse
import shlex
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import IO, Final

from scripts.bench.report import Row, print_table
from scripts.trial.images import BASE, write_archive

IMAGE: Final = "localhost/exhaustion:1"
SITE_HOST: Final = "site.test"
REQUEST_INTERVAL_S: Final = 0.1
REQUEST_TIMEOUT_S: Final = 5.0
COMMAND_TIMEOUT_S: Final = 600.0
SITE: Final = """
cache = b"x" * (60 << 20)
def application(environ, respond):
    respond("200 OK", [])
    return [b"ok"]
"""
CASES: Final = {
    "workers": """
for _ in range(24):
    if not os.fork(): break
data = bytearray(40 << 20)
while True:
    data[::4096] = b"x" * (10 << 10)
    time.sleep(1)
""",
    "leak": """
kept = []
while True:
    if len(kept) == 150:  # User-mode Linux cannot swap out a much larger process
        os.wait() if os.fork() else kept.clear()
    kept.append(b"x" * (1 << 20))
    is_tight = sum(int(row.split()[1]) for row in open("/proc/meminfo") if row[:6] in ("MemAva", "SwapFr")) < 150_000
    time.sleep(1 if is_tight else 0.02)
""",
    "forks": """
os.execvp("bash", ["bash", "-c", "grow() { while :; do grow & done; }; grow 2>/dev/null & exec sleep 1000"])
""",
    "threads": """
threading.stack_size(1 << 15)
while True:
    with contextlib.suppress(RuntimeError): threading.Thread(target=time.sleep, args=(1000,)).start()
""",
    "disk": """
with open("/filler", "wb", buffering=0) as file:
    while True:
        try: file.write(bytes(1 << 20))
        except OSError: time.sleep(0.01)
""",
}
"""The Python source of each application that exhausts the server, by case name."""


class Server:
    def __init__(self, address: str, ssh: str) -> None:
        self.address, self._ssh = address, shlex.split(ssh or f"ssh root@{address}")

    def run(self, command: str, *arguments: str, stdin: IO[bytes] | int = subprocess.DEVNULL) -> str:
        """Run a shell command in a new SSH login, and return its output."""
        argv = [*self._ssh, f"{command} {shlex.join(arguments)}"]
        return subprocess.check_output(argv, stdin=stdin, text=True, timeout=COMMAND_TIMEOUT_S)

    def snapshot(self) -> str:
        """Return what must not change: the node's processes and record, and the site's tasks."""
        return self.run(
            "cat /var/lib/swarmpy/run/*.pid; systemctl show -p MainPID swarmpyd; swarmpy service ps -q site; "
            "swarmpy node inspect self --format {{.UpdatedAt}}"
        )

    def is_site_up(self) -> bool:
        try:
            with closing(HTTPConnection(self.address, timeout=REQUEST_TIMEOUT_S)) as connection:
                connection.request("GET", "/", headers={"Host": SITE_HOST})
                return connection.getresponse().read() == b"ok"
        except (OSError, HTTPException):
            return False


def deploy_site(server: Server) -> None:
    with tempfile.NamedTemporaryFile() as archive:
        write_archive(Path(archive.name))
        server.run("swarmpy load", stdin=archive)
    server.run("swarmpy tag", BASE, IMAGE)
    start = 'echo "$0" >/tmp/app.py && exec gunicorn --chdir /tmp --bind :8000 app'
    options = f"--route {SITE_HOST}:8000,tls=off --health-cmd true --health-interval 20s"
    server.run(f"swarmpy service create --name site --no-resolve-image {options}", IMAGE, "sh", "-c", start, SITE)


@contextmanager
def send_requests(server: Server) -> Iterator[list[Future[bool]]]:
    """Request the site at a fixed rate during the block, however slowly it responds."""
    responses, is_done = list[Future[bool]](), threading.Event()

    def send() -> None:
        while not is_done.wait(REQUEST_INTERVAL_S):
            responses.append(pool.submit(server.is_site_up))

    with ThreadPoolExecutor(int(REQUEST_TIMEOUT_S / REQUEST_INTERVAL_S) + 2) as pool:
        sender = pool.submit(send)
        try:
            yield responses
        finally:
            is_done.set()
            sender.result()


def try_case(server: Server, name: str, duration_s: float) -> Row:
    before, program = server.snapshot(), f"import contextlib, os, threading, time\n{CASES[name]}"
    with send_requests(server) as responses:
        server.run(f"swarmpy service create -d --name {name} --no-resolve-image", IMAGE, "python3", "-c", program)
        time.sleep(duration_s)
        errors = server.run(f"swarmpy service ps {name} --no-trunc --format", "{{.Error}}").strip()
        issues = server.run("swarmpy alert issues || true")
        print(f"== {name}\n{errors}\n{issues}", flush=True)
        started_s = time.monotonic()
        server.run(f"swarmpy service rm {name}")
        removal_s = time.monotonic() - started_s
        server.run(f'while [ -n "$(swarmpy ps -aq --filter name={name})" ]; do sleep 2; done')
    failed = sum(not response.result() for response in responses)
    is_intact, is_reported = (
        server.snapshot() == before,
        "the largest: disk.1" in issues if name == "disk" else "evicted" in errors,
    )
    has_passed = is_intact and is_reported and failed < len(responses) / 100
    return name, len(responses), failed, str(is_intact), str(is_reported), removal_s, "ok" if has_passed else "FAILED"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("address")
    parser.add_argument("cases", nargs="*", default=list(CASES), help=", ".join(CASES))
    parser.add_argument("--ssh", default="", help="the command that logs in as root")
    parser.add_argument("--seconds", type=float, default=90.0, help="how long each application runs")
    options = parser.parse_args()
    if unknown := set(options.cases) - CASES.keys():
        parser.error(f"unknown case {min(unknown)}: choose from {', '.join(CASES)}")
    server = Server(options.address, options.ssh)
    if not server.is_site_up():
        deploy_site(server)
    rows = [try_case(server, name, options.seconds) for name in options.cases]
    print_table(("case", "requests", "failed", "node and site intact", "reported", "service rm, s", "result"), rows)
    return any(row[-1] != "ok" for row in rows)


if __name__ == "__main__":
    sys.exit(main())
