"""The state directory, the settings and small pure parts of the supervisor."""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

from swarmpy.daemon.child import BACKOFF_INITIAL_S, BACKOFF_MAX_S, BACKOFF_RESET_S, next_delay_s
from swarmpy.daemon.main import default_state_dir, parse
from swarmpy.daemon.node_address import address_family, canonical_address, check_address
from swarmpy.daemon.orphans import MAX_RECORDS, OrphanedTaskExitLog
from swarmpy.daemon.settings import (
    CONTAINER_SHUTDOWN,
    CONTAINERD,
    PROCESSES,
    Settings,
    child_commands,
    child_environment,
    from_argv,
)
from swarmpy.daemon.state import StartupError, open_state, write_atomically, write_in_place
from swarmpy.linux.proc import Stat, format_status


def test_backoff_doubles_to_its_limit_and_resets_after_uptime() -> None:
    delays, last_s = [], 0.0
    for _ in range(8):
        last_s = next_delay_s(last_s, lived_s=0.0)
        delays.append(last_s)
    assert delays == [0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 5.0, 5.0]
    assert next_delay_s(BACKOFF_MAX_S, lived_s=BACKOFF_RESET_S) == BACKOFF_INITIAL_S
    assert next_delay_s(BACKOFF_MAX_S, lived_s=BACKOFF_RESET_S - 0.1) == BACKOFF_MAX_S


def test_state_directory_is_created_locked_and_written(tmp_path: Path) -> None:
    path = tmp_path / "a" / "b"
    state = open_state(str(path))
    assert path.stat().st_mode & 0o777 == (0o711 if os.geteuid() == 0 else 0o700)
    assert (path / "lock").read_text().strip() == f"{os.getpid()}"
    with pytest.raises(StartupError, match=f"in use by another swarmpyd, pid {os.getpid()}"):
        open_state(str(path))
    state.write_node({"version": 1, "addr": "127.0.0.1"})
    (path / "run" / "old.sock").touch()
    (path / "run" / "containerd" / "io.containerd.runtime.v2.task").mkdir(parents=True)
    (path / "run" / "containerd" / "io.containerd.runtime.v2.task" / "address").symlink_to(path / "lock")
    state.clear_run_directory()
    assert list((path / "run").iterdir()) == []
    assert (path / "lock").exists(), "no link is followed"
    state.close()
    again = open_state(str(path))
    assert again.node == {"version": 1, "addr": "127.0.0.1"}
    again.close()


