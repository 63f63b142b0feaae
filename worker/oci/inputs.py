"""Inputs to a container's OCI spec besides the task spec: image defaults, node features, devices and mounts."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Protocol

from swarmpy.model.spec.container import DEFAULT_HOST_CONFIG, HostConfig
from swarmpy.model.spec.kernel import CAPABILITIES
from swarmpy.worker.oci.users import User


class HealthDefaults(Protocol):
    """An image's health check (`swarmpy.worker.image.config.HealthCheck`). 0 means unset."""

    @property
    def test(self) -> tuple[str, ...]: ...
    @property
    def interval_s(self) -> float: ...
    @property
    def timeout_s(self) -> float: ...
    @property
    def start_period_s(self) -> float: ...
    @property
    def start_interval_s(self) -> float: ...
    @property
    def retries(self) -> int: ...


class ImageDefaults(Protocol):
    """An image's config (`swarmpy.worker.image.config.ImageConfig`). None and empty values mean unset."""

    @property
    def env(self) -> tuple[str, ...]: ...
    @property
    def entrypoint(self) -> tuple[str, ...] | None: ...
    @property
    def cmd(self) -> tuple[str, ...] | None: ...
    @property
    def working_dir(self) -> str: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeContainerFeatures:
    """The container features that this node's kernel and runtime support.

    Attributes:
        arch: as in `uname -m`, but `arm64` for aarch64.
        unified: the node uses cgroup v2 only.
        apparmor: the default AppArmor profile, or empty for none.
        capabilities: the capabilities that this node can grant.
        kernel: the kernel release.
        open_files: the hard limit on open files per process, or 0 if unknown.
        hidden: machine-specific paths to mask in containers.
        unsupported_limits: limits that are ignored because the cgroups lack them (`swarmpy.linux.cgroup_support`).
    """

    arch: str
    unified: bool = False
    seccomp: bool = True
    swap_limit: bool = True
    apparmor: str = ""
    capabilities: frozenset[str] = frozenset(CAPABILITIES)
    kernel: str = "6.1"
    open_files: int = 0
    hidden: tuple[str, ...] = ()
    unsupported_limits: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Device:
    """A host device passed to a container. `kind` is `c` or `b`, and `access` is a subset of `rwm`."""

    path: str
    kind: str
    major: int
    minor: int
    mode: int = 0o660
    uid: int = 0
    gid: int = 0
    access: str = "rwm"


@dataclass(frozen=True, slots=True)
class BindMountSpec:
    """A bind mount of host path `source` at `target`, both absolute. `propagation` is an option such as rprivate.

    `recursive` controls submounts. By default they are included, and inherit `read_only` if the node supports that.
    The value `readonly` requires read-only submounts, `writable` keeps them writable, and `disabled` excludes them.
    `flags` are those of the source's host mount, such as `ro` or `nosuid`. `may_have_submounts` is set for a host
    directory or a volume. A file has no submounts, and neither has a directory that the node unpacks for a task.
    """

    source: str
    target: str
    read_only: bool = False
    propagation: str = "rprivate"
    recursive: str = ""
    flags: tuple[str, ...] = ()
    may_have_submounts: bool = False


@dataclass(frozen=True, slots=True)
class TmpfsMountSpec:
    """A tmpfs mount at `target`, with mount(8) options such as `size=1048576`.

    If `mode` is None, the mount gets the mode of the image's directory at that path, or else 1777.
    """

    target: str
    options: tuple[str, ...] = ()
    mode: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class OciSpecInputs:
    """The resolved, node-specific inputs for one container's spec.

    Attributes:
        hostname: ignored if the container shares the host's UTS namespace.
        env: the complete environment.
        netns: the path of its network namespace, or empty for the host's.
        cgroup: its cgroup path, relative to the hierarchy's mount point.
        mounts: in mount order.
        joined: the paths of namespaces shared with other containers, by type.
        runtime_has_rro: whether its OCI runtime supports the `rro` mount option.
        is_for_crun: spell out what runc does by itself. The spec works with both.
    """

    hostname: str
    user: User
    env: Mapping[str, str]
    netns: str
    cgroup: str
    mounts: tuple[BindMountSpec | TmpfsMountSpec, ...] = ()
    devices: tuple[Device, ...] = ()
    host_config: HostConfig = DEFAULT_HOST_CONFIG
    joined: Mapping[str, str] = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)
    runtime_has_rro: bool = True
    is_for_crun: bool = False
