"""Exact output of `swarmpy swarm snapshot` and `swarmpy swarm init --force-new-cluster`."""

from __future__ import annotations

import json
import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from swarmpy.backup.snapshot.format import MAGIC, PREAMBLE, preamble_crc
from swarmpy.errors import Code, SwarmError
from tests.support.control import FakeCluster
from tests.support.golden import CommandResult
from tests.support.snapshots import encode, write
from tests.unit.swarmpy.cli.conftest import Shell

KEYS = "The file contains the swarm's keys and join tokens: store it securely.\n"
OTHER = "use another copy of it, or another snapshot"


@pytest.fixture(autouse=True)
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A directory of one's own, so that files are named as they were typed."""
    directory = tmp_path / "here"
    directory.mkdir()
    monkeypatch.chdir(directory)
    return directory


def names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


def refused(outcome: CommandResult) -> str:
    assert (outcome.out, outcome.status) == ("", 1)
    assert outcome.err.startswith("Error: ")
    assert outcome.err.endswith("\n")
    return outcome.err[len("Error: ") : -1]


def test_save_writes_a_private_file(manager: Shell, cluster: FakeCluster, here: Path) -> None:
    cluster.snapshot = encode()
    outcome = manager("swarmpy swarm snapshot save a.snap")
    size = len(cluster.snapshot)
    saved = f"Saved revision 7 of swarm cluster100000000000000000 to a.snap ({size}B).\n"
    assert outcome == CommandResult(saved + KEYS, "", 0)
    file = here / "a.snap"
    assert (file.read_bytes(), file.stat().st_mode & 0o777, names(here)) == (cluster.snapshot, 0o600, ["a.snap"])


def test_inspect_as_json(shell: Shell, here: Path) -> None:
    (here / "a.snap").write_bytes(encode())
    (found,) = json.loads(shell("swarmpy swarm snapshot inspect --format json a.snap").out)
    assert (found["ClusterID"], found["Revision"], found["Size"]) == ("cluster100000000000000000", 7, len(encode()))


def test_failed_save_leaves_existing_file_unchanged(manager: Shell, cluster: FakeCluster, here: Path) -> None:
    cluster.snapshot = encode()
    (here / "a.snap").write_text("the one before")
    cluster.failures = [SwarmError(Code.UNAVAILABLE, "no manager leads", retryable=False)]
    assert refused(manager("swarmpy swarm snapshot save a.snap")) == "no manager leads"
    cluster.snapshot = encode()[:-1]
    assert refused(manager("swarmpy swarm snapshot save a.snap")) == (
        f"a.snap.tmp is truncated after {len(cluster.snapshot)} bytes: the copy is incomplete; {OTHER}"
    )
    assert (names(here), (here / "a.snap").read_text()) == (["a.snap"], "the one before")


def test_save_to_invalid_path_fails(manager: Shell, here: Path) -> None:
    (here / "dir").mkdir()
    answers = {
        "dir": "dir exists and is not a regular file: choose another name",
        "/dev/full": "/dev/full exists and is not a regular file: choose another name",
        "none/a.snap": "cannot write none/a.snap: no such file or directory; nothing was saved",
    }
    for place, sentence in answers.items():
        assert refused(manager(f"swarmpy swarm snapshot save {place}")) == sentence


def test_save_on_full_disk_leaves_no_file(manager: Shell, cluster: FakeCluster, here: Path) -> None:
    cluster.snapshot = encode([bytes(100_000)])
    # No byte beyond 8 blocks may be written, just as on a full disk. Nor may modules be compiled (-B): Python would
    # store them cut off, and fail by them ever after.
    program = shlex.join([sys.executable, "-B", "-c", "from swarmpy.cli.main import main; main()"])
    command = f"ulimit -f 8; exec {program} --state-dir {manager.state_dir} swarm snapshot save a.snap"
    # Python would leave modules behind that it has compiled in part, and fail over them from then on.
    environ = os.environ | {"PYTHONDONTWRITEBYTECODE": "1"}
    ended = subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=False, env=environ)
    assert refused(CommandResult(ended.stdout, ended.stderr, ended.returncode)) == (
        "cannot write a.snap: file too large; nothing was saved"
    )
    assert names(here) == []


