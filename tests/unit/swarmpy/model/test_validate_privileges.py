"""Tests of the validation of devices, privileges, security options and namespace modes."""

from __future__ import annotations

from typing import Any

import pytest

from swarmpy.model.spec.seccomp import MAX_PROFILE_BYTES
from swarmpy.model.spec.service_spec import ContainerSpec, DeviceMapping, Isolation
from swarmpy.model.states import NamespaceMode, Runtime
from swarmpy.model.validate.container import check_container

HOST, NONE = NamespaceMode.HOST, NamespaceMode.NONE
FUSE = DeviceMapping(source="/dev/fuse")


def problems(isolation: Isolation, runtime: Runtime = Runtime.CONTAINER, **fields: Any) -> dict[str, str]:
    program = {"image": "web"} if runtime is Runtime.CONTAINER else {"command": ("web",)}
    container = ContainerSpec(**{**program, **fields}, isolation=isolation)
    found = check_container("c", container, runtime, ())
    return {problem.path.removeprefix("c.isolation."): problem.message for problem in found}


@pytest.mark.parametrize(
    "isolation",
    [
        Isolation(),
        Isolation(privileged=True, devices=(FUSE, DeviceMapping(source="/dev/fuse", target="/dev/f", access="mr"))),
        Isolation(device_rules=("c 10:229 rwm", "b *:* m", "a *:* rwm"), shm_bytes=1),
        Isolation(seccomp="unconfined", apparmor="unconfined", no_new_privileges=True),
        Isolation(seccomp='{"defaultAction": "SCMP_ACT_ALLOW"}', apparmor="/usr/bin/x//y"),
        Isolation(pid=HOST, ipc=NONE, uts=HOST, cgroup=NamespaceMode.PRIVATE),
    ],
)
def test_valid_settings_are_accepted(isolation: Isolation) -> None:
    assert problems(isolation) == {}


@pytest.mark.parametrize(
    ("isolation", "path"),
    [
        (Isolation(devices=(DeviceMapping(source="fuse"),)), "devices[0].source"),
        (Isolation(devices=(DeviceMapping(source=""),)), "devices[0].source"),
        (Isolation(devices=(DeviceMapping(source="/dev/x/../fuse"),)), "devices[0].source"),
        (Isolation(devices=(DeviceMapping(source="//dev/fuse"),)), "devices[0].source"),
        (Isolation(devices=(DeviceMapping(source="/dev/fuse", target="f"),)), "devices[0].target"),
        (Isolation(devices=(DeviceMapping(source="/dev/fuse", access="rr"),)), "devices[0].access"),
        (Isolation(devices=(DeviceMapping(source="/dev/fuse", access=""),)), "devices[0].access"),
        (Isolation(devices=(FUSE, DeviceMapping(source="/dev/x", target="/dev/fuse"))), "devices[1].target"),
        (Isolation(device_rules=("c 10:229",)), "device_rules[0]"),
        (Isolation(device_rules=("a 10:229 r",)), "device_rules[0]"),
        (Isolation(seccomp="{}"), "seccomp"),
        (Isolation(seccomp='{"defaultAction": "SCMP_ACT_ALLOW"}' + " " * MAX_PROFILE_BYTES), "seccomp"),
        (Isolation(apparmor="a b"), "apparmor"),
        (Isolation(shm_bytes=-1), "shm_bytes"),
        (Isolation(shm_bytes=1, ipc=HOST), "shm_bytes"),
        (Isolation(pid=NONE), "pid"),
    ],
)
def test_invalid_settings_are_rejected(isolation: Isolation, path: str) -> None:
    assert list(problems(isolation)) == [path]


def test_conflicts_with_host_namespaces_are_rejected() -> None:
    assert "nothing to reap" in problems(Isolation(pid=HOST), init=True)["pid"]
    assert "cannot be set in the host UTS namespace" in problems(Isolation(uts=HOST), hostname="a")["uts"]
    assert "kernel.shmmax" in problems(Isolation(ipc=HOST), sysctls={"kernel.shmmax": "1", "net.a": "1"})["ipc"]


def test_privileges_are_rejected_for_processes() -> None:
    [sentence] = problems(Isolation(privileged=True), Runtime.PROCESS).values()
    assert "not supported yet: remove it" in sentence
