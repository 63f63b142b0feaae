"""The node capabilities and programs that a task requires, and the messages for missing capabilities."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from types import MappingProxyType
from typing import Final, NamedTuple

from swarmpy.model.cluster.host_programs import ProgramFault, ProgramUse, faults_for
from swarmpy.model.cluster.node import DEVICE_PREFIX, LATEST, RUNC, RUNTIME_PREFIX, VOLUME_DRIVER_PREFIX, Capability
from swarmpy.model.networking.network import HOST, PREDEFINED, NetworkSpec
from swarmpy.model.spec.kernel import MEMORY_CGROUP_FIX
from swarmpy.model.spec.service_spec import EXPLICIT_ROOT, Isolation, TaskSpec
from swarmpy.model.states import NamespaceMode, Runtime

_DISPLAY_NAMES: Final = {VOLUME_DRIVER_PREFIX: "volume driver", RUNTIME_PREFIX: "runtime"}
"""Display names of the capabilities that carry a name, by prefix."""
_WARNINGS: Final[Mapping[str, str]] = {
    Capability.CONTAINER: (
        "no node runs containers, so the tasks will wait: run swarmpyd as root (`swarmpy info` shows what a node "
        "lacks), or run a plain program with --process"
    ),
    Capability.LIMIT_MEMORY: (
        "no node can limit memory, so the tasks will wait: remove the limit, or run swarmpyd as root with the memory "
        f"cgroup. If that is off, {MEMORY_CGROUP_FIX}"
    ),
}
"""The warnings for missing capabilities that have a known fix."""


class Permission(NamedTuple):
    """A permission that a node's administrator grants: its description, and its line in node.toml's [containers]."""

    thing: str
    setting: str


def network_capability(network: NetworkSpec) -> str:
    """Return the extra node capability that a network requires, or "" if it requires none."""
    if network.is_encrypted:
        return Capability.ENCRYPTION
    return Capability.MACVLAN if network.is_lan else ""


def needed_capabilities(task: TaskSpec, networks: Mapping[str, str] = MappingProxyType({})) -> tuple[str, ...]:
    """Return the capabilities and permissions that a node needs to run this task and enforce its limits.

    Args:
        networks: the result of `network_capability` by network id; networks that need nothing are omitted.
    """
    needed: list[str] = [Capability.PROCESS if task.runtime is Runtime.PROCESS else Capability.CONTAINER]
    if task.limits.memory_bytes:
        needed.append(Capability.LIMIT_MEMORY)
    if task.limits.nano_cpus:
        needed.append(Capability.LIMIT_CPU)
    if task.limits.pids:
        needed.append(Capability.LIMIT_PIDS)
    files = (*task.container.secrets, *task.container.configs)
    if task.container.user or any(file.uid not in ("0", EXPLICIT_ROOT) or file.gid != "0" for file in files):
        needed.append(Capability.SWITCH_USER)
    if _needs_network_capability(task):
        needed.append(Capability.NETWORK)
    needed += dict.fromkeys(networks[joined.target] for joined in task.networks if joined.target in networks)
    needed += needed_permissions(task.container.isolation)
    if task.container.isolation.runtime not in ("", RUNC):
        needed.append(f"{RUNTIME_PREFIX}{task.container.isolation.runtime}")
    needed += sorted({f"{VOLUME_DRIVER_PREFIX}{mount.driver}" for mount in task.container.mounts if mount.driver})
    return tuple(needed)


def program_uses(task: TaskSpec) -> tuple[str, ...]:
    """Return the `ProgramUse` values that must work on a node for a task to start there."""
    if task.runtime is Runtime.PROCESS:
        return (ProgramUse.DISK,)
    init = (ProgramUse.INIT,) if task.container.init else ()
    return (ProgramUse.DISK, ProgramUse.CONTAINERS, runtime_use(task), *init)


def runtime_use(task: TaskSpec) -> str:
    """Return the `ProgramUse` value of the OCI runtime that starts a task's container and runs commands in it."""
    return f"{RUNTIME_PREFIX}{task.container.isolation.runtime}"


