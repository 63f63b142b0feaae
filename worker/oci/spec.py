"""Assembly of a container's OCI runtime spec."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from swarmpy.model.kernel import ALL
from swarmpy.model.seccomp import UNCONFINED, kernel_version
from swarmpy.model.spec import ContainerSpec, Isolation, TaskSpec
from swarmpy.model.states import NamespaceMode
from swarmpy.worker.oci.capabilities import chosen, ordered
from swarmpy.worker.oci.command import argv, workdir
from swarmpy.worker.oci.facts import Bundle, NodeContainerFeatures
from swarmpy.worker.oci.image import ImageDefaults
from swarmpy.worker.oci.limits import DEFAULT_SYSCTLS, device_nodes, resources, rlimits
from swarmpy.worker.oci.mounts import masked_paths, mounts, read_only_paths, root_propagation
from swarmpy.worker.oci.seccomp import given_profile, profile

_VERSION: Final = "1.0.2"
_RRO_KERNEL: Final = (5, 12)  # the first with mount_setattr(2)
ROOT: Final = "rootfs"
"""The path of the root file system, relative to containerd's bundle directory."""


def build_spec(
    task: TaskSpec, image: ImageDefaults, bundle: Bundle, abilities: NodeContainerFeatures
) -> dict[str, Any]:
    """Return the runtime spec as a JSON-ready dict.

    Raises:
        SwarmError: the task spec is invalid, for example it has no command or an unknown capability.
    """
    container = task.container
    has_rro = bundle.runtime_has_rro and kernel_version(abilities.kernel) >= _RRO_KERNEL
    spec: dict[str, Any] = {
        "ociVersion": _VERSION,
        "process": _process(task, image, bundle, abilities),
        "root": {"path": ROOT, "readonly": container.read_only},
        **({} if container.isolation.uts is NamespaceMode.HOST else {"hostname": bundle.hostname}),
        "mounts": mounts(bundle.mounts, container.isolation, has_rro=has_rro),
        "linux": _linux(task, bundle, abilities),
    }
    if bundle.annotations:
        spec["annotations"] = dict(bundle.annotations)
    return spec


def exec_process(
    spec: Mapping[str, Any],
    command: tuple[str, ...],
    *,
    terminal: bool = False,
    capabilities: frozenset[str] | None = None,
    size: tuple[int, int] | None = None,
) -> dict[str, Any]:
    """Return the OCI process for an exec command, which inherits the settings of the container's main process.

    Args:
        spec: the container's spec.
        capabilities: the capabilities for a privileged exec, which also runs without AppArmor.
        size: the initial width and height of its terminal.
    """
    process = {**spec["process"], "args": list(command), "terminal": terminal}
    process.pop("consoleSize", None)
    if terminal and size is not None:
        process["consoleSize"] = {"width": size[0], "height": size[1]}
    if capabilities is not None:
        process["capabilities"] = {kind: list(ordered(capabilities)) for kind in ("bounding", "effective", "permitted")}
        process.pop("apparmorProfile", None)
    return process


def _process(task: TaskSpec, image: ImageDefaults, bundle: Bundle, abilities: NodeContainerFeatures) -> dict[str, Any]:
    container, isolation = task.container, task.container.isolation
    held = _capabilities(container, abilities)
    process: dict[str, Any] = {
        "terminal": container.tty,
        "user": {"uid": bundle.user.uid, "gid": bundle.user.gid, "additionalGids": list(bundle.user.groups)},
        "args": list(argv(container, image)),
        "env": [f"{name}={value}" for name, value in bundle.env.items()],
        "cwd": workdir(container, image),
        # No inheritable or ambient capabilities, so a non-root program starts with none.
        "capabilities": {"bounding": held, "effective": held, "permitted": held},
        "noNewPrivileges": isolation.no_new_privileges,
        "oomScoreAdj": container.oom_score_adj,
    }
    if container.tty and bundle.fitting.terminal_width:
        process["consoleSize"] = {"width": bundle.fitting.terminal_width, "height": bundle.fitting.terminal_height}
    if limits := rlimits(container.ulimits, abilities.open_files):
        process["rlimits"] = limits
    confined = isolation.apparmor or ("" if isolation.privileged else abilities.apparmor)
    if confined not in ("", UNCONFINED):
        process["apparmorProfile"] = confined
    return process


def _capabilities(container: ContainerSpec, abilities: NodeContainerFeatures) -> list[str]:
    add = (ALL, *container.cap_add) if container.isolation.privileged else container.cap_add
    return list(chosen(add, container.cap_drop, abilities.capabilities))


def _linux(task: TaskSpec, bundle: Bundle, abilities: NodeContainerFeatures) -> dict[str, Any]:
    isolation = task.container.isolation
    linux: dict[str, Any] = {
        "cgroupsPath": bundle.cgroup,
        "namespaces": _namespaces(bundle, isolation, abilities),
        "resources": resources(task, abilities, bundle.devices, bundle.fitting),
        "maskedPaths": masked_paths(abilities.hidden, privileged=isolation.privileged),
        "readonlyPaths": read_only_paths(privileged=isolation.privileged),
    }
    sysctls = {**(DEFAULT_SYSCTLS if bundle.netns else {}), **task.container.sysctls}
    if sysctls:
        linux["sysctl"] = sysctls
    if propagation := root_propagation(bundle.mounts):
        linux["rootfsPropagation"] = propagation
    if bundle.devices:
        linux["devices"] = device_nodes(bundle.devices)
    seccomp = _seccomp(isolation, abilities, frozenset(_capabilities(task.container, abilities)))
    if seccomp is not None:
        linux["seccomp"] = seccomp
    return linux


def _seccomp(isolation: Isolation, abilities: NodeContainerFeatures, held: frozenset[str]) -> Mapping[str, Any] | None:
    if isolation.seccomp not in ("", UNCONFINED):
        return given_profile(isolation.seccomp, abilities, held)
    if isolation.seccomp or isolation.privileged or not abilities.seccomp:
        return None
    return profile(abilities.arch, held)


def _namespaces(bundle: Bundle, isolation: Isolation, abilities: NodeContainerFeatures) -> list[dict[str, str]]:
    modes = {"mount": NamespaceMode.PRIVATE, "pid": isolation.pid, "ipc": isolation.ipc, "uts": isolation.uts}
    made = [{"type": kind} for kind, mode in modes.items() if mode is not NamespaceMode.HOST]
    made = [{**one, "path": bundle.joined[one["type"]]} if one["type"] in bundle.joined else one for one in made]
    if bundle.netns:
        made.append({"type": "network", "path": bundle.netns})
    # Cgroup v1 shows a container only its own cgroup through mounts; v2 needs a cgroup namespace for that.
    default = NamespaceMode.PRIVATE if abilities.unified else NamespaceMode.HOST
    if (isolation.cgroup or default) is NamespaceMode.PRIVATE:
        made.append({"type": "cgroup"})
    return made
