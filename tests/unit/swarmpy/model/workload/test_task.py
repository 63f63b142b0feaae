from __future__ import annotations

import pytest

from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import MAX_STATUS_TEXT_LENGTH, TaskStatus


@pytest.mark.parametrize(
    ("said", "shown"),
    [
        ("exited with code 1: no such table", "exited with code 1: no such table"),
        ("two  spaces, and größer", "two  spaces, and größer"),
        ("exited with code 1: \x1b[1;31mFATAL:\x1b[0m no \x1b[4mdb\x1b[24m", "exited with code 1: FATAL: no db"),
        ("\x1b]0;title\x07new \x1b]8;;http://a/\x1b\\link\x1b]8;;\x1b\\ \x1bMup", "new link up"),
        ("unhealthy:   % Total\r  0\r100\ncurl: (7) refused\n", "unhealthy: % Total 0 100 curl: (7) refused"),
        ("\x00\x07cut off\x1b[3", "cut off [3"),
    ],
)
def test_program_output_is_reduced_to_one_plain_line(said: str, shown: str) -> None:
    """It stands in tables: colours and progress bars of a program would spoil the whole terminal."""
    status = TaskStatus(state=TaskState.FAILED, error=said, not_ready_reason=said)
    assert status.in_short().error == status.in_short().not_ready_reason == shown


def test_long_texts_are_truncated() -> None:
    assert (
        TaskStatus(state=TaskState.FAILED, error="x" * 9999).in_short().error == "x" * MAX_STATUS_TEXT_LENGTH + " ..."
    )
