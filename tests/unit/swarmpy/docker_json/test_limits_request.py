"""Container limits in Engine API requests, updates and documents."""

from __future__ import annotations

import pytest

from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.limits_request import limit_warnings, limits_document, with_limits
from swarmpy.errors import SwarmError
from swarmpy.model.spec.container import ContainerConfig, HostConfig
from swarmpy.model.spec.service_spec import Resources, TaskSpec

MB = 1024 * 1024
ASKED = {
    "Memory": 64 * MB,
    "MemorySwap": 128 * MB,
    "MemoryReservation": 32 * MB,
    "MemorySwappiness": 0,
    "CpuShares": 512,
    "CpuPeriod": 50_000,
    "CpuQuota": 25_000,
    "CpusetCpus": "0-1",
    "PidsLimit": 50,
    "BlkioWeight": 300,
}


def test_limits_round_trip() -> None:
    config = with_limits(ContainerConfig(task=TaskSpec()), JsonObject(ASKED))
    assert config.task.limits == Resources(memory_bytes=64 * MB, pids=50)
    assert config.host_config.swappiness == 0
    shown = limits_document(config)
    assert {name: shown[name] for name in ASKED} == ASKED


def test_update_keeps_other_limits() -> None:
    config = with_limits(ContainerConfig(task=TaskSpec(), fitting=HostConfig(pid_of="db")), JsonObject(ASKED))
    changed = with_limits(config, JsonObject({"CpuShares": 100, "Memory": 0, "RestartPolicy": {"Name": ""}}))
    assert limits_document(changed) == limits_document(config) | {"CpuShares": 100}
    assert changed.fitting.pid_of == "db"


def test_non_positive_pids_limit_removes_the_limit() -> None:
    config = with_limits(ContainerConfig(task=TaskSpec()), JsonObject(ASKED))
    for none in (0, -1):
        assert with_limits(config, JsonObject({"PidsLimit": none})).task.limits.pids == 0
    assert with_limits(config, JsonObject({"PidsLimit": None})).task.limits.pids == 50


@pytest.mark.parametrize(
    ("asked", "sentence"),
    [
        ({"Memory": MB}, "Minimum memory limit allowed is 6MB"),
        ({"Memory": 8 * MB, "MemoryReservation": 9 * MB}, "can not be less than memory reservation"),
        ({"MemorySwap": 8 * MB}, "always set the Memory limit"),
        ({"Memory": 8 * MB, "MemorySwap": 7 * MB}, "should be larger than memory limit"),
        ({"NanoCpus": 10**9, "CpuQuota": 1000}, "Conflicting options"),
        ({"CpuShares": -1}, "must be a positive integer"),
        ({"Memory": float("inf")}, "is not an integer"),
        ({"Memory": "--1"}, "is not an integer"),
        ({"CpuQuota": 10}, "quota can not be less than 1ms"),
        ({"CpuPeriod": 10}, "period can not be less than 1ms"),
        ({"CpusetCpus": "a-b"}, "Invalid value a-b for cpuset cpus"),
        ({"BlkioWeight": 5}, "from 10 to 1000"),
        ({"MemorySwappiness": 101}, "range is 0-100"),
    ],
)
def test_invalid_limits_are_rejected_with_docker_messages(asked: dict[str, int | str], sentence: str) -> None:
    with pytest.raises(SwarmError, match=sentence):
        with_limits(ContainerConfig(task=TaskSpec()), JsonObject(asked))


def test_unsupported_limits_warn_only_if_requested() -> None:
    (warning,) = limit_warnings(JsonObject(ASKED), {"blkio_weight", "no_oom_kill"})
    assert "does not support Block I/O weight" in warning
    assert limit_warnings(JsonObject({"MemorySwappiness": -1}), {"swappiness"}) == ()
