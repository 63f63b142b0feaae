"""The trial's figures and verdicts."""

from __future__ import annotations

from dataclasses import replace

import pytest

from scripts.trial import accounting
from scripts.trial.accounting import Hang, Period, Result, Traffic
from scripts.trial.empty_starts import find_empty_starts
from scripts.trial.load import records
from scripts.trial.load.records import Operation

CLEAN = Result("drain", True, Traffic(100, 0, 0.5), Traffic(40, 3, 4.0), acknowledged=90, lost=0)


def request(start_s, end_s, error="", *, client="page", key="k"):
    return Operation(client, key, start_s, end_s, error)


def test_outage_is_the_longest_gap_between_successes():
    operations = [request(0, 1), request(1, 2, "refused"), request(2, 3, "refused"), request(3, 8), request(8, 9)]
    assert accounting.traffic(operations, ["page"], Period(0, 10)) == Traffic(sent=5, failed=2, outage_s=7)


def test_one_clients_successes_do_not_hide_anothers_outage():
    operations = [*(request(n, n + 1) for n in range(10)), request(0, 1, "500", client="order")]
    assert accounting.traffic(operations, ["page", "order"], Period(0, 10)).outage_s == 10


def test_requests_belong_to_the_period_in_which_they_end():
    operations = [request(0, 4, "early"), request(4, 6, "reset"), request(6, 7, "other", client="redis")]
    assert accounting.traffic(operations, ["page"], Period(5, 10)) == Traffic(sent=1, failed=1, outage_s=5)


@pytest.mark.parametrize(
    ("start_s", "end_s", "expected"),
    [
        (4, 12, Hang("page", 2)),  # the time before the mark does not count
        (15, 23, Hang("page", 8)),  # a pooled connection that is first used after the mark
        (25, 60, Hang("page", 5)),
        (1, 9, Hang("", 0)),
        (31, 50, Hang("", 0)),
    ],
)
def test_hang_is_measured_while_the_node_is_marked_down(start_s, end_s, expected):
    assert accounting.longest_hang([request(start_s, end_s)], Period(10, 30)) == expected


def test_only_writes_acknowledged_before_the_read_can_be_lost():
    operations = [
        request(0, 1, client="order", key="stored"),
        request(1, 2, client="order", key="lost"),
        request(2, 3, "timeout", client="order", key="never acknowledged"),
        request(3, 11, client="order", key="acknowledged after the read"),
        request(0, 1, client="page", key="not a write"),
        request(0, 1, client="patroni", key="in another store"),
    ]
    stored = {"order": {"stored", "in another store"}, "patroni": set()}
    assert accounting.lost_writes(operations, stored, read_at_s=10) == {"lost", "in another store"}


def test_client_that_fails_or_is_silent_is_unsteady():
    operations = [
        request(1, 2, "earlier"),
        *(request(6, 7, client=client) for client in ("page", "order", "upload")),
        request(4, 6, "500", client="order"),
        request(1, 6, client="redis"),
    ]
    expected = {"order": "500", "redis": "no response", "patroni": "no response"}
    assert accounting.unsteady_clients(operations, since_s=5) == expected


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, []),
        ({"lost": 2}, ["2 acknowledged writes were lost"]),
        ({"lost": None}, ["the stored data could not be checked"]),
        ({"web": Traffic(100, 2, 1.0)}, ["2 requests to the web application failed"]),
        ({"web": Traffic(100, 2, 1.0), "keeps_serving": False}, []),
        ({"hang": Hang("redis", 5.0)}, []),
        ({"hang": Hang("redis", 5.1)}, ["the redis client hung for 5.1 s after the node was marked down"]),
        ({"after_backup": 7}, []),
        ({"empty_starts": ("db.1.a",)}, ["these tasks started without their data: db.1.a"]),
        ({"errors": ("no quorum",)}, ["no quorum"]),
    ],
)
def test_violations(changes, expected):
    assert accounting.violations(replace(CLEAN, **changes)) == expected


def test_table_has_a_row_for_each_event():
    lines = accounting.table([CLEAN, replace(CLEAN, event="cut", lost=None, hang=Hang("redis", 1.5))]).splitlines()
    assert [[cell.strip() for cell in line.strip("|").split("|")] for line in lines[2:]] == [
        ["drain", "0 of 100", "0.5 s", "3 of 40", "4.0 s", "0 of 90", "", "0", "", ""],
        ["cut", "0 of 100", "0.5 s", "3 of 40", "4.0 s", "? of 90", "", "?", "1.5 s", ""],
    ]
    assert len(set(map(len, lines))) == 1


def test_a_restore_excuses_only_its_clients_writes_after_the_backup():
    before, during, other = request(0, 1, client="order"), request(4, 6, client="order"), request(6, 7, client="upload")
    gap = accounting.AfterBackup(Period(5, 10), ("order",))
    assert accounting.recoverable([before, during, other], [gap]) == [before, other]


def test_empty_starts_are_counted_by_task():
    log = (
        "pg_db.1.aaa@node1    | INFO: member: no member has a database, so this member creates one\n"
        "pg_db.1.bbb@node1    | INFO: member: ready, as the primary\n"
    )
    assert find_empty_starts("pg_db", log * 2) == {"pg_db.1.aaa"}


def test_record_that_is_still_being_written_is_not_read(tmp_path):
    path, reader = tmp_path / "page.jsonl", records.LineReader()
    path.write_text("first\nsec")
    assert reader.new_lines(path) == ["first"]
    path.write_text("first\nsecond\n")
    assert reader.new_lines(path) == ["second"]
    assert reader.new_lines(path) == []


def test_a_slow_request_is_late_only_if_it_starts_a_second_after_the_loss():
    times = [(1, 3, ""), (9.9, 10.8, ""), (10.9, 11.9, ""), (12, 12.1, "502"), (13, 16, "")]
    operations = [request(*each, client=accounting.STEADY_CLIENT) for each in times]
    loss = accounting.Loss(10, Period(15, 30))
    found = accounting.rerouting([*operations, request(12, 20)], loss)
    assert found == accounting.Rerouting(sent=4, failed=1, slow=3, late=1)
    assert accounting.violations(replace(CLEAN, rerouting=found)) == ["1 GETs through a connected host failed"]
    assert accounting.rerouting([request(12, 20)], loss) is None
