import json

import pytest

from scripts.bench.__main__ import list_benchmarks
from scripts.qualify import figures
from scripts.qualify.figures import Benchmark, Figure, Result
from swarmpy import __version__


def benchmarks(recorded):
    return [Benchmark("web --rounds 3", (Figure("rate", "requests", "HAProxy", "0.1.0", recorded),))]


def output(ours, peer, unit):
    return ["a table", json.dumps({"bench": "rate", "ours": ours, "peer": peer, "unit": unit, "more": 1})]


@pytest.mark.parametrize("lines", [[], output(100, None, "s")], ids=["no-result", "no-peer"])
def test_a_figure_that_was_not_compared_fails(lines):
    (failure,) = figures.unmeasured(benchmarks(None), figures.parse_results(lines))
    assert failure.startswith("`web --rounds 3` did not compare rate with HAProxy")


def test_missing_peers_are_named_with_their_remedy(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    debian, conda = figures.missing_peers()[0].split("; ")
    assert "apt-get install" in debian
    assert "dnsmasq-base" in debian
    assert "traefik" not in debian
    assert conda.endswith("from conda-forge: caddy traefik")


def test_a_new_result_replaces_the_row():
    updated = figures.with_results(benchmarks(Result(1, 1, "s")), {"rate": Result(31_849.0, 0.012345e7, "requests/s")})
    assert (
        figures.table(updated)
        .splitlines()[2]
        .startswith("| requests | 31,800 requests/s | HAProxy: 123,000 | **3.88** |")
    )


def test_the_table_names_the_runtimes_and_the_setup_of_a_new_result():
    fields = {"runtime": "crun", "peer_runtime": "runc", "setup": "2 cores"}
    line = json.dumps({"bench": "rate", "ours": 1, "peer": 2, "unit": "s", **fields})
    updated = figures.with_results(
        benchmarks(Result(1, 1, "s", "runc", "runc", "1 core")), figures.parse_results([line])
    )
    assert figures.table(updated).splitlines()[2:] == [
        "| requests | 1 s (crun) | HAProxy: 2 (runc) | 0.50 | `web` |",
        "",
        f"Release {__version__} was measured with 2 cores.",
    ]


def test_every_headline_benchmark_exists():
    assert {benchmark.command.split()[0] for benchmark in figures.read_benchmarks()} <= set(list_benchmarks())


def test_the_page_has_the_recorded_figures():
    page = figures.PAGE.read_text()
    assert page == figures.with_table(page, figures.read_benchmarks()), "run `python -m scripts.qualify.figures`"
