"""What a container's spec depends on beside the service: the node's abilities, the task's places, the user."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from swarmpy.model.container import USUAL, Fitting
from swarmpy.model.kernel import CAPABILITIES
from swarmpy.worker.oci.users import User


@dataclass(frozen=True, slots=True, kw_only=True)
class Abilities:
    """What this node's kernel and runtime can do for containers.

    `arch` is as in `uname -m`, with `arm64` for aarch64. `unified` says that there is cgroup version 2 alone.
    `capabilities` are those that a process of this node can hold at all. `init` is the path of a minimal init process
    on the node, empty if none is installed. `apparmor` names the profile to confine with, empty for none. `kernel` is
    its release. `open_files` is the most that one process may have open, 0 if that is not known. `hidden` are paths
    that only some machines have and that no container may see. `lacking` are limits that are passed over, since the
    control groups do not have them (`swarmpy.control_groups`).
    """

    arch: str
    unified: bool = False
    seccomp: bool = True
    swap_limit: bool = True
    apparmor: str = ""
    capabilities: frozenset[str] = frozenset(CAPABILITIES)
    init: str = ""
    kernel: str = "6.1"
    open_files: int = 0
    hidden: tuple[str, ...] = ()
    lacking: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Device:
    """A device node of the host that the container is given. `kind` is `c` or `b`; `access` some of `rwm`."""

    path: str
    kind: str
    major: int
    minor: int
    mode: int = 0o660
    uid: int = 0
    gid: int = 0
    access: str = "rwm"


@dataclass(frozen=True, slots=True)
class Bind:
    """A file or directory of the node at `target`; both absolute. `propagation` is a mount option such as rprivate.

    `recursive` says what becomes of mounts below it: by default they come along, and share `read_only` where the
    node can do that; `readonly` insists on it, `writable` leaves them writable, `disabled` leaves them out. `flags` are
    those of the node's own mount of it, such as `ro` or `nosuid`.
    """

    source: str
    target: str
    read_only: bool = False
    propagation: str = "rprivate"
    recursive: str = ""
    flags: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Memory:
    """A file system in memory at `target`, with options of mount(8), such as `size=1048576`.

    `mode` None is that of the directory which the image has there, or 1777.
    """

    target: str
    options: tuple[str, ...] = ()
    mode: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Bundle:
    """What was looked up or made for one container.

    `hostname` means nothing where the container shares the node's. `env` is the whole environment. `netns` is the path
    of its network namespace, empty for the node's own. `cgroup` is the group's path below each hierarchy's mount.
    `mounts` come in the order in which they are made. `joined` are the paths of namespaces that it has in common with
    others, by their kind. `runtime_has_rro` is whether its OCI runtime takes the mount option `rro`.
    """

    hostname: str
    user: User
    env: Mapping[str, str]
    netns: str
    cgroup: str
    mounts: tuple[Bind | Memory, ...] = ()
    devices: tuple[Device, ...] = ()
    fitting: Fitting = USUAL
    joined: Mapping[str, str] = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)
    runtime_has_rro: bool = True
