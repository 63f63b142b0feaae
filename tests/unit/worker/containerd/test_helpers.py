"""Logic that needs no containerd: driver selection, the instance record, metrics, events and mounts."""

from __future__ import annotations

import json
from pathlib import Path

import grpc
import pytest
from google.protobuf.any_pb2 import Any
from google.protobuf.json_format import ParseDict
from google.protobuf.timestamp_pb2 import Timestamp

from swarmpy.errors import Code, SwarmError
from swarmpy.worker.containerd.api import events_pb2, metrics_v1_pb2, metrics_v2_pb2, task_events_pb2
from swarmpy.worker.containerd.events import decode_event
from swarmpy.worker.containerd.instance import NO_RECORD_MESSAGE, containerd_namespace, read_containerd_instance
from swarmpy.worker.containerd.storage_driver import pick_driver
from swarmpy.worker.containerd.tasks import decode_metrics
from swarmpy.worker.containerd.transport import to_error, to_unix_time
from swarmpy.worker.containerd.types import OtherEvent, TaskExit, TaskMetrics, TaskOOM
from swarmpy.worker.volume.mount_syscalls import mounts_below

WORKS = {"overlayfs": "", "native": "", "btrfs": "must be a btrfs filesystem"}


@pytest.mark.parametrize(
    ("asked", "begun", "known", "driver"),
    [
        ("", "", WORKS, "overlayfs"),
        ("", "", {**WORKS, "overlayfs": "no"}, "native"),
        ("", "", {"overlayfs": "no", "btrfs": "", "zfs": "", "native": ""}, "native"),
        ("", "btrfs", {"btrfs": ""}, "btrfs"),
        ("", "native", WORKS, "native"),
        ("native", "", WORKS, "native"),
        ("native", "native", WORKS, "native"),
        ("", "", {"devmapper": "", "native": ""}, "native"),
        ("devmapper", "", {"devmapper": ""}, "devmapper"),
    ],
)
def test_driver_precedence_is_requested_then_recorded_then_preferred(
    asked: str, begun: str, known: dict[str, str], driver: str
) -> None:
    assert pick_driver(asked, begun, known) == driver


@pytest.mark.parametrize(
    ("asked", "begun", "known", "words"),
    [
        ("native", "overlayfs", WORKS, "use the storage driver overlayfs"),
        ("btrfs", "", WORKS, "does not work on this node: must be a btrfs"),
        ("", "btrfs", WORKS, "btrfs does not work on this node"),
        ("zfs", "", WORKS, "no storage driver zfs; available: btrfs, native, overlayfs"),
        ("", "", {"overlayfs": "no kernel", "native": "no disk"}, "native: no disk; overlayfs: no kernel"),
        ("", "", {"devmapper": ""}, "no working storage driver"),
    ],
)
def test_unusable_driver_is_rejected(asked: str, begun: str, known: dict[str, str], words: str) -> None:
    with pytest.raises(SwarmError, match=words) as caught:
        pick_driver(asked, begun, known)
    assert caught.value.code is Code.FAILED_PRECONDITION


def test_containerd_record_is_read(tmp_path: Path) -> None:
    assert read_containerd_instance(tmp_path).missing == NO_RECORD_MESSAGE
    (tmp_path / "run").mkdir()
    record = tmp_path / "run" / "containerd.json"
    for wrong in ("", "[]", '{"socket": 3}', '{"socket":"","private":false,"missing":"","driver":""}'):
        record.write_text(wrong)
        found = read_containerd_instance(tmp_path)
        assert (found.socket, found.missing) == (None, NO_RECORD_MESSAGE)
    content = {"socket": "/c.sock", "private": True, "missing": "", "driver": "zfs"}
    record.write_text(json.dumps(content))
    found = read_containerd_instance(tmp_path)
    assert (found.socket, found.private, found.driver) == (Path("/c.sock"), True, "zfs")
    assert found.root == tmp_path / "containerd" / "root"
    record.write_text(json.dumps({**content, "private": False}))
    assert read_containerd_instance(tmp_path).root is None
    record.write_text(json.dumps({**content, "socket": "", "missing": "no root"}))
    assert read_containerd_instance(tmp_path).missing == "no root"