def blocking_faults(faults: Iterable[ProgramFault], task: TaskSpec) -> list[ProgramFault]:
    """Return the program faults that keep a node from starting a task."""
    return faults_for(faults, program_uses(task))


def evicting_faults(faults: Iterable[ProgramFault], task: TaskSpec) -> list[ProgramFault]:
    """Return the faults that also harm a task that is already running, so that it is better off on another node."""
    return faults_for(blocking_faults(faults, task), (ProgramUse.DISK, ProgramUse.SUPERVISION))


def needed_permissions(isolation: Isolation) -> tuple[str, ...]:
    """Return the permissions that the node's administrator must grant explicitly for these isolation settings.

    Custom or disabled seccomp and AppArmor profiles need none: a container is still confined by its capabilities,
    namespaces and device rules.
    """
    shared = (isolation.pid, isolation.ipc, isolation.uts, isolation.cgroup)
    if isolation.privileged or isolation.device_rules or NamespaceMode.HOST in shared:
        return (Capability.PRIVILEGED,)
    return tuple(f"{DEVICE_PREFIX}{device.source}" for device in isolation.devices)


def provides(capabilities: Collection[str], needed: str) -> bool:
    """Return whether a node's capabilities satisfy the needed one.

    Allowing privileged containers allows all devices, and allowing a directory allows the devices below it.
    """
    if needed in capabilities:
        return True
    if needed.startswith(VOLUME_DRIVER_PREFIX):
        return needed.removesuffix(LATEST) in capabilities
    if not needed.startswith(DEVICE_PREFIX):
        return False
    return Capability.PRIVILEGED in capabilities or any(
        needed.startswith(f"{capability.rstrip('/')}/")
        for capability in capabilities
        if capability.startswith(DEVICE_PREFIX)
    )


def required_permission(needed: str) -> Permission | None:
    """Return the administrator's permission that a capability depends on, or None if it needs none."""
    if needed == Capability.PRIVILEGED:
        return Permission("privileged containers and host namespaces", "allow-privileged = true")
    if needed.startswith(DEVICE_PREFIX):
        path = needed.removeprefix(DEVICE_PREFIX)
        return Permission(f"containers with {path}", f'allow-devices = ["{path}"]')
    return None


def explain_missing_capabilities(needed: Iterable[str], capabilities: Collection[str]) -> str:
    """Return why a node with these capabilities cannot meet the needs, or "" if it can."""
    absent = [need for need in needed if need not in capabilities]  # fast path: usually empty
    if not absent:
        return ""
    missing = [need for need in absent if not provides(capabilities, need)]
    if unsupported := [need for need in missing if required_permission(need) is None]:
        others = [need for need in unsupported if not _display_name(need)]
        return f"no capability {', '.join(others)}" if others else f"no {', '.join(map(_display_name, unsupported))}"
    not_allowed = [required.thing for need in missing if (required := required_permission(need)) is not None]
    return f"{', '.join(not_allowed)} not allowed by node.toml" if not_allowed else ""


def missing_capability_warning(needed: str) -> str:
    """Return the warning for a user whose service needs a capability that no node has."""
    if needed in _WARNINGS:
        return _WARNINGS[needed]
    if display_name := _display_name(needed):
        return f"no node has the {display_name}: the tasks will wait until one does"
    required = required_permission(needed)
    if required is None:
        return f"no node can provide {needed}: the tasks will wait until a capable node joins"
    return (
        f"no node allows {required.thing}: the tasks will wait until one does"
        f" ({required.setting} in [containers] of its node.toml)"
    )


def _display_name(needed: str) -> str:
    """Return the display name of a named capability, such as `runtime nvidia`, or "" for other capabilities."""
    return next((f"{noun} {needed.removeprefix(p)}" for p, noun in _DISPLAY_NAMES.items() if needed.startswith(p)), "")


def _needs_network_capability(task: TaskSpec) -> bool:
    """Return whether a task joins a network that needs a node with `Capability.NETWORK`.

    Predefined networks do not need it for a container, since the container runtime provides them. For a plain process,
    only the host network is exempt.
    """
    given = (HOST,) if task.runtime is Runtime.PROCESS else PREDEFINED
    return any(joined.target not in given for joined in task.networks)
