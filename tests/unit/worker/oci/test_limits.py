"""Resource limits in the OCI spec."""

from __future__ import annotations

from swarmpy.model.spec.container import HostConfig
from swarmpy.model.spec.service_spec import Resources, TaskSpec
from swarmpy.worker.oci.inputs import NodeContainerFeatures
from swarmpy.worker.oci.limits import build_resources

MB = 1024 * 1024
TASK = TaskSpec(limits=Resources(memory_bytes=64 * MB, nano_cpus=10**9), reservations=Resources(memory_bytes=32 * MB))
HOST_CONFIG = HostConfig(cpu_shares=512, cpus="0", swap_bytes=-1, swappiness=0, no_oom_kill=True, blkio_weight=300)


def test_host_config_limits_are_merged_with_service_limits() -> None:
    found = build_resources(TASK, NodeContainerFeatures(arch="amd64"), (), HOST_CONFIG)
    assert found["cpu"] == {"period": 100_000, "quota": 100_000, "shares": 512, "cpus": "0"}
    memory = {"limit": 64 * MB, "swap": -1, "reservation": 32 * MB, "swappiness": 0, "disableOOMKiller": True}
    assert found["memory"] == memory
    assert found["blockIO"] == {"weight": 300}


def test_default_swap_equals_the_memory_limit_as_in_docker() -> None:
    assert build_resources(TASK, NodeContainerFeatures(arch="amd64"))["memory"]["swap"] == 128 * MB


def test_cpu_shares_are_clamped_to_the_range_of_the_kernel() -> None:
    for asked, given in ((1, 2), (10**9, 262_144)):
        assert (
            build_resources(TASK, NodeContainerFeatures(arch="amd64"), (), HostConfig(cpu_shares=asked))["cpu"][
                "shares"
            ]
            == given
        )


def test_limits_unsupported_by_cgroups_are_omitted() -> None:
    unsupported_limits = frozenset({"blkio_weight", "swappiness", "no_oom_kill", "cpus"})
    found = build_resources(
        TASK, NodeContainerFeatures(arch="amd64", unsupported_limits=unsupported_limits), (), HOST_CONFIG
    )
    assert "blockIO" not in found
    assert found["cpu"] == {"period": 100_000, "quota": 100_000, "shares": 512}
    assert "swappiness" not in found["memory"]


def test_reservations_are_omitted_without_their_cgroups() -> None:
    features = NodeContainerFeatures(arch="arm64", unsupported_limits=frozenset({"reservation", "cpu_shares"}))
    task = TaskSpec(reservations=Resources(memory_bytes=32 * MB, nano_cpus=10**9))
    assert list(build_resources(task, features)) == ["devices"]
