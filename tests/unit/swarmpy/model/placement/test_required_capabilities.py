"""Tests of the node capabilities and permissions that tasks require."""

from __future__ import annotations

from typing import Any

import pytest

from swarmpy.model.placement.required_capabilities import (
    explain_missing_capabilities,
    missing_capability_warning,
    needed_capabilities,
    provides,
)
from swarmpy.model.spec.service_spec import ContainerSpec, DeviceMapping, FileReference, Isolation, Mount, TaskSpec
from swarmpy.model.states import MountType, NamespaceMode, Runtime

HOST = NamespaceMode.HOST
DEVICES = (DeviceMapping(source="/dev/fuse"), DeviceMapping(source="/dev/dri/card0", target="/dev/card"))


def needs(isolation: Isolation) -> tuple[str, ...]:
    return needed_capabilities(TaskSpec(container=ContainerSpec(image="web", isolation=isolation)))


@pytest.mark.parametrize(
    ("isolation", "needed"),
    [
        (Isolation(), ()),
        (Isolation(no_new_privileges=True, seccomp="unconfined", shm_bytes=1), ()),
        (Isolation(devices=DEVICES), ("device:/dev/fuse", "device:/dev/dri/card0")),
        (Isolation(privileged=True, devices=DEVICES), ("privileged",)),
        (Isolation(device_rules=("c 1:1 r",)), ("privileged",)),
        (Isolation(pid=HOST), ("privileged",)),
        (Isolation(ipc=HOST), ("privileged",)),
        (Isolation(uts=HOST), ("privileged",)),
        (Isolation(cgroup=HOST), ("privileged",)),
        (Isolation(pid=NamespaceMode.PRIVATE, ipc=NamespaceMode.NONE), ()),
    ],
)
def test_isolation_settings_require_capabilities(isolation: Isolation, needed: tuple[str, ...]) -> None:
    assert needs(isolation) == ("container", *needed)


def test_volume_plugin_requires_a_node_with_that_driver() -> None:
    mounts = (Mount(type=MountType.VOLUME, source="a", target="/a", driver="nas"),)
    wanted = needed_capabilities(TaskSpec(container=ContainerSpec(image="web", mounts=mounts)))
    assert explain_missing_capabilities(wanted, ("container",)) == "no volume driver nas"
    assert explain_missing_capabilities(wanted, ("container", "volume-driver:nas")) == ""
    assert explain_missing_capabilities(("volume-driver:nas:latest",), ("volume-driver:nas",)) == ""
    assert (
        missing_capability_warning(wanted[-1])
        == "no node has the volume driver nas: the tasks will wait until one does"
    )


def test_custom_runtime_requires_a_node_with_that_runtime() -> None:
    wanted = needs(Isolation(runtime="nvidia"))
    assert explain_missing_capabilities(wanted, ("container",)) == "no runtime nvidia"
    assert explain_missing_capabilities(wanted, ("container", "runtime:nvidia")) == ""
    assert (
        missing_capability_warning(wanted[-1]) == "no node has the runtime nvidia: the tasks will wait until one does"
    )
    assert needs(Isolation(runtime="runc")) == ("container",)


def test_files_of_another_owner_need_a_node_that_runs_as_root() -> None:
    def needed(**fields: Any) -> tuple[str, ...]:
        container = ContainerSpec(command=("serve",), configs=(FileReference(source="a", **fields),))
        return needed_capabilities(TaskSpec(runtime=Runtime.PROCESS, container=container))

    assert needed(mode=0) == ("process",)
    assert needed(gid="5") == ("process", "switch-user")


def test_allowed_directory_covers_the_devices_below_it() -> None:
    assert provides(("device:/dev/dri",), "device:/dev/dri/card0")
    assert provides(("device:/dev/dri",), "device:/dev/dri")
    assert provides(("device:/",), "device:/dev/dri")
    assert not provides(("device:/dev/dri",), "device:/dev/drive")
    assert not provides(("device:/dev/dri/card0",), "device:/dev/dri")
    assert provides(("privileged",), "device:/dev/dri")
    assert not provides(("device:/",), "privileged")


def test_missing_capabilities_are_explained() -> None:
    wanted = needs(Isolation(devices=DEVICES))
    able = ("container",)
    assert explain_missing_capabilities(wanted, ("process",)) == "no capability container"
    assert (
        explain_missing_capabilities(wanted, (*able, "device:/dev/dri"))
        == "containers with /dev/fuse not allowed by node.toml"
    )
    assert explain_missing_capabilities(wanted, (*able, "privileged")) == ""
    assert explain_missing_capabilities(needs(Isolation(privileged=True)), able).startswith(
        "privileged containers and host namespaces not"
    )
    assert (
        missing_capability_warning("network")
        == "no node can provide network: the tasks will wait until a capable node joins"
    )
    assert '(allow-devices = ["/dev/fuse"] in [containers] of its node.toml)' in missing_capability_warning(
        "device:/dev/fuse"
    )


def test_warnings_name_the_fix_for_an_unprivileged_node_and_a_missing_cgroup() -> None:
    assert all(
        fix
        in missing_capability_warning(
            "container",
        )
        for fix in ("as root", "--process")
    )
    assert "cgroup_enable=memory" in missing_capability_warning("limit-memory")
