"""Runs the named benchmarks, or all of them, in sequence, and prints their results as JSON lines at the end.

    python -m scripts.bench [NAME...]
    python -m scripts.bench NAME OPTION...

Options such as `--rounds 3` are passed to the benchmark; `python -m scripts.bench NAME --help` lists them. A benchmark
is skipped if a program that it needs is missing, and the packages to install are listed. The exit status is 1 if a
benchmark failed.

If crun is installed, both sides of a comparison get cgroups that it accepts; see `scripts/with_crun.sh`.
"""

from __future__ import annotations

import itertools
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Final

from scripts.cluster.sandbox import isolated_run

HERE: Final = Path(__file__).resolve().parent
HELPER_MODULES: Final = frozenset(
    {
        "__init__",
        "__main__",
        "application",
        "bare_worker",
        "cluster",
        "developer",
        "django_project",
        "dockers",
        "fleet",
        "leader_probe",
        "load",
        "machine",
        "managers",
        "processes",
        "report",
        "servers",
        "simulated_usage",
        "steady_load",
        "trio",
        "usage",
    }
)
"""Modules in this directory that are not benchmarks."""

REQUIRED_PROGRAMS: Final[Mapping[str, Mapping[str, str]]] = {
    "archive": {"wrk": "wrk", "nginx": "nginx-light", "haproxy": "haproxy", "taskset": "util-linux"},
    "autoscaling": {"busybox": "busybox-static", "haproxy": "haproxy"},
    "backup": {"busybox": "busybox-static", "restic": "restic"},
    "backup_pause": {"restic": "restic"},
    "deploy": {"busybox": "busybox-static", "buildah": "buildah", "docker-registry": "docker-registry"},
    "dns": {"dnsperf": "dnsperf", "dnsmasq": "dnsmasq-base"},
    "features": {"busybox": "busybox-static", "buildah": "buildah", "restic": "restic"},
    "growth": {"busybox": "busybox-static"},
    "handover": {"wrk": "wrk", "haproxy": "haproxy"},
    "idle_swarm": {"busybox": "busybox-static"},
    "ingress": {"wrk": "wrk", "nginx": "nginx-light", "taskset": "util-linux"},
    "install": {"sshd": "openssh-server", "wg": "wireguard-tools", "wireguard-go": "wireguard-go"},
    "kept_files": {"busybox": "busybox-static", "dockerd": "docker.io", "docker-compose": "docker-compose"},
    "sent_writes": {
        "busybox": "busybox-static",
        "dockerd": "docker.io",
        "docker-compose": "docker-compose",
        "rsync": "rsync",
    },
    "lost_worker": {"nginx": "nginx-light", "haproxy": "haproxy"},
    "mesh_conversion": {"nginx": "nginx-light", "haproxy": "haproxy", "wg": "wireguard-tools"},
    "lossy_links": {"nft": "nftables"},
    "mesh_capture": {"wg": "wireguard-tools", "tcpdump": "tcpdump", "haproxy": "haproxy"},
    "mesh_mixed": {"wg": "wireguard-tools", "tcpdump": "tcpdump", "haproxy": "haproxy", "iptables": "iptables"},
    "mesh_throughput": {"wg": "wireguard-tools", "iperf3": "iperf3", "busybox": "busybox-static"},
    "mistakes": {"buildah": "buildah", "gunicorn": "gunicorn", "django-admin": "python3-django"},
    "move": {"busybox": "busybox-static", "rsync": "rsync", "sshd": "openssh-server"},
    "overlay": {"wrk": "wrk", "nginx": "nginx-light", "curl": "curl"},
    "peer_probes": {"nft": "nftables"},
    "proxy": {"wrk": "wrk", "nginx": "nginx-light", "haproxy": "haproxy", "taskset": "util-linux"},
    "release": {"wrk": "wrk", "nginx": "nginx-light", "haproxy": "haproxy"},
    "route_options": {"wrk": "wrk", "nginx": "nginx-light", "haproxy": "haproxy", "traefik": "traefik"},
    "routes": {"wrk": "wrk", "nginx": "nginx-light", "haproxy": "haproxy"},
    "server": {"busybox": "busybox-static", "haproxy": "haproxy", "mkfs.ext4": "e2fsprogs"},
    "upgrade": {"nginx": "nginx-light"},
    "upload": {"busybox": "busybox-static", "buildah": "buildah"},
}
"""The external programs that each benchmark needs, with their packages."""

