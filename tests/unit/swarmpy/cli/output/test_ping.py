"""The output of `node ping`."""

from __future__ import annotations

import io
from pathlib import Path

from swarmpy.cli.node.ping import MAX_EXPLANATIONS, MAX_ROWS, show_results
from swarmpy.cli.session import Session
from swarmpy.model.networking.ping import PingResult


def pair(source: int, target: int, *, is_broken: bool = False) -> PingResult:
    names = f"n{source}", f"node{source}", "unreachable" if is_broken else "ok", f"n{target}", f"node{target}"
    if is_broken:
        return PingResult(*names, f"10.0.0.{target}", 20, 0, cause=f"no answer from node{target}", fix="open it")
    return PingResult(*names, f"10.0.0.{target}", 20, 19, 0.00042, 1500)


def show(results: list[PingResult], format_: str = "table", *, show_all: bool = False) -> tuple[list[str], list[str]]:
    out, err = io.StringIO(), io.StringIO()
    session = Session(out=out, err=err, environ={}, state_dir=Path("/nonexistent"), timeout_s=5.0)
    show_results(session, results, format_=format_, show_all=show_all)
    return [" ".join(line.split()) for line in out.getvalue().splitlines()], err.getvalue().splitlines()


def test_small_swarm_shows_every_row_and_explains_a_pair_once() -> None:
    down = PingResult("n10", "node10", "node-down", cause="node10 is down", fix="start it")
    assert show([pair(1, 2), pair(1, 3, is_broken=True), down, pair(3, 1, is_broken=True)]) == (
        [
            "FROM TO ADDRESS RTT LOSS MTU STATUS",
            "node1 node2 10.0.0.2 0.42ms 5% 1500 ok",
            "node1 node3 10.0.0.3 - 100% - unreachable",
            "node3 node1 10.0.0.1 - 100% - unreachable",
            "node10 * - - - - node-down",
        ],
        ["no answer from node3; open it", "node10 is down; start it"],
    )


def test_large_swarm_shows_the_worst_rows_unless_all_are_requested() -> None:
    results = [pair(a, b, is_broken=b == 20) for a in range(1, 21) for b in range(1, 21) if a != b]
    rows, notes = show(results)
    assert [row.split()[-1] for row in rows[1:]] == ["unreachable"] * 19 + ["ok"] * (MAX_ROWS - 19)
    assert notes[0] == "These are the worst 30 of 380 rows; --all shows every row."
    assert len(notes) == MAX_EXPLANATIONS + 2
    assert len(show(results, show_all=True)[0]) - 1 == len(show(results, "json")[0]) == 380
