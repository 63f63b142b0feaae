"""The figures stage: measures the checkout beside other products, and generates the table in docs/figures.md.

    python -m scripts.qualify.figures [RESULTS]

This rewrites the table from `figures.json`. RESULTS is a file with the output of benchmarks, which is recorded first.
To add a figure, add its name, label and peer to `figures.json`, and record a result.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import subprocess
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from scripts.bench.__main__ import is_result, run
from scripts.bench.dockers import SEARCH_PATH
from scripts.cluster import ROOT
from scripts.cluster.node import RELEASE_VARIABLE
from scripts.qualify.archives import install_assembled
from scripts.qualify.programs import benchmark_problems
from scripts.qualify.report import Outcome
from swarmpy import __version__

DATA: Final = Path(__file__).with_name("figures.json")
PAGE: Final = ROOT / "docs" / "figures.md"
_OPTIONAL_PROGRAMS: Final = ("caddy", "crun", "traefik")
"""The benchmarks run without these, but leave out rows of the table."""
_BEGIN: Final = "<!-- generated from scripts/qualify/figures.json -->\n"
_END: Final = "<!-- end of the generated table -->\n"


class Result(msgspec.Struct, frozen=True, omit_defaults=True):
    """One quantity, measured for swarmpy and for its peer in the same run.

    The OCI runtimes are empty if the benchmark starts no container. `setup` names the machine and the peers' versions.
    """

    ours: float
    peer: float
    unit: str
    runtime: str = ""
    peer_runtime: str = ""
    setup: str = ""

    @property
    def ratio(self) -> float:
        """Our cost divided by the peer's, so lower is better. The cost of a rate (a unit in `/s`) is its inverse."""
        return self.peer / self.ours if self.unit.endswith("/s") else self.ours / self.peer


class Figure(msgspec.Struct, frozen=True, omit_defaults=True):
    """A row of the table. `name` is the one that its benchmark reports, and `recorded` was measured for `release`."""

    name: str
    label: str
    peer: str
    release: str = ""
    recorded: Result | None = None


class Benchmark(msgspec.Struct, frozen=True):
    """The arguments of `python -m scripts.bench`, and the figures that they measure."""

    command: str
    figures: tuple[Figure, ...]


def read_benchmarks() -> list[Benchmark]:
    return msgspec.json.decode(DATA.read_bytes(), type=list[Benchmark])


def parse_results(lines: Iterable[str]) -> dict[str, Result]:
    """Parse the benchmarks' output, and return the results that include a peer's value, by name."""
    rows = (json.loads(line) for line in lines if is_result(line))
    return {row["bench"]: msgspec.convert(row, Result) for row in rows if row.get("peer")}


def unmeasured(benchmarks: Sequence[Benchmark], results: Mapping[str, Result]) -> list[str]:
    """Return a line for each figure that has no result."""
    return [
        f"`{benchmark.command}` did not compare {figure.name} with {figure.peer}: see its output"
        for benchmark in benchmarks
        for figure in benchmark.figures
        if figure.name not in results
    ]


def with_results(benchmarks: Sequence[Benchmark], results: Mapping[str, Result]) -> list[Benchmark]:
    """Return the benchmarks with these results in place of the recorded ones."""

    def updated(figure: Figure) -> Figure:
        if figure.name not in results:
            return figure
        return replace(figure, release=__version__, recorded=results[figure.name])

    return [replace(benchmark, figures=tuple(map(updated, benchmark.figures))) for benchmark in benchmarks]


def table(benchmarks: Sequence[Benchmark]) -> str:
    """Return the table of the recorded results, followed by a sentence on the setup of each release's rows."""
    lines = ["| Measurement | swarmpy | Peer | Ratio | Benchmark |", "|---|---|---|---|---|"]
    setups = set()
    for benchmark in benchmarks:
        for figure in benchmark.figures:
            if result := figure.recorded:
                ours = _with_runtime(f"{_number(result.ours)} {result.unit}", result.runtime)
                peer = _with_runtime(f"{figure.peer}: {_number(result.peer)}", result.peer_runtime)
                ratio = f"**{result.ratio:.2f}**" if round(result.ratio, 2) > 1 else f"{result.ratio:.2f}"
                name = f"`{benchmark.command.split()[0]}`"
                lines.append(f"| {figure.label} | {ours} | {peer} | {ratio} | {name} |")
                setups.add((figure.release, result.setup))
    sentences = [f"Release {release} was measured with {setup}." for release, setup in sorted(setups) if setup]
    return "".join(f"{line}\n" for line in (*lines, "", *sentences))


def _with_runtime(cell: str, runtime: str) -> str:
    return f"{cell} ({runtime})" if runtime else cell


def with_table(page: str, benchmarks: Sequence[Benchmark]) -> str:
    """Return a page with the benchmarks' table between its markers."""
    return f"{page[: page.index(_BEGIN)]}{_BEGIN}\n{table(benchmarks)}\n{page[page.index(_END) :]}"


def record(results: Mapping[str, Result]) -> None:
    """Store results in the data file, and rewrite the table."""
    benchmarks = with_results(read_benchmarks(), results)
    DATA.write_bytes(msgspec.json.format(msgspec.json.encode(benchmarks), indent=2) + b"\n")
    PAGE.write_text(with_table(PAGE.read_text(), benchmarks))


def _number(value: float) -> str:
    """Format a number with three significant digits."""
    return f"{float(f'{value:.3g}'):,.10g}"


def missing_peers() -> list[str]:
    return benchmark_problems((benchmark.command for benchmark in read_benchmarks()), _OPTIONAL_PROGRAMS)


def measure_figures(output: Path) -> Outcome:
    """Run the benchmarks on the checkout's archive. Record their results only if the table is complete."""
    environ = {**os.environ, RELEASE_VARIABLE: str(install_assembled(None))}
    benchmarks, setup, lines, failures = read_benchmarks(), _describe_setup(), [], []
    for benchmark in benchmarks:
        print(f"== {benchmark.command}", flush=True)
        name, *options = benchmark.command.split()
        succeeded, found = run(name, options, environ)
        lines += [json.dumps(json.loads(line) | {"setup": setup}) for line in found]
        if not succeeded:
            failures.append(f"`{benchmark.command}` failed")
    (saved := output / "figures.jsonl").write_text("".join(f"{line}\n" for line in lines))
    results = parse_results(lines)
    if failures := failures + unmeasured(benchmarks, results):
        accept = f"python -m scripts.qualify.figures {saved}"
        return Outcome(f"Nothing was recorded. To publish the results that exist, run `{accept}`.", failures)
    record(results)
    return Outcome(f"{table(read_benchmarks())}\nThese are now in docs/figures.md.", headline=setup)


def _describe_setup() -> str:
    """Return the number of cores and the versions of the main peers, for the manual."""

    def version(*command: str) -> str:
        output = subprocess.check_output(command, env={**os.environ, "PATH": SEARCH_PATH}, text=True)
        return str(re.findall(r"version (\d[\d.]*)", output)[0])

    return f"{os.cpu_count()} cores, Docker {version('dockerd', '--version')} and HAProxy {version('haproxy', '-v')}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("results", nargs="?", type=Path, metavar="RESULTS")
    path: Path | None = parser.parse_args().results
    if path and not path.is_file():
        parser.error(f"{path} is not a file")
    record(parse_results(path.read_text().splitlines()) if path else {})


if __name__ == "__main__":
    main()
