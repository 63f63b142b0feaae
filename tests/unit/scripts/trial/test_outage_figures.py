"""The figures and verdicts of the trial's outages."""

from __future__ import annotations

import pytest

from scripts.trial.accounting import Period
from scripts.trial.containers import Program
from scripts.trial.events import EVENTS
from scripts.trial.images import EXAMPLE
from scripts.trial.load.records import Operation
from scripts.trial.outages import figures
from scripts.trial.outages.events import OUTAGES
from scripts.trial.outages.figures import NEVER, Figure, OutageResult

WEB_1 = Program("web", "w1", "node2", pid=11)
WEB_2 = Program("web", "w2", "node3", pid=12)
WEB_3 = Program("web", "w3", "node1", pid=13)
SOLO = Program("solo", "s1", "node2", pid=21)


def response(end_s, task_id="", error="", client="web"):
    return Operation(client, "k", end_s - 0.1, end_s, error, task_id)


def test_result_lists_missed_targets_and_its_error():
    measured = [Figure("cut", 900, unit="s"), Figure("met", 15, 15, "s"), Figure("serves after", NEVER, 15, "s")]
    assert OutageResult("cut", measured[:2]).violations == []
    assert OutageResult("cut", measured, "timed out").violations == ["serves after: never (at most 15 s)", "timed out"]


@pytest.mark.parametrize(
    ("operations", "missed"),
    [
        ([response(4), response(8)], []),
        ([response(4), response(5, error="503"), response(8)], ["failed requests, of 3: 1 (at most 0)"]),
        ([response(1), response(9)], ["longest wait for a response: 8 s (at most 5 s)"]),
        ([], ["longest wait for a response: 10 s (at most 5 s)"]),
    ],
)
def test_failed_slow_and_missing_requests_are_disturbances(operations, missed):
    assert OutageResult("cut", figures.undisturbed(operations, ["web"], Period(0, 10))).violations == missed


@pytest.mark.parametrize(
    ("task_ids", "expected_s"), [(["a"], 2), (["a", "b"], 5), (["a", "silent"], NEVER), ([], NEVER)]
)
def test_tasks_serve_once_each_has_responded(task_ids, expected_s):
    operations = [response(9, "b"), response(17, "a"), response(12, "a"), response(15, "b")]
    assert figures.seconds_until_serving(operations, task_ids, since_s=10) == expected_s


def test_only_failures_after_the_loss_count():
    earlier = [response(5, error="503"), response(50)]
    assert figures.last_failure_s(earlier, since_s=10) == 0
    assert figures.last_failure_s([*earlier, response(42, error="503")], since_s=10) == 32


@pytest.mark.parametrize(
    ("uptimes_s", "expected_s"), [([5], 0), ([5, 5], 1), ([90, 5, 5, 5], 4), ([5, 5, 60], 0), ([5] * 9, 30)]
)
def test_backoff_doubles_until_a_task_has_served_for_a_minute(uptimes_s, expected_s):
    assert figures.max_backoff_s(uptimes_s) == expected_s


@pytest.mark.parametrize(
    ("samples", "expected"),
    [
        ([{WEB_1}, {WEB_1, SOLO}], 0),  # another service
        ([{WEB_1}, {Program("web", "w1", "node2", pid=99)}], 1),  # a restart in place
        ([{WEB_1}, {WEB_1, WEB_3}, {WEB_1}], 1),  # a replacement that was given up
        ([{WEB_1}, {WEB_3}], 2),
    ],
)
def test_every_start_and_stop_is_a_disturbance(samples, expected):
    assert figures.disturbed_tasks(samples, ["web"]) == expected


def test_copies_count_only_if_they_ran_at_once():
    assert figures.max_copies([{WEB_1, SOLO}, {WEB_2}], "web") == 1
    assert figures.max_copies([{WEB_1}, {WEB_1, WEB_2}, {WEB_2}], "web") == 2


def test_replacements_are_counted_for_each_service():
    assert figures.max_replaced({WEB_1, WEB_2, SOLO}, {WEB_1, WEB_3}) == 1
    assert figures.max_replaced({WEB_1, WEB_2, SOLO}, {WEB_3, SOLO}) == 2


def test_every_outage_is_documented_under_a_name_of_its_own():
    page = (EXAMPLE / "README.md").read_text()
    assert [outage.name for outage in OUTAGES if f"`{outage.name}`" not in page or not outage.summary] == []
    assert len({event.name for event in (*EVENTS, *OUTAGES)}) == len(EVENTS) + len(OUTAGES)