def test_inspect_needs_no_node(shell: Shell, here: Path) -> None:
    size = write(here / "a.snap").stat().st_size
    outcome = shell("swarmpy swarm snapshot inspect a.snap")
    assert (outcome.err, outcome.status) == ("", 0)
    *lines, checksum, last = outcome.out.splitlines()
    assert lines == [
        "Swarm:            cluster100000000000000000",
        "Saved:            2023-11-14T22:13:20.000000Z by swarmpy 0.1.0",
        "Revision:         7 (log entry 9, term 2)",
        "Feature level:    2",
        "Nodes:            3",
        "Service versions: 0",
        f"Size:             {size}B",
    ]
    assert checksum.startswith("SHA-256:          ")
    assert checksum.endswith(" (verified)")
    assert f"{last}\n" == KEYS
    assert "the key" not in outcome.out


@pytest.mark.parametrize("verb", ["inspect", "restore"])
def test_invalid_snapshot_files_are_rejected(shell: Shell, here: Path, verb: str) -> None:
    sound = encode()
    flipped = bytearray(sound)
    flipped[200] ^= 1
    files = {
        "empty": (b"", "empty is truncated after 0 bytes: the copy is incomplete; " + OTHER),
        "cut": (sound[:300], f"cut is truncated after 300 bytes: the copy is incomplete; {OTHER}"),
        "flipped": (bytes(flipped), f"flipped is corrupt at byte 16: checksum mismatch; {OTHER}"),
        "longer": (
            sound + b"x",
            f"longer is corrupt at byte {len(sound)}: unexpected data after the trailer; {OTHER}",
        ),
        "newer": (
            PREAMBLE.pack(MAGIC, 3, preamble_crc(3)),
            "newer has snapshot format 3, this swarmpy reads up to format 1: use the release that wrote it, "
            "or a newer one",
        ),
        "other": (b"#!/bin/sh\n" * 20, "other is not a swarmpy snapshot: wrong magic bytes"),
    }
    assert len(files["cut"][0]) < len(sound)
    for name, (data, sentence) in files.items():
        (here / name).write_bytes(data)
        assert refused(shell(f"swarmpy swarm snapshot {verb} {name}")) == sentence
    assert refused(shell(f"swarmpy swarm snapshot {verb} none")) == "cannot read none: no such file or directory"
    assert refused(shell(f"swarmpy swarm snapshot {verb} .")) == "cannot read .: is a directory"


def test_restore_from_snapshot(manager: Shell, cluster: FakeCluster, here: Path) -> None:
    cluster.snapshot = encode([bytes(3_000_000)])
    (here / "a.snap").write_bytes(cluster.snapshot)
    assert refused(manager("swarmpy swarm snapshot restore a.snap")) == (
        "This node is already part of a swarm: use `swarmpy swarm leave` to leave it before joining another"
    )
    cluster.info.cluster_id = ""
    outcome = manager("swarmpy swarm snapshot restore --advertise-addr 10.0.0.1:2377 a.snap")
    assert outcome == CommandResult(
        "Swarm restored: current node (node100000000000000000000) is now its manager, at 10.0.0.1:2377.\n\n"
        "- kept: this\n- not kept: that\n",
        "",
        0,
    )


def test_force_new_cluster(manager: Shell) -> None:
    assert manager("swarmpy swarm init --force-new-cluster") == CommandResult(
        "Swarm reinitialized: current node (node100000000000000000000) is now its only manager.\n\n"
        "- kept: this\n- given up: that\n",
        "",
        0,
    )
    outcome = manager("swarmpy swarm init --force-new-cluster --task-history-limit 3")
    assert (outcome.status, outcome.err) == (
        2,
        "Error: --force-new-cluster keeps the swarm's settings: it can only be combined with --host, "
        "--advertise-addr and --listen-addr (see 'swarmpy swarm init --help')\n",
    )
