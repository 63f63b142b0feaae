"""The comparison of two versions' statuses, and the warning of a task that serves in spite of it."""

import pytest

from swarmpy.model.states import TaskState
from swarmpy.model.workload.smoke_test import NO_RESPONSE, compare_statuses
from swarmpy.model.workload.task import Task


@pytest.mark.parametrize(
    ("previous", "statuses", "without_check", "with_check"),
    [
        (200, (0, 200, 204, 301, 302, 401, 403, 429), "PASS", "PASS"),
        (200, (400, 404, 405, 501), "FAIL", "WARN"),
        (200, (500, 502, 503, 504, NO_RESPONSE), "FAIL", "FAIL"),
        (302, (400, 404), "FAIL", "WARN"),
        (401, (400, 404), "FAIL", "WARN"),
        (404, (200, 404, 405), "PASS", "PASS"),
        (404, (400,), "FAIL", "WARN"),
        (404, (500, NO_RESPONSE), "FAIL", "FAIL"),
        (400, (400, 404), "PASS", "PASS"),
        (500, (200, 404, NO_RESPONSE), "PASS", "PASS"),
        (500, (400, 500, 503), "WARN", "WARN"),
        (0, (200, 404, 501), "PASS", "PASS"),
        (0, (400, NO_RESPONSE), "WARN", "WARN"),
        (0, (500, 503), "FAIL", "FAIL"),
        (NO_RESPONSE, (404, NO_RESPONSE), "PASS", "PASS"),
        (NO_RESPONSE, (500,), "FAIL", "FAIL"),
    ],
)
def test_compare_statuses(previous, statuses, without_check, with_check):
    for has_check, expected in ((False, without_check), (True, with_check)):
        assert {compare_statuses(previous, status, has_check=has_check).name for status in statuses} == {expected}


@pytest.mark.parametrize(
    ("previous", "status", "expected"),
    [
        (0, 0, ""),
        (404, 404, ""),
        (0, NO_RESPONSE, "its smoke test got no response"),
        (0, 500, "its smoke test got status 500"),
        (500, 500, "its smoke test got status 500, as in the previous version"),
        (200, 404, "its smoke test got status 404, but the previous version responds with 200"),
    ],
)
def test_the_warning_of_a_ready_task(previous, status, expected):
    task = Task("t", "s", 2, 1, state=TaskState.RUNNING, ready=True, http_status=status, previous_http_status=previous)
    assert task.smoke_test_warning == expected
