"""Runs `acme_dns_cases.py` in a network namespace that has only loopback, and a resolver of its own."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("netns", "haproxy", "pebble", "named")]

_ENTER = 'unset SWARMPY_FORK_SERVER; ip link set lo up; mount --bind "$0" /etc/resolv.conf; exec "$@"'
"""A fork server that is shared with the outer run would start the nodes outside the namespaces."""


def test_dns_challenges_with_pebble_and_bind(tmp_path):
    (resolver := tmp_path / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    cases = (
        sys.executable,
        "-m",
        "pytest",
        "-qx",
        "--tb=short",
        "--durations=0",
        Path(__file__).with_name("acme_dns_cases.py"),
    )
    command = ("unshare", "--net", "--mount", "sh", "-ec", _ENTER, resolver, *cases)
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr)
    assert (done.returncode, "skipped" in done.stdout) == (0, False)
