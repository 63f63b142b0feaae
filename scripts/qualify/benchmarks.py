"""The benchmarks stage: measures swarmpy beside other products, and compares the ratios with the last release's."""

from __future__ import annotations

import asyncio
import json
import os
import platform
import re
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Final

from scripts.bench.__main__ import install_advice, missing_programs, run
from scripts.bench.dockers import SEARCH_PATH, docker_unavailable_reason
from scripts.cluster.node import RELEASE_VARIABLE
from scripts.qualify import figures
from scripts.qualify.report import Outcome
from swarmpy.provision.assembly.assembler import Assembler
from tests.support.installations import install_release

_OPTIONAL_PROGRAMS: Final = ("caddy", "crun", "traefik")
"""The benchmarks run without these, but leave out rows of the table. Each has a package of the same name."""


def missing_peers() -> list[str]:
    """Return how to install each missing program. A benchmark skips its comparison if the other product is missing."""
    names = (benchmark.command.split()[0] for benchmark in figures.read_benchmarks())
    packages = {package for name in names for package in missing_programs(name).values()}
    packages |= {program for program in _OPTIONAL_PROGRAMS if not shutil.which(program)}
    problems = [f"the benchmarks need more programs: {install_advice(packages)}"] if packages else []
    if reason := docker_unavailable_reason():
        problems.append(f"the benchmarks need Docker: {reason}")
    return problems


def describe_setup() -> str:
    """Return the number of cores and the versions of the main peers, for the manual."""

    def version(*command: str) -> str:
        output = subprocess.check_output(command, env={**os.environ, "PATH": SEARCH_PATH}, text=True)
        return str(re.findall(r"version (\d[\d.]*)", output)[0])

    return f"{os.cpu_count()} cores, Docker {version('dockerd', '--version')} and HAProxy {version('haproxy', '-v')}"


def install_assembled_release(top: Path) -> Path:
    """Install the archive that the tutorial's servers get, which has no compiled parts. Return its directory."""
    install_release(asyncio.run(Assembler(os.environ, print).archive(platform.machine())).path, top)
    subprocess.run([top / "current/bin/swarmpy", "--version"], check=True)  # the first start writes the bytecode
    return (top / "current").resolve()  # a node finds its release's restic only from the real path


def run_benchmarks(output: Path) -> Outcome:
    """Run the benchmarks on the checkout's archive. Record their results only if all pass."""
    environ = {**os.environ, RELEASE_VARIABLE: str(install_assembled_release(Path(tempfile.mkdtemp())))}
    benchmarks, setup, lines, failures = figures.read_benchmarks(), describe_setup(), [], []
    for benchmark in benchmarks:
        print(f"== {benchmark.command}", flush=True)
        name, *options = benchmark.command.split()
        succeeded, found = run(name, options, environ)
        lines += [json.dumps(json.loads(line) | {"setup": setup}) for line in found]
        if not succeeded:
            failures.append(f"`{benchmark.command}` failed")
    (saved := output / "benchmarks.jsonl").write_text("".join(f"{line}\n" for line in lines))
    results = figures.parse_results(lines)
    failures += figures.regressions(benchmarks, results)
    baselines = [figure.baseline for benchmark in benchmarks for figure in benchmark.figures]
    headline = f"{sum(map(bool, baselines))} of {len(baselines)} ratios compared with the last release"
    if failures:
        accept = f"python -m scripts.qualify.figures {saved}"
        return Outcome(f"Nothing was recorded. To publish these results, run `{accept}`.", failures, headline)
    figures.record(results)
    return Outcome(f"{figures.table(figures.read_benchmarks())}\nThese are now in docs/figures.md.", headline=headline)