CONDA_PACKAGES: Final = frozenset({"caddy", "restic", "traefik"})
"""The packages that come from conda-forge, because Debian 12 lacks them or has too old a version."""


def list_benchmarks() -> list[str]:
    return sorted(path.stem for path in HERE.glob("*.py") if path.stem not in HELPER_MODULES)


def missing_programs(name: str) -> dict[str, str]:
    """Return the programs that are not installed, each with its package."""
    return {
        program: package
        for program, package in REQUIRED_PROGRAMS.get(name, {}).items()
        if shutil.which(program) is None
    }


def install_advice(packages: Collection[str]) -> str:
    """Return how to install packages, each from Debian or from conda-forge."""
    debian, conda = sorted(set(packages) - CONDA_PACKAGES), sorted(CONDA_PACKAGES.intersection(packages))
    sources = (("apt-get install", debian), ("put on PATH, from conda-forge:", conda))
    return "; ".join(" ".join((source, *names)) for source, names in sources if names)


def run(name: str, options: Sequence[str], environ: Mapping[str, str] | None = None) -> tuple[bool, list[str]]:
    """Run one benchmark and echo its output. Return whether it succeeded, and its result lines."""
    results: list[str] = []
    with_crun = [str(HERE.parent / "with_crun.sh")] if os.geteuid() == 0 and shutil.which("crun") else []
    command = [*with_crun, sys.executable, "-u", "-m", f"scripts.bench.{name}", *options]
    with subprocess.Popen(command, cwd=HERE.parent.parent, env=environ, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None, "it is a pipe"
        for line in process.stdout:
            print(line, end="", flush=True)
            if is_result(line):
                results.append(line.strip())
    return process.returncode == 0, results


def is_result(line: str) -> bool:
    if not line.startswith("{"):
        return False
    try:
        return "bench" in json.loads(line)
    except ValueError:
        return False


def split_args(args: Sequence[str], known: Sequence[str]) -> tuple[list[str], list[str]]:
    """Split the arguments into benchmark names (all, if none is given) and options.

    Raises:
        ValueError: a name is unknown, or options are given without exactly one name.
    """
    names = list(itertools.takewhile(lambda word: not word.startswith("-"), args))
    options = list(args[len(names) :])
    if unknown := sorted(set(names) - set(known)):
        raise ValueError(f"unknown benchmark {', '.join(unknown)}; choose from {', '.join(known)}")
    if options and len(names) != 1:
        raise ValueError(f"{options[0]}: options need exactly one benchmark name before them: NAME {' '.join(options)}")
    return names or list(known), options


def main(args: Sequence[str]) -> int:
    if args and args[0] in ("-h", "--help"):
        print(f"{__doc__}\nAvailable benchmarks: {', '.join(list_benchmarks())}.")
        return 0
    try:
        names, options = split_args(args, list_benchmarks())
    except ValueError as error:
        print(f"scripts.bench: {error}", file=sys.stderr)
        return 2
    with isolated_run():
        return run_all(names, options)


def run_all(names: Sequence[str], options: Sequence[str]) -> int:
    """Run benchmarks one after the other; return the exit status."""
    failed, results = [], []
    for name in names:
        print(f"== {name}", flush=True)
        if absent := missing_programs(name):
            print(f"skipped: {', '.join(absent)} not found: {install_advice(absent.values())}\n")
            continue
        started_s = time.monotonic()
        succeeded, found = run(name, options)
        results += found
        if not succeeded:
            failed.append(name)
        print(f"{'' if succeeded else 'FAILED '}after {time.monotonic() - started_s:.0f} s\n", flush=True)
    print("\n".join(results))
    if failed:
        print(f"failed: {', '.join(failed)}", file=sys.stderr)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
