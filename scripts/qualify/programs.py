"""The programs that benchmarks need. Without one, a benchmark would skip a measurement."""

from __future__ import annotations

import shutil
from collections.abc import Iterable

from scripts.bench.__main__ import install_advice, missing_programs
from scripts.bench.dockers import docker_unavailable_reason


def benchmark_problems(commands: Iterable[str], peers: Iterable[str] = ()) -> list[str]:
    """Return how to install what the benchmarks' commands lack. Each of `peers` has a package of the same name."""
    packages = {package for command in commands for package in missing_programs(command.split()[0]).values()}
    packages |= {program for program in peers if not shutil.which(program)}
    problems = [f"the benchmarks need more programs: {install_advice(packages)}"] if packages else []
    if reason := docker_unavailable_reason():
        problems.append(f"the benchmarks need Docker: {reason}")
    return problems