def test_namespace_is_unique_per_state_directory(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(tmp_path)
    assert containerd_namespace(tmp_path) == containerd_namespace(tmp_path / "link")
    assert containerd_namespace(tmp_path) != containerd_namespace(tmp_path / "other")
    assert len(containerd_namespace(tmp_path)) == len("swarmpy-") + 12


def test_metrics_are_decoded_for_cgroup_v1_and_v2() -> None:
    one = ParseDict(
        {
            "pids": {"current": 3, "limit": 50},
            "cpu": {
                "usage": {"total": 7000, "kernel": 2000, "user": 5000},
                "throttling": {"periods": 9, "throttled_periods": 8, "throttled_time": 6000},
            },
            "memory": {"usage": {"usage": 100, "limit": 0x7FFFFFFFFFFFF000}, "total_inactive_file": 40},
            "blkio": {
                "io_service_bytes_recursive": [
                    {"op": "Read", "value": 1},
                    {"op": "Read", "value": 2},
                    {"op": "Write", "value": 4},
                    {"op": "Total", "value": 7},
                ]
            },
            "memory_oom_control": {"oom_kill": 1},
        },
        metrics_v1_pb2.Metrics(),
    )
    two = ParseDict(
        {
            "pids": {"current": 3, "limit": 50},
            "cpu": {
                "usage_usec": 7,
                "system_usec": 2,
                "user_usec": 5,
                "nr_periods": 9,
                "nr_throttled": 8,
                "throttled_usec": 6,
            },
            "memory": {"usage": 100, "usage_limit": 0xFFFFFFFFFFFFFFFF, "inactive_file": 40},
            "io": {"usage": [{"rbytes": 1, "wbytes": 4}, {"rbytes": 2}]},
            "memory_events": {"oom_kill": 1},
        },
        metrics_v2_pb2.Metrics(),
    )
    for name, value in (("v1", one.SerializeToString()), ("v2", two.SerializeToString())):
        data = Any(type_url=f"io.containerd.cgroups.{name}.Metrics", value=value)
        assert decode_metrics("a", 1.0, data) == TaskMetrics(
            container_id="a",
            at_s=1.0,
            cpu_ns=7000,
            cpu_kernel_ns=2000,
            cpu_user_ns=5000,
            cpu_periods=9,
            throttled_periods=8,
            throttled_ns=6000,
            memory_bytes=100,
            memory_limit_bytes=0,
            memory_cache_bytes=40,
            pids=3,
            pids_limit=50,
            read_bytes=3,
            written_bytes=4,
            oom_kills=1,
        )
    assert decode_metrics("a", 1.0, Any(type_url="x")) == TaskMetrics("a", 1.0)


def test_page_cache_is_read_from_the_correct_protobuf_field() -> None:
    """Field 30 of field 4 in version 1: the one before it is what programs themselves use."""
    data = Any(type_url="io.containerd.cgroups.v1.Metrics", value=b"\x22\x06\xe8\x01\x07\xf0\x01\x28")
    assert decode_metrics("a", 1.0, data).memory_cache_bytes == 40


def test_events_are_decoded() -> None:
    ended = task_events_pb2.TaskExit(container_id="a", id="a", pid=4, exit_status=137, exited_at=Timestamp(seconds=9))
    data = Any(type_url="containerd.events.TaskExit", value=ended.SerializeToString())
    assert decode_event(events_pb2.Envelope(event=data)) == TaskExit("a", "", 4, 137, 9.0)
    ended.id = "exec"
    data = Any(type_url="types.containerd.io/containerd.events.TaskExit", value=ended.SerializeToString())
    assert decode_event(events_pb2.Envelope(event=data)) == TaskExit("a", "exec", 4, 137, 9.0)
    data = Any(type_url="containerd.events.TaskOOM", value=b"\x0a\x01a")
    assert decode_event(events_pb2.Envelope(timestamp=Timestamp(seconds=3), event=data)) == TaskOOM("a", 3.0)
    assert decode_event(events_pb2.Envelope(topic="/x")) == OtherEvent("/x", 0.0)


def test_unset_timestamp_is_zero() -> None:
    assert to_unix_time(Timestamp(seconds=-62135596800)) == 0.0
    assert to_unix_time(Timestamp(seconds=5, nanos=500_000_000)) == 5.5


def test_grpc_errors_are_translated() -> None:
    gone = to_error(grpc.StatusCode.UNAVAILABLE, "connection refused", "start x")
    assert (gone.code, gone.retryable) == (Code.UNAVAILABLE, True)
    assert str(gone) == "cannot start x: containerd is not responding (connection refused)"
    held = to_error(grpc.StatusCode.UNAVAILABLE, "ref layer locked: unavailable", "write layer")
    assert str(held) == "cannot write layer: ref layer locked: unavailable"
    assert to_error(grpc.StatusCode.UNKNOWN, "", "x").code is Code.INTERNAL
    assert to_error(grpc.StatusCode.OUT_OF_RANGE, "", "x").code is Code.OUT_OF_SEQUENCE
    assert to_error(grpc.StatusCode.DEADLINE_EXCEEDED, "", "x").retryable


@pytest.mark.parametrize(
    ("said", "code"),
    [
        ("failed to create shim task: context deadline exceeded: unknown", Code.DEADLINE_EXCEEDED),
        ("failed to create shim task: context canceled: unknown", Code.UNAVAILABLE),
        ("failed to create shim task: ttrpc: closed: unknown", Code.UNAVAILABLE),
        ("OCI runtime create failed: no such file: unknown", Code.INTERNAL),
    ],
)
def test_slow_or_dead_shim_errors_are_retryable(said: str, code: Code) -> None:
    assert to_error(grpc.StatusCode.UNKNOWN, said, "start x").code is code


def test_mounts_below_lists_only_submounts_topmost_first() -> None:
    info = (
        "1 0 8:1 / / rw - ext4 d rw\n"
        "2 1 8:1 / /s/run/a\\040b rw - overlay o rw\n"
        "3 2 8:1 / /s/run/a\\040b/proc rw - proc p rw\n"
        "4 1 8:1 / /s/runner rw - tmpfs t rw\n"
        "5 1 8:1 / /s/run rw - tmpfs t rw\n"
    )
    assert mounts_below(Path("/s/run"), info) == ["/s/run/a b/proc", "/s/run/a b"]
