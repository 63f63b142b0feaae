"""The reference production's start script for Redis, with a real Redis."""

from __future__ import annotations

import subprocess
import sys
from contextlib import contextmanager

import pytest

from scripts.cluster.polling import blocking_until
from scripts.trial.images import EXAMPLE

pytestmark = [pytest.mark.e2e, pytest.mark.needs("redis-server")]


@contextmanager
def redis(directory):
    """Yield a function that runs a command."""

    def ask(*command):
        words = ["redis-cli", "-s", "socket", *command]
        return subprocess.run(words, cwd=directory, capture_output=True, text=True, check=False).stdout.strip()

    command = [sys.executable, EXAMPLE / "shop/start_redis.py", directory, "--port", "0", "--unixsocket", "socket"]
    with subprocess.Popen(command) as server:
        try:
            blocking_until(lambda: server.poll() is not None or ask("ping") == "PONG", what="Redis has started")
            yield ask
        finally:
            server.terminate()


@pytest.mark.parametrize("tail", [b"", bytes(3 << 20), b"*3\r\n$3\r\nse" + bytes(100)], ids=["none", "zeros", "torn"])
def test_redis_starts_from_a_log_that_a_power_cut_has_padded(tmp_path, tail):
    with redis(tmp_path) as ask:
        assert ask("set", "order", "1") == "OK"
    (log,) = tmp_path.glob("appendonlydir/*.incr.aof")
    log.write_bytes(log.read_bytes() + tail)
    with redis(tmp_path) as ask:
        assert ask("get", "order") == "1"
