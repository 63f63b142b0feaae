from __future__ import annotations

import errno
import os
from pathlib import Path

import pytest

from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.worker.logs.file import LogFile, LogOptions, log_options
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.layouts import JSON, LOCAL, LogFileFormat
from swarmpy.worker.logs.reader import LogCursor
from tests.support.clock import FakeClock


def texts(directory: Path, **options: object) -> list[str]:
    with LogCursor(directory, **options) as cursor:  # type: ignore[arg-type]  # keywords of the tests
        found = []
        while (lines := cursor.read()) is not None:
            found += [line.data.decode() for line in lines]
        return found


class DirectLog(LogFile):
    """A log file that is written at once, without a buffer or a thread."""

    def __init__(self, directory: Path, options: LogOptions, clock: FakeClock) -> None:
        super().__init__(directory, options)
        self._clock = clock

    def append(self, stream: Stream, pieces: list[bytes]) -> None:
        self.write(self.encode(self._clock.now(), stream, pieces))

    def close(self) -> None:
        self.write((), closes=True)


def sizes(directory: Path) -> dict[str, int]:
    """Return the size of each log file, the oldest first."""
    return {p.name: p.stat().st_size for p in sorted(directory.iterdir(), key=lambda p: (len(p.name), p.name))[::-1]}


def test_files_are_rotated_by_size_and_bounded_in_number(tmp_path: Path) -> None:
    log = DirectLog(tmp_path, LogOptions(max_size_bytes=200, max_files=3), FakeClock())
    for number in range(100):
        log.append(Stream.STDOUT, [f"line {number}\n".encode()])
    log.close()
    assert list(sizes(tmp_path)) == ["json.log.2", "json.log.1", "json.log"]
    assert max(sizes(tmp_path).values()) <= 200
    kept = texts(tmp_path)
    assert kept == [f"line {n}\n" for n in range(100 - len(kept), 100)]


def test_many_short_lines_at_once_are_spread_over_files(tmp_path: Path) -> None:
    log = DirectLog(tmp_path, LogOptions(max_size_bytes=1000, max_files=4), FakeClock())
    log.append(Stream.STDOUT, [b"%d\n" % n for n in range(200)])
    log.close()
    assert max(sizes(tmp_path).values()) <= 1000
    kept = [int(text) for text in texts(tmp_path)]
    assert len(kept) > 20
    assert kept == list(range(200 - len(kept), 200))


def test_single_file_is_restarted_on_rotation(tmp_path: Path) -> None:
    log = DirectLog(tmp_path, LogOptions(max_size_bytes=100, max_files=1), FakeClock())
    for number in range(10):
        log.append(Stream.STDOUT, [f"line {number}\n".encode()])
    log.close()
    assert list(sizes(tmp_path)) == ["json.log"]
    assert texts(tmp_path)[-1] == "line 9\n"


OK = b'{"log":"ok\\n","stream":"stdout","time":"2026-07-25T17:20:00.250000000Z"}\n'


@pytest.mark.parametrize(
    ("layout", "left"), [(LOCAL, b"2026-07-25T17:20:00.250000Z stdout F ok\n2026-07"), (JSON, OK + b'{"log":"ha')]
)
def test_partial_line_from_a_killed_worker_is_terminated(tmp_path: Path, layout: LogFileFormat, left: bytes) -> None:
    (tmp_path / layout.file_name).write_bytes(left)
    log = DirectLog(tmp_path, LogOptions(layout=layout), FakeClock())
    log.append(Stream.STDOUT, [b"next\n"])
    log.close()
    assert texts(tmp_path) == ["ok\n", "next\n"]


def test_log_of_an_older_release_is_read_first(tmp_path: Path) -> None:
    (tmp_path / "task.log").write_bytes(b"2026-07-25T17:20:00.250000Z stdout F ok\n")
    log = DirectLog(tmp_path, LogOptions(), FakeClock())
    log.append(Stream.STDOUT, [b"next\n"])
    log.close()
    assert texts(tmp_path) == ["ok\n", "next\n"]
    assert texts(tmp_path, tail=2) == ["ok\n", "next\n"]


def test_full_disk_drops_lines_and_logs_the_count(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = DirectLog(tmp_path, LogOptions(), FakeClock())
    log.append(Stream.STDOUT, [b"before\n"])
    write = os.write

    def full(descriptor: int, data: bytes) -> int:
        if b"lost too" in data:
            raise OSError(errno.ENOSPC, "No space left on device")
        return write(descriptor, data[:10])

    with monkeypatch.context() as patch:
        patch.setattr(os, "write", full)
        log.append(Stream.STDOUT, [b"lost\n"])
        log.append(Stream.STDOUT, [b"lost too\n"])
    log.append(Stream.STDOUT, [b"after\n"])
    log.close()
    assert log.dropped_lines == 2
    assert texts(tmp_path) == [
        "before\n",
        "[swarmpy: 2 lines were dropped here: no space left on the node's disk]\n",
        "after\n",
    ]


def test_failure_to_terminate_a_partial_line_keeps_the_log(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "json.log").write_bytes(OK + b'{"log":"ha')
    log = DirectLog(tmp_path, LogOptions(), FakeClock())
    write, room = os.write, [0, 1, 10]

    def scarce(descriptor: int, data: bytes) -> int:
        if not (taken := room.pop(0)):
            raise OSError(errno.ENOSPC, "No space left on device")
        return write(descriptor, data[:taken])

    with monkeypatch.context() as patch:
        patch.setattr(os, "write", scarce)
        log.append(Stream.STDOUT, [b"lost\n"])
        log.append(Stream.STDOUT, [b"lost too\n"])
    log.append(Stream.STDOUT, [b"after\n"])
    log.close()
    kept = texts(tmp_path)
    assert (kept[0], kept[-1], log.dropped_lines) == ("ok\n", "after\n", 2)


def test_a_log_may_be_switched_off(tmp_path: Path) -> None:
    log = DirectLog(tmp_path, log_options(LogDriver(name="none")), FakeClock())
    log.append(Stream.STDERR, [b"boom\n"])
    log.close()
    assert sizes(tmp_path) == {}


GELF = {"gelf-address": "udp://127.0.0.1:12201", "cache-max-size": "1m"}


def test_options_are_read_as_docker_reads_them() -> None:
    assert log_options(LogDriver()) == LogOptions(10 << 20, 3)
    options = LogDriver(name="json-file", options={"max-size": "1m", "max-file": "5"})
    assert log_options(options) == LogOptions(1 << 20, 5)
    assert log_options(LogDriver(name="local")).layout is LOCAL
    assert log_options(LogDriver(name="gelf", options=GELF)) == LogOptions(1 << 20, 3)
    assert not log_options(LogDriver(name="fluentd", options={"cache-disabled": "true"})).keep
    for driver, reason in (
        (LogDriver(name="splunk"), "the log driver 'splunk' is not supported"),
        (LogDriver(name="gelf"), "the log options must include gelf-address"),
        (LogDriver(options={"compress": "x"}), "the log option compress is not an option of the json-file log driver"),
        (LogDriver(options={"max-size": "big"}), "max-size 'big' is not a size"),
    ):
        with pytest.raises(SwarmError, match=reason):
            log_options(driver)