def test_lock_held_by_a_killed_daemons_child_is_waited_for(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A forked child has the lock of its parent until it has become another program."""
    former = open_state(str(tmp_path))
    (tmp_path / "lock").write_text("4194305\n")  # no pid is as high
    looks = []

    def wait(_pause_s: float) -> None:
        looks.append("locked")
        if len(looks) == 3:
            former.close()

    monkeypatch.setattr("swarmpy.daemon.state.time.sleep", wait)
    open_state(str(tmp_path)).close()
    assert len(looks) == 3


def test_failed_atomic_write_keeps_the_old_content(tmp_path: Path) -> None:
    path = tmp_path / "file"
    write_atomically(str(path), b"old", sync=True)
    (tmp_path / "file.new").mkdir()  # in the way
    with pytest.raises(OSError, match="directory"):
        write_atomically(str(path), b"new", sync=True)
    assert path.read_bytes() == b"old"


def test_unchanged_content_is_not_rewritten(tmp_path: Path) -> None:
    path = tmp_path / "containerd.toml"
    write_atomically(str(path), b"same", sync=False)
    (tmp_path / "containerd.toml.new").mkdir()  # in the way, as a full disk is
    write_atomically(str(path), b"same", sync=False)
    with pytest.raises(OSError, match="directory"):
        write_atomically(str(path), b"other", sync=False)


def test_in_place_write_keeps_the_file_size(tmp_path: Path) -> None:
    path = tmp_path / "worker.pid"
    write_in_place(str(path), b'{"pid":100000}')
    inode, size = path.stat().st_ino, path.stat().st_size
    write_in_place(str(path), b'{"pid":1}')
    assert json.loads(path.read_text()) == {"pid": 1}
    assert (path.stat().st_ino, path.stat().st_size) == (inode, size)
    write_in_place(str(path), json.dumps({"argv": "x" * 5000}).encode())
    write_in_place(str(path), b"{}")
    assert json.loads(path.read_text()) == {}


@pytest.mark.parametrize(
    ("text", "same"), [("127.0.0.1", "127.0.0.1"), ("::1", "::1"), ("0:0:0:0:0:0:0:1", "::1"), ("web", "web")]
)
def test_addresses_are_canonicalized(text: str, same: str) -> None:
    assert canonical_address(text) == same


def test_addresses_are_checked() -> None:
    assert address_family("1.2.3") is None
    assert check_address("--addr", "127.0.0.9") == "127.0.0.9"
    for wrong in ("localhost", "", "1.2.3.4.5", "127.0.0.1\0", "0.0.0.0", "::", "192.0.2.1"):
        with pytest.raises(StartupError, match="--addr"):
            check_address("--addr", wrong)


def test_settings_round_trip_through_argv() -> None:
    settings = Settings(
        "/a=b/c d", addr="::1", data_addr="127.0.0.2", stop_tasks=True, processes="/p", allow_devices='["/a=b"]'
    )
    again = from_argv(settings.to_argv())
    assert [getattr(again, name) for name in Settings.__slots__] == [
        getattr(settings, name) for name in Settings.__slots__
    ]
    assert from_argv(Settings("/x").to_argv()).stop_tasks is False


def test_command_line_is_parsed() -> None:
    environment = {"SWARMPY_STATE_DIR": "/somewhere"}
    assert parse([], environment, root=True).state_dir == "/somewhere"
    assert parse(["--state-dir", "/x"], environment, root=True).state_dir == "/x"
    assert default_state_dir({}, root=True) == "/var/lib/swarmpy"
    assert default_state_dir({"HOME": "/home/a"}, root=False).endswith("/swarmpy")
    for wrong in (["--nosuch"], ["--allow-device", "fuse"]):
        with pytest.raises(SystemExit) as caught:
            parse(wrong, environment, root=True)
        assert caught.value.code == 2


def test_container_permissions_come_from_flags_or_node_toml(tmp_path: Path) -> None:
    (tmp_path / "node.toml").write_text('[containers]\nallow-devices = ["/dev/dri/"]\n')
    where = ["--state-dir", str(tmp_path)]
    found = parse(where, {}, root=True)
    assert (found.allow_privileged, found.allow_devices) == (False, '["/dev/dri"]')
    found = parse([*where, "--allow-privileged", "--allow-device", "/dev/a", "--allow-device", "/dev/b"], {}, root=True)
    assert (found.allow_privileged, found.allow_devices) == (True, '["/dev/a", "/dev/b"]')


def test_child_command_table(tmp_path: Path) -> None:
    table = child_commands("")
    assert set(table) == {*PROCESSES, CONTAINER_SHUTDOWN} - {CONTAINERD}
    assert Path(table["taskhost"][-1]).is_file()
    replaced = tmp_path / "table.json"
    replaced.write_text(json.dumps({"worker": ["w"]}))
    assert child_commands(str(replaced)) == {**table, "worker": ["w"]}
    replaced.write_text(json.dumps({"init": ["w"]}))
    with pytest.raises(StartupError, match="taskhost, dataplane, worker, manager"):
        child_commands(str(replaced))
    assert child_environment({"A": "1", "NOTIFY_SOCKET": "/x"}) == {"A": "1"}


@pytest.mark.slow
def test_orphan_records_are_bounded_and_persisted(tmp_path: Path) -> None:
    path = tmp_path / "exits"
    orphans = OrphanedTaskExitLog(str(path))
    for pid in range(1, 2 * MAX_RECORDS + 3):
        orphans.add(pid, pid * 10, 0, 1.0)
    assert len(orphans.find(None)) == MAX_RECORDS
    assert len(path.read_text().splitlines()) < 2 * MAX_RECORDS
    orphans.add(5, 50, 7 << 8, 2.0)
    with path.open("ab") as file:
        file.write(b'{"torn')
    again = OrphanedTaskExitLog(str(path))
    assert len(again.find(None)) == MAX_RECORDS
    assert again.find({5}) == [{"pid": 5, "start_time": 50, "status": 7 << 8, "at": 2.0}]
    assert again.find({1}) == []


def test_stat_is_parsed_with_any_command_name() -> None:
    rest = " ".join(str(n) for n in range(4, 53))
    stat = Stat(f"12 (a) R 1 (b)) Z {rest}")
    assert (stat.zombie, stat.parent, stat.group, stat.session) == (True, 4, 5, 6)
    assert (stat.start_time, stat.exit_status) == (22, 52)


def test_wait_statuses_are_formatted() -> None:
    assert format_status(None) == "exited, status unknown"
    assert format_status(7 << 8) == "exited with status 7"
    assert format_status(9) == "killed by SIGKILL"
    assert format_status(40) == "killed by 40"
