"""Tests of the detection of a starting swarmpyd."""

from __future__ import annotations

import pytest

from swarmpy.client.starting import is_swarmpyd

SUPERVISOR = ["/v/bin/python", "-E", "-P", "-S", "/v/swarmpy/daemon/lean.py", "--addr=127.0.0.1", "--state-dir=/n"]


@pytest.mark.parametrize(
    ("command_line", "program", "is_one"),
    [
        (SUPERVISOR, "python3.11", True),
        (["/v/bin/python", "/v/bin/swarmpyd", "--state-dir", "/n/"], "python3.11", True),
        (["/v/bin/python", "/v/bin/swarmpyd", "--state-dir", "/other"], "python3.11", False),
        (["/v/bin/python", "/v/bin/swarmpyd", "--state-dir=/other"], "python3.11", False),
        ([*SUPERVISOR[:-1], "--state-dir=/other"], "python3.11", False),
        (["/v/bin/python", "/v/bin/swarmpyd", "--addr", "127.0.0.1"], "python3.11", True),
        (["/v/bin/python", "/v/bin/swarmpy", "info"], "python3.11", False),
        (["bash", "-c", "sleep 1; swarmpyd"], "bash", False),
        ([""], "python3.11", True),
        ([""], "bash", False),
        ([""], "", False),
    ],
)
def test_swarmpyd_is_recognized_by_its_command_line(command_line: list[str], program: str, is_one: bool) -> None:
    assert is_swarmpyd(command_line, "/n", program) is is_one
