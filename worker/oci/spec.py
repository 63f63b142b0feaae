"""Assembly of a container's OCI runtime spec."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from swarmpy.model.spec.kernel import ALL
from swarmpy.model.spec.seccomp import UNCONFINED, parse_kernel_version
from swarmpy.model.spec.service_spec import ContainerSpec, Isolation, TaskSpec
from swarmpy.model.states import NamespaceMode
from swarmpy.worker.oci.capabilities import effective_capabilities, sort_capabilities
from swarmpy.worker.oci.command import build_argv, resolve_workdir
from swarmpy.worker.oci.inputs import ImageDefaults, NodeContainerFeatures, OciSpecInputs
from swarmpy.worker.oci.limits import DEFAULT_SYSCTLS, TUN_RULE, build_resources, build_rlimits, device_nodes
from swarmpy.worker.oci.mounts import build_mounts, masked_paths, read_only_paths, root_propagation
from swarmpy.worker.oci.seccomp import convert_profile, default_profile

_OCI_VERSION: Final = "1.0.2"
_MIN_RRO_KERNEL: Final = (5, 12)  # the first with mount_setattr(2)
ROOTFS_PATH: Final = "rootfs"
"""The path of the root file system, relative to containerd's bundle directory."""


def build_spec(
    task: TaskSpec, image: ImageDefaults, inputs: OciSpecInputs, features: NodeContainerFeatures
) -> dict[str, Any]:
    """Return the runtime spec as a JSON-ready dict.

    Raises:
        SwarmError: the task spec is invalid, for example it has no command or an unknown capability.
    """
    container = task.container
    has_rro = inputs.runtime_has_rro and parse_kernel_version(features.kernel) >= _MIN_RRO_KERNEL
    spec: dict[str, Any] = {
        "ociVersion": _OCI_VERSION,
        "process": _build_process(task, image, inputs, features),
        "root": {"path": ROOTFS_PATH, "readonly": container.read_only},
        **({} if container.isolation.uts is NamespaceMode.HOST else {"hostname": inputs.hostname}),
        "mounts": build_mounts(inputs.mounts, container.isolation, has_rro=has_rro),
        "linux": _build_linux(task, inputs, features),
    }
    if inputs.annotations:
        spec["annotations"] = dict(inputs.annotations)
    return spec


def build_exec_process(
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
        process["capabilities"] = {
            kind: list(sort_capabilities(capabilities)) for kind in ("bounding", "effective", "permitted")
        }
        process.pop("apparmorProfile", None)
    return process


def _build_process(
    task: TaskSpec, image: ImageDefaults, inputs: OciSpecInputs, features: NodeContainerFeatures
) -> dict[str, Any]:
    container, isolation = task.container, task.container.isolation
    granted = _capabilities(container, features)
    process: dict[str, Any] = {
        "terminal": container.tty,
        "user": {"uid": inputs.user.uid, "gid": inputs.user.gid, "additionalGids": list(inputs.user.groups)},
        "args": list(build_argv(container, image)),
        "env": [f"{name}={value}" for name, value in inputs.env.items()],
        "cwd": resolve_workdir(container, image),
        # No inheritable or ambient capabilities, so a non-root program starts with none.
        "capabilities": {"bounding": granted, "effective": granted, "permitted": granted},
        "noNewPrivileges": isolation.no_new_privileges,
        "oomScoreAdj": container.oom_score_adj,
    }
    if container.tty and inputs.host_config.terminal_width:
        process["consoleSize"] = {
            "width": inputs.host_config.terminal_width,
            "height": inputs.host_config.terminal_height,
        }
    if limits := build_rlimits(container.ulimits, features.open_files):
        process["rlimits"] = limits
    apparmor_profile = isolation.apparmor or ("" if isolation.privileged else features.apparmor)
    if apparmor_profile not in ("", UNCONFINED):
        process["apparmorProfile"] = apparmor_profile
    return process


def _capabilities(container: ContainerSpec, features: NodeContainerFeatures) -> list[str]:
    add = (ALL, *container.cap_add) if container.isolation.privileged else container.cap_add
    return list(effective_capabilities(add, container.cap_drop, features.capabilities))


def _build_linux(task: TaskSpec, inputs: OciSpecInputs, features: NodeContainerFeatures) -> dict[str, Any]:
    isolation = task.container.isolation
    linux: dict[str, Any] = {
        "cgroupsPath": inputs.cgroup,
        "namespaces": _build_namespaces(inputs, isolation, features),
        "resources": build_resources(task, features, inputs.devices, inputs.host_config),
        "maskedPaths": masked_paths(features.hidden, privileged=isolation.privileged),
        "readonlyPaths": read_only_paths(privileged=isolation.privileged),
    }
    if inputs.is_for_crun:
        linux["resources"]["devices"].append(TUN_RULE)
    sysctls = {**(DEFAULT_SYSCTLS if inputs.netns else {}), **task.container.sysctls}
    if sysctls:
        linux["sysctl"] = sysctls
    if propagation := root_propagation(inputs.mounts):
        linux["rootfsPropagation"] = propagation
    if inputs.devices:
        linux["devices"] = device_nodes(inputs.devices)
    seccomp = _build_seccomp(isolation, inputs, features, frozenset(_capabilities(task.container, features)))
    if seccomp is not None:
        linux["seccomp"] = seccomp
    return linux


def _build_seccomp(
    isolation: Isolation, inputs: OciSpecInputs, features: NodeContainerFeatures, granted: frozenset[str]
) -> Mapping[str, Any] | None:
    if isolation.seccomp not in ("", UNCONFINED):
        return convert_profile(isolation.seccomp, features, granted)
    if isolation.seccomp or isolation.privileged or not features.seccomp:
        return None
    return default_profile(features.arch, granted, has_enosys_stub=not inputs.is_for_crun)


def _build_namespaces(
    inputs: OciSpecInputs, isolation: Isolation, features: NodeContainerFeatures
) -> list[dict[str, str]]:
    modes = {"mount": NamespaceMode.PRIVATE, "pid": isolation.pid, "ipc": isolation.ipc, "uts": isolation.uts}
    namespaces = [{"type": kind} for kind, mode in modes.items() if mode is not NamespaceMode.HOST]
    namespaces = [
        {**namespace, "path": inputs.joined[namespace["type"]]} if namespace["type"] in inputs.joined else namespace
        for namespace in namespaces
    ]
    if inputs.netns:
        namespaces.append({"type": "network", "path": inputs.netns})
    # A container should see only its own cgroup. With cgroup v1, its mounts ensure that. Cgroup v2 needs a cgroup
    # namespace.
    default = NamespaceMode.PRIVATE if features.unified else NamespaceMode.HOST
    if (isolation.cgroup or default) is NamespaceMode.PRIVATE:
        namespaces.append({"type": "cgroup"})
    return namespaces
