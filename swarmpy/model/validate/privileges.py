"""Validation of a container's devices, privileges, security options and namespace modes."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator
from typing import Final

from swarmpy.errors import Problem, SwarmError
from swarmpy.model.spec.kernel import DOMAIN_NAME, is_ipc_sysctl
from swarmpy.model.spec.seccomp import UNCONFINED, parse_profile
from swarmpy.model.spec.service_spec import ContainerSpec, Isolation
from swarmpy.model.states import NamespaceMode, enum_name
from swarmpy.model.validate.checks import check_at_least

_ACCESS: Final = frozenset("rwm")
# Type `a` matches all devices whatever follows it, so only `a *:* rwm` is accepted.
_RULE: Final = re.compile(r"[bc] (?:\d+|\*):(?:\d+|\*) [rwm]{1,3}|a \*:\* rwm", re.ASCII)
_PROFILE_NAME: Final = re.compile(r"[!-~]+", re.ASCII)
_RUNTIME_NAME: Final = re.compile(r"[A-Za-z0-9][\w.-]*", re.ASCII)
_NAMESPACES: Final = ("pid", "ipc", "uts", "cgroup")


def check_privileges(path: str, container: ContainerSpec) -> Iterator[Problem]:
    """Check a container's `isolation` and its consistency with the other fields."""
    isolation = container.isolation
    path = f"{path}.isolation"
    yield from _check_devices(f"{path}.devices", isolation)
    for number, rule in enumerate(isolation.device_rules):
        if _RULE.fullmatch(rule) is None:
            yield Problem(
                f"{path}.device_rules[{number}]",
                f"{rule!r} is not a device cgroup rule: use one such as 'c 10:229 rwm'",
            )
    if isolation.seccomp not in ("", UNCONFINED):
        try:
            parse_profile(isolation.seccomp)
        except SwarmError as error:
            yield Problem(f"{path}.seccomp", error.message)
    if isolation.apparmor and _PROFILE_NAME.fullmatch(isolation.apparmor) is None:
        yield Problem(f"{path}.apparmor", f"{isolation.apparmor!r} is not a profile name")
    if isolation.runtime and _RUNTIME_NAME.fullmatch(isolation.runtime) is None:
        yield Problem(f"{path}.runtime", f"{isolation.runtime!r} is not a runtime name, such as nvidia")
    yield from check_at_least(f"{path}.shm_bytes", isolation.shm_bytes, 0, "0 is the default, 64 MiB")
    yield from _check_namespaces(path, container)


def _check_devices(path: str, isolation: Isolation) -> Iterator[Problem]:
    targets: set[str] = set()
    for number, device in enumerate(isolation.devices):
        at = f"{path}[{number}]"
        for field in ("source", "target"):
            device_path = getattr(device, field)
            if (device_path or field == "source") and not _is_path(device_path):
                yield Problem(f"{at}.{field}", f"{device_path!r} is not an absolute path such as /dev/fuse")
        if not device.access or not _ACCESS.issuperset(device.access) or len(set(device.access)) < len(device.access):
            yield Problem(
                f"{at}.access", f"{device.access!r} is not a valid access mode: use r, w and m, each at most once"
            )
        target = device.target or device.source
        if target in targets:
            yield Problem(f"{at}.target", f"more than one device is mapped to {target}: remove one")
        targets.add(target)


def _is_path(text: str) -> bool:
    """Return whether a path is absolute and normalized, since it is compared as text with the
    node's allowed devices.
    """
    return (
        text.startswith("/")
        and not text.startswith("//")
        and text != "/"
        and posixpath.normpath(text) == text
        and text.isprintable()
    )


def _check_namespaces(path: str, container: ContainerSpec) -> Iterator[Problem]:
    isolation = container.isolation
    for field in _NAMESPACES:
        if getattr(isolation, field) is NamespaceMode.NONE and field != "ipc":
            yield Problem(f"{path}.{field}", "none is for ipc only: use private or host")
    if isolation.pid is NamespaceMode.HOST and container.init:
        yield Problem(
            f"{path}.pid", "an init process has nothing to reap in the host PID namespace: remove init, or pid host"
        )
    if isolation.uts is NamespaceMode.HOST and container.hostname:
        yield Problem(
            f"{path}.uts",
            f"the host name {container.hostname!r} cannot be set in the host UTS namespace: remove it, or uts host",
        )
    if isolation.uts is NamespaceMode.HOST and DOMAIN_NAME in container.sysctls:
        yield Problem(f"{path}.uts", f"{DOMAIN_NAME} would be set for the whole node: remove the sysctl, or uts host")
    if isolation.shm_bytes and isolation.ipc in (NamespaceMode.HOST, NamespaceMode.NONE):
        yield Problem(f"{path}.shm_bytes", f"has no effect with ipc {enum_name(isolation.ipc)}: remove one of them")
    if isolation.ipc is NamespaceMode.HOST and (names := sorted(filter(is_ipc_sysctl, container.sysctls))):
        yield Problem(f"{path}.ipc", f"{names[0]} would be set for the whole node: remove the sysctl, or ipc host")
