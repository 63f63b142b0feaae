"""The benchmarks of large swarms, beside an earlier release: `scale` and `real_nodes`.

    python -m scripts.bench earlier_release [--commit COMMIT] [--rounds 3]

The default is 0.3.0. That release runs its own benchmarks from Git, with the dependencies that are installed now.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final

from scripts.bench.__main__ import is_result
from scripts.bench.report import report
from scripts.cluster import ROOT
from scripts.cluster.release import RELEASES, export_sources, python_for

RESULTS: Final = {"scale": "scale_tasks", "real_nodes": "real_nodes_task_removed_after_leader_kill"}
"""The result to compare, by benchmark."""


def measure_s(python: Path, sources: Path, benchmark: str, rounds: int) -> float:
    """Run a benchmark of a source tree, and print its tables."""
    command = [str(python), "-m", f"scripts.bench.{benchmark}", f"--rounds={rounds}"]
    lines = subprocess.check_output(command, cwd=sources, text=True).splitlines()
    print(*(line for line in lines if not is_result(line)), sep="\n")
    results = {row["bench"]: row["ours"] for row in map(json.loads, filter(is_result, lines))}
    return float(results[RESULTS[benchmark]])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--commit", default=RELEASES[7])
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        export_sources(args.commit, earlier := Path(directory))
        for benchmark, result in RESULTS.items():
            ours_s = measure_s(Path(sys.executable), ROOT, benchmark, args.rounds)
            earlier_s = measure_s(python_for(earlier), earlier, benchmark, args.rounds)
            report(result, ours_s, earlier_s, "s", peer_is=args.commit)


if __name__ == "__main__":
    main()
