"""Log lines start with their priority only if standard error is the journal's stream."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.e2e

PROGRAM = r"""
import os, structlog, sys
from swarmpy.util import log
from swarmpy.daemon.stderr_forwarder import StderrForwarder
from swarmpy.linux.epoll_loop import Loop
from swarmpy.linux.json_lines import log_line
log.configure("test")
structlog.get_logger().warning("one")
structlog.get_logger().exception("two")
log_line("three\nfour", "info")
forwarder = StderrForwarder(Loop(), sys.argv[1])
os.write(os.open(forwarder.path, os.O_RDWR), b'time="" level=error msg=five\n[WARNING] six\n')
forwarder.close()
"""


@pytest.mark.parametrize(
    ("is_journal", "starts"),
    [(True, ["<4>", "<3>", "<6>", "<6>", "<3>", "<4>"]), (False, ['{"e', '{"e', "thr", "fou", "tim", "[WA"])],
)
def test_priority_prefixes(tmp_path: Path, is_journal: bool, starts: list[str]) -> None:
    with (tmp_path / "stream").open("w") as stream:
        stat = (tmp_path / "stream" if is_journal else tmp_path).stat()
        environ = {**os.environ, "JOURNAL_STREAM": f"{stat.st_dev}:{stat.st_ino}"}
        subprocess.run([sys.executable, "-c", PROGRAM, tmp_path / "fifo"], stderr=stream, env=environ, check=True)
    assert [line[:3] for line in (tmp_path / "stream").read_text().splitlines()] == starts
