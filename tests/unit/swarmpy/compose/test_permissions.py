"""Privileges that no node allows are dropped from a stack's services."""

from __future__ import annotations

import msgspec
import pytest

from swarmpy.compose.permissions import drop_denied
from swarmpy.model.spec.service_spec import ContainerSpec, DeviceMapping, Isolation, ServiceSpec, TaskSpec
from swarmpy.model.states import NamespaceMode

MIB = 1 << 20
FUSE, KMSG = DeviceMapping("/dev/fuse", "/dev/fuse"), DeviceMapping("/dev/kmsg", "/dev/kmsg")
WISHES = Isolation(privileged=True, devices=(FUSE, KMSG), pid=NamespaceMode.HOST, shm_bytes=MIB)


def spec(isolation: Isolation) -> ServiceSpec:
    return ServiceSpec(name="s_a", task=TaskSpec(container=ContainerSpec(image="x", isolation=isolation)))


@pytest.mark.parametrize(
    ("nodes", "left", "dropped"),
    [
        ([("privileged",)], WISHES, ()),
        (
            [("container",), ("device:/dev/fuse",)],
            Isolation(devices=(FUSE,), shm_bytes=MIB),
            ("privileged", "device:/dev/kmsg"),
        ),
        ([], Isolation(shm_bytes=MIB), ("privileged", "device:/dev/fuse", "device:/dev/kmsg")),
    ],
)
def test_privileges_that_no_node_allows_are_dropped(
    nodes: list[tuple[str, ...]], left: Isolation, dropped: tuple[str, ...]
) -> None:
    assert drop_denied(spec(WISHES), nodes) == (spec(left), dropped)


def test_unprivileged_spec_is_unchanged() -> None:
    plain = spec(msgspec.structs.replace(WISHES, privileged=False, devices=(), pid=NamespaceMode.DEFAULT))
    assert drop_denied(plain, []) == (plain, ())
