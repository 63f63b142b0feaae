"""OCI runtime selection by name and node configuration."""

from __future__ import annotations

import pytest

from swarmpy.daemon.node_file import NodeConfigFile
from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import ContainerSpec, Isolation, Mount
from swarmpy.model.states import MountType
from swarmpy.worker.containerd.oci_runtimes import OciRuntime, OciRuntimes


def which(program: str) -> str | None:
    """Return the path of a program on a node that has those of NVIDIA and crun, and others by their paths."""
    here = {"nvidia-container-runtime": "/usr/bin/nvidia-container-runtime", "crun": "/usr/bin/crun"}
    return here.get(program, program if program.startswith("/") else None)


def test_runc_is_the_default() -> None:
    for file in (NodeConfigFile(), NodeConfigFile(runtime="runc")):
        runtimes = OciRuntimes(file, which)
        assert runtimes.find("") == runtimes.find("runc") == OciRuntime()
        assert runtimes.default == ""
    assert OciRuntimes(NodeConfigFile(runtimes={"runc": "/opt/runc"}), which).find("") == OciRuntime(
        program="/opt/runc"
    )


def test_configured_runtime_is_found_by_name() -> None:
    file = NodeConfigFile(runtime="crun", runtimes={"own": "/opt/own", "kata": "io.containerd.kata.v2"})
    runtimes = OciRuntimes(file, which)
    assert (
        runtimes.find(runtimes.choose(ContainerSpec())) == runtimes.find("crun") == OciRuntime(program="/usr/bin/crun")
    )
    assert runtimes.find("runc") == OciRuntime()
    assert runtimes.find("own") == OciRuntime(program="/opt/own")
    assert runtimes.find("kata") == runtimes.find("io.containerd.kata.v2") == OciRuntime("io.containerd.kata.v2")
    assert set(runtimes.capabilities) == {
        "runtime:crun",
        "runtime:nvidia",
        "runtime:own",
        "runtime:kata",
        "default-runtime:crun",
    }


def test_nvidia_runtime_needs_no_configuration() -> None:
    assert OciRuntimes(NodeConfigFile(), which).find("nvidia") == OciRuntime(
        program="/usr/bin/nvidia-container-runtime"
    )
    with pytest.raises(SwarmError, match=r"no runtime nvidia; configure its binary under \[containers.runtimes\]"):
        OciRuntimes(NodeConfigFile(), lambda _: None).find("nvidia")


def test_missing_runtime_binary_is_reported() -> None:
    with pytest.raises(
        SwarmError, match=r"runtime youki from node.toml is not installed on this node: youki not found"
    ):
        OciRuntimes(NodeConfigFile(runtime="youki"), which).find("")


@pytest.mark.parametrize(
    ("container", "name"),
    [
        (ContainerSpec(), "crun"),
        (ContainerSpec(isolation=Isolation(seccomp="unconfined")), "crun"),
        (ContainerSpec(mounts=(Mount(type=MountType.BIND, source="/dev/dri", target="/dev/dri"),)), "crun"),
        (ContainerSpec(isolation=Isolation(runtime="runc")), "runc"),
        (ContainerSpec(isolation=Isolation(seccomp="{}")), ""),
        (ContainerSpec(mounts=(Mount(type=MountType.BIND, source="/dev", target="/dev/"),)), ""),
    ],
)
def test_containers_get_the_chosen_crun_unless_they_need_runc(container: ContainerSpec, name: str) -> None:
    runtimes = OciRuntimes(NodeConfigFile(), which, chosen="crun")
    assert runtimes.choose(container) == name
    assert runtimes.find("") == OciRuntime()


def test_runc_replaces_a_chosen_crun_that_is_missing_or_overridden() -> None:
    assert OciRuntimes(NodeConfigFile(), lambda _: None, chosen="crun").choose(ContainerSpec()) == ""
    overridden = OciRuntimes(NodeConfigFile(runtime="runc"), which, chosen="crun")
    assert (overridden.choose(ContainerSpec()), "crun" in overridden.binaries) == ("", False)
