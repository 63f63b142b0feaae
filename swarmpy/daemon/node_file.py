"""Parsing of `node.toml`, the node's configuration file in the state directory.

    [containerd]
    socket = "/run/containerd/containerd.sock"   # or "off"

    [storage]
    driver = "overlayfs"                         # or btrfs, zfs, native, devmapper
    [storage.options]                            # driver options, as in containerd's documentation
    pool_name = "containers"

    [images]
    gc = true                                    # remove unused images that were pulled for services
    gc-high-percent = 85                         # when the disk is fuller than this
    gc-low-percent = 80                          # until it is down to this

    [network]
    publish-driver = "nftables"                  # or balancer
    publish-addresses = ["10.0.0.5"]             # for ports published without an address; default: all
    balancer-processes = 4                       # default: up to half the cores, added when one is busy
    address-pools = ["10.99.0.0/16"]             # ranges for node-local container addresses
    data-path-port = 7789                        # overlay network port, the same on all nodes; default: 4789
    mesh-endpoint = "203.0.113.7"                # where other nodes reach this one's mesh port; default: detected

    [access]
    group = "swarmpy"                            # its members may use the CLI

    [containers]
    allow-privileged = true                      # allow containers that are not isolated from the host
    allow-devices = ["/dev/fuse", "/dev/dri"]    # devices, and directories of them, that containers may be given
    volume-plugins = ["/run/docker/plugins"]     # plugin search path; default: the same as Docker's
    runtime = "nvidia"                           # the default OCI runtime; if unset, crun or runc
    [containers.runtimes]                        # available runtimes: a runc-compatible program or a shim
    nvidia = "/usr/bin/nvidia-container-runtime"
    kata = "io.containerd.kata.v2"

    [resources]                                  # what services may reserve here with --generic-resource
    gpu = 2                                      # or by name: ["GPU-1a", "GPU-2b"]

    [memory]
    reserve = "256m"                             # evict tasks to keep this much free; "0" turns evictions off

    [metrics]
    address = "10.0.0.5"                         # where /metrics is served; default: loopback

    [upgrade]
    managed = false                              # `swarm upgrade` skips this node

    [reboot]
    managed = false                              # `node reboot` refuses this node
    required-file = "/run/reboot-required"       # exists while the system asks for a reboot

    [docker]
    cluster-reads = true                         # workers may read cluster state: see docs/reference/docker-api.md

    [[docker.sockets]]                           # Docker's Engine API, for the tools that speak it
    path = "/run/swarmpy/docker.sock"
    mode = "0660"
    group = "docker"
    profile = "full"                             # or read, services, project
    label = "project=ci"                         # the label on the project's objects
    folder = "/srv/ci"                           # the project's containers may mount paths below this

Command-line options take precedence. `[registry]` is parsed by the code that uses it.
"""

from __future__ import annotations

import os
import posixpath
import re
import tomllib
from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Network, ip_address
from pathlib import Path
from typing import Any, Final

from swarmpy.daemon import publish_drivers
from swarmpy.daemon.containerd import DRIVERS
from swarmpy.errors import SwarmError, invalid
from swarmpy.util.addresses import is_data_path_port, is_reachable_address
from swarmpy.util.encodings import decode_text
from swarmpy.util.units import human_bytes, parse_memory_bytes

MAX_CHARACTERS: Final = 256 * 1024
MAX_DEPTH: Final = 32
_LONG_DOTTED_KEY: Final = re.compile(rf"""(?:\.[ \t]*(?:[\w-]+|"(?:[^"\\\n]|\\.)*"|'[^'\n]*')[ \t]*){{{MAX_DEPTH}}}""")

NAME: Final = "node.toml"
DOCKER_CONFIG_DIR: Final = Path("/etc/docker")
"""The configuration directory of the local Docker daemon. Some of its settings are fallbacks for `node.toml`."""
PROJECT: Final = "project"
PROFILES: Final = ("full", "read", "services", PROJECT)
"""The access profiles of a Docker Engine API socket."""
VOLUME_PLUGINS: Final = ("/run/docker/plugins", "/etc/docker/plugins", "/usr/lib/docker/plugins")
"""The default directories searched for volume plugin sockets and spec files."""

_SECTIONS: Final = (
    "containerd",
    "storage",
    "registry",
    "network",
    "access",
    "containers",
    "docker",
    "resources",
    "images",
    "upgrade",
    "reboot",
    "metrics",
    "memory",
)
_NETWORK_KEYS: Final = (
    "publish-driver",
    "publish-addresses",
    "address-pools",
    "data-path-port",
    "balancer-processes",
    "mesh-endpoint",
)
_MAX_BALANCER_PROCESSES: Final = 64
_MIN_RESERVE_BYTES: Final = 32 << 20
_REBOOT_REQUIRED_FILE: Final = "/run/reboot-required"


@dataclass(frozen=True, slots=True)
class DockerSocket:
    """The settings of one Docker Engine API socket. Without `group`, the group from `[access]` is used.

    The `project` profile requires a `label` and may have a `folder`; see `swarmpy.engine_api.projects`.
    """

    path: str
    mode: int = 0o660
    group: str = ""
    profile: str = PROFILES[0]
    label: str = ""
    folder: str = ""


@dataclass(frozen=True, slots=True)
class ImageGc:
    """Image garbage collection starts above `high_percent` of disk use and stops at `low_percent`."""

    enabled: bool = True
    high_percent: int = 85
    low_percent: int = 80


@dataclass(frozen=True, slots=True)
class NodeConfigFile:
    """The parsed `node.toml`.

    Settings that the file omits are empty. If `docker_sockets` is None, swarmpyd uses its default sockets.
    """

    containerd_socket: str = ""
    storage_driver: str = ""
    storage_options: Mapping[str, str | int | bool] = field(default_factory=dict)
    registry: Mapping[str, object] = field(default_factory=dict)
    publish_driver: str = ""
    publish_addresses: tuple[str, ...] = ()
    balancer_processes: int = 0
    address_pools: tuple[IPv4Network, ...] = ()
    data_path_port: int = 0
    allow_privileged: bool = False
    allow_devices: tuple[str, ...] = ()
    volume_plugins: tuple[str, ...] = VOLUME_PLUGINS
    runtime: str = ""
    runtimes: Mapping[str, str] = field(default_factory=dict)
    group: str = ""
    docker_sockets: tuple[DockerSocket, ...] | None = None
    cluster_reads: bool = False
    resources: Mapping[str, int | tuple[str, ...]] = field(default_factory=dict)
    image_gc: ImageGc = field(default_factory=ImageGc)
    managed_upgrades: bool = True
    managed_reboots: bool = True
    reboot_required_file: str = _REBOOT_REQUIRED_FILE
    mesh_endpoint: str = ""
    metrics_address: str = ""
    reserve_bytes: int | None = None


def read_node_file(state_dir: Path) -> NodeConfigFile:
    """Read `node.toml` from a state directory. A missing file gives the defaults.

    Raises:
        SwarmError: INVALID_ARGUMENT, the file is unreadable or invalid.
    """
    path = state_dir / NAME
    try:
        with path.open("rb") as file:
            text = decode_text(file.read(4 * (MAX_CHARACTERS + 2)))  # a character has at most four bytes
    except (FileNotFoundError, NotADirectoryError):
        return NodeConfigFile()
    except (OSError, UnicodeError) as error:
        raise invalid(f"cannot read {path}: {error}") from error
    try:
        return parse_node_file(text)
    except SwarmError as error:
        raise invalid(f"{path}: {error.message}") from error


def _parse_toml(text: str) -> dict[str, Any]:
    if len(text) > MAX_CHARACTERS:
        raise invalid(f"has more than {MAX_CHARACTERS} characters: make it smaller")
    too_deep = invalid(f"has keys or values that are nested more than {MAX_DEPTH} levels deep")
    if _LONG_DOTTED_KEY.search(text):  # parsing a long dotted key takes tomllib quadratic time
        raise too_deep
    try:
        found = tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise invalid(f"is not valid TOML: {error}{_describe_non_ascii_character(text, str(error))}") from error
    except RecursionError:
        raise too_deep from None
    except ValueError as error:  # Python refuses to convert thousands of digits
        raise invalid("has a number of more than 64 bits") from error
    level: list[Any] = [found]
    for _ in range(MAX_DEPTH + 1):
        nested = (
            container.values() if isinstance(container, dict) else container
            for container in level
            if isinstance(container, dict | list)
        )
        level = [item for items in nested for item in items]
        if any(isinstance(item, int) and item.bit_length() > 64 for item in level):
            raise invalid("has a number of more than 64 bits")
    if level:
        raise too_deep
    return found


def _describe_non_ascii_character(text: str, message: str) -> str:
    """Name a non-ASCII character at the position that tomllib's message gives, such as a pasted no-break space."""
    import unicodedata  # only on this error path

    position = re.search(r"at line (\d+), column (\d+)", message)
    if position is None:
        return ""
    column = int(position[2])
    character = text.split("\n")[int(position[1]) - 1][column - 1 : column]
    if character.isascii():
        return ""
    name = unicodedata.name(character, "character").lower()
    return f": there is a {name} (U+{ord(character):04X}); delete it or type it again as plain ASCII"


def parse_node_file(text: str) -> NodeConfigFile:
    """Parse the text of a `node.toml`.

    Raises:
        SwarmError: INVALID_ARGUMENT; the message names the section and key.
    """
    found = _parse_toml(text)
    for section, content in found.items():
        if section not in _SECTIONS or not isinstance(content, dict):
            raise invalid(f"[{section}] is not one of the sections {', '.join(_SECTIONS)}")
    containerd, storage = found.get("containerd", {}), found.get("storage", {})
    _reject_unknown_keys("containerd", containerd, ("socket",))
    _reject_unknown_keys("storage", storage, ("driver", "options"))
    driver = _get_string("storage", storage, "driver")
    if driver and driver not in DRIVERS:
        raise invalid(f"[storage] driver = {driver!r} is not one of {', '.join(DRIVERS)}")
    network = found.get("network", {})
    _reject_unknown_keys("network", network, _NETWORK_KEYS)
    publish_driver = _get_string("network", network, "publish-driver")
    if publish_driver and publish_driver not in publish_drivers.DRIVERS:
        raise invalid(
            f"[network] publish-driver = {publish_driver!r} is not one of {', '.join(publish_drivers.DRIVERS)}"
        )
    _reject_unknown_keys("access", found.get("access", {}), ("group",))
    options = storage.get("options", {})
    if not isinstance(options, dict) or not all(isinstance(value, str | int | bool) for value in options.values()):
        raise invalid("[storage.options] values must be strings, integers or booleans")
    if options and not driver:
        raise invalid("[storage.options] are specific to a driver: set driver in [storage]")
    containers = found.get("containers", {})
    privileged, devices = _parse_container_permissions(containers)
    return NodeConfigFile(
        containerd_socket=_get_string("containerd", containerd, "socket"),
        storage_driver=driver,
        storage_options=options,
        registry=found.get("registry", {}),
        publish_driver=publish_driver,
        publish_addresses=_parse_publish_addresses(network.get("publish-addresses", [])),
        balancer_processes=_parse_balancer_processes(network["balancer-processes"])
        if "balancer-processes" in network
        else 0,
        address_pools=_parse_address_pools(network.get("address-pools", [])),
        data_path_port=_parse_data_path_port(network.get("data-path-port", 0)),
        mesh_endpoint=_parse_mesh_endpoint(_get_string("network", network, "mesh-endpoint")),
        allow_privileged=privileged,
        allow_devices=devices,
        volume_plugins=_parse_volume_plugins(containers.get("volume-plugins", list(VOLUME_PLUGINS))),
        runtime=_get_string("containers", containers, "runtime"),
        runtimes=_parse_runtimes(containers.get("runtimes", {})),
        group=_get_string("access", found.get("access", {}), "group"),
        docker_sockets=_parse_docker_sockets(found["docker"]) if "docker" in found else None,
        cluster_reads=_get_bool("docker", found.get("docker", {}), "cluster-reads"),
        resources=parse_resources(found.get("resources", {})),
        image_gc=_parse_image_gc(found.get("images", {})),
        managed_upgrades=_parse_managed("upgrade", found.get("upgrade", {})),
        managed_reboots=_parse_managed("reboot", found.get("reboot", {}), "required-file"),
        reboot_required_file=_parse_required_file(found.get("reboot", {})),
        metrics_address=_parse_metrics_address(found.get("metrics", {})),
        reserve_bytes=_parse_reserve(found.get("memory", {})),
    )


def _parse_reserve(memory: Mapping[str, object]) -> int | None:
    _reject_unknown_keys("memory", memory, ("reserve",))
    if "reserve" not in memory:
        return None
    try:
        reserve_bytes = parse_memory_bytes(str(memory["reserve"]))
    except SwarmError as error:
        raise invalid(f"[memory] reserve: {error.message}") from error
    total_bytes = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    if memory["reserve"] not in (0, "0") and not _MIN_RESERVE_BYTES <= reserve_bytes < total_bytes:
        allowed = f"at least {human_bytes(_MIN_RESERVE_BYTES)} and less than this machine's {human_bytes(total_bytes)}"
        raise invalid(
            f'[memory] reserve is {human_bytes(reserve_bytes)}: make it {allowed}, such as "256m", '
            'or "0" to turn evictions off'
        )
    return reserve_bytes


def _parse_metrics_address(metrics: Mapping[str, object]) -> str:
    _reject_unknown_keys("metrics", metrics, ("address",))
    text = _get_string("metrics", metrics, "address")
    try:
        return text and str(ip_address(text))
    except ValueError:
        hint = 'such as "10.0.0.5", or "0.0.0.0" for all'
        raise invalid(f"[metrics] address must be an IP address without a port, {hint}, not {text!r}") from None


def _parse_managed(name: str, section: Mapping[str, object], *other_keys: str) -> bool:
    _reject_unknown_keys(name, section, ("managed", *other_keys))
    return "managed" not in section or _get_bool(name, section, "managed")


def _parse_required_file(reboot: Mapping[str, object]) -> str:
    path = reboot.get("required-file", _REBOOT_REQUIRED_FILE)
    if not isinstance(path, str) or not path.startswith("/"):
        raise invalid('reboot.required-file must be an absolute path, such as "/run/reboot-needed"')
    return path


def _parse_image_gc(images: Mapping[str, object]) -> ImageGc:
    _reject_unknown_keys("images", images, ("gc", "gc-high-percent", "gc-low-percent"))
    default = ImageGc()
    high = _get_percent(images, "gc-high-percent", default.high_percent)
    low = _get_percent(images, "gc-low-percent", max(0, high - (default.high_percent - default.low_percent)))
    if low > high:
        raise invalid(f"[images] gc-low-percent = {low} is above gc-high-percent = {high}: lower gc-low-percent")
    return ImageGc("gc" not in images or _get_bool("images", images, "gc"), high, low)


def _get_percent(images: Mapping[str, object], key: str, default: int) -> int:
    value = images.get(key, default)
    if isinstance(value, int) and not isinstance(value, bool) and 0 <= value <= 100:
        return value
    raise invalid(f"[images] {key} must be an integer from 0 to 100, not {value!r}")


def _parse_publish_addresses(found: object) -> tuple[str, ...]:
    try:
        if isinstance(found, list) and all(isinstance(address, str) for address in found):
            return tuple(dict.fromkeys(str(ip_address(address)) for address in found))
    except ValueError:
        """Reported below."""
    raise invalid('[network] publish-addresses must be a list of IP addresses, such as ["10.0.0.5", "127.0.0.1"]')


def _parse_balancer_processes(found: object) -> int:
    if isinstance(found, int) and not isinstance(found, bool) and 1 <= found <= _MAX_BALANCER_PROCESSES:
        return found
    raise invalid(f"[network] balancer-processes must be a number from 1 to {_MAX_BALANCER_PROCESSES}, not {found!r}")


def _parse_address_pools(found: object) -> tuple[IPv4Network, ...]:
    try:
        if isinstance(found, list) and all(isinstance(pool, str) for pool in found):
            return tuple(map(IPv4Network, found))
    except ValueError:
        """Reported below."""
    raise invalid('[network] address-pools must be a list of IPv4 networks, such as ["10.99.0.0/16"]')


def _parse_mesh_endpoint(text: str) -> str:
    if not text:
        return ""
    try:
        address = ip_address(text)
    except ValueError:
        raise invalid(f"[network] mesh-endpoint must be an IP address without a port, not {text!r}") from None
    if not is_reachable_address(address):
        raise invalid(f"[network] mesh-endpoint = {text!r} cannot be reached from other machines: use another address")
    return str(address)


def _parse_data_path_port(found: object) -> int:
    if isinstance(found, int) and not isinstance(found, bool) and is_data_path_port(found):
        return found
    raise invalid(f"[network] data-path-port must be a port from 1024 to 19999, not {found!r}")


_RESOURCE_NAME: Final = re.compile(r"[^,\s]+")
"""A valid name of a generic resource.

Commas are not allowed, because a task receives its resources' names as a comma-separated environment variable.
"""


def parse_resources(amounts: Mapping[str, object]) -> Mapping[str, int | tuple[str, ...]]:
    """Parse `[resources]`: each kind of generic resource maps to a count or to a tuple of names."""
    found: dict[str, int | tuple[str, ...]] = {}
    for kind, amount in amounts.items():
        if (
            isinstance(amount, list)
            and amount
            and all(isinstance(name, str) and _RESOURCE_NAME.fullmatch(name) for name in amount)
        ):
            found[kind] = tuple(dict.fromkeys(amount))
        elif isinstance(amount, int) and not isinstance(amount, bool) and amount >= 0:
            found[kind] = amount
        else:
            raise invalid(f"[resources] {kind} must be a non-negative integer or a list of names, not {amount!r}")
    return found


def _parse_docker_sockets(docker: Mapping[str, object]) -> tuple[DockerSocket, ...] | None:
    _reject_unknown_keys("docker", docker, ("sockets", "cluster-reads"))
    if "sockets" not in docker and "cluster-reads" in docker:
        return None
    rows = docker.get("sockets", [])
    if not isinstance(rows, list) or not all(isinstance(row, dict) for row in rows):
        raise invalid("each socket must start with its own [[docker.sockets]] header")
    return tuple(_parse_docker_socket(row) for row in rows)


def _parse_docker_socket(row: Mapping[str, object]) -> DockerSocket:
    section = "docker.sockets"
    _reject_unknown_keys(section, row, ("path", "mode", "group", "profile", "label", "folder"))
    path, mode = _get_string(section, row, "path"), _get_string(section, row, "mode") or "0660"
    profile = _get_string(section, row, "profile") or PROFILES[0]
    if not path.startswith("/"):
        raise invalid(f"[{section}] path must be absolute, such as /run/swarmpy/docker.sock, not {path!r}")
    if not re.fullmatch("0?[0-7]{3}", mode):
        raise invalid(f'[{section}] mode must be a string such as "0660", not {mode!r}')
    if profile not in PROFILES:
        raise invalid(f"[{section}] profile = {profile!r} is not one of {', '.join(PROFILES)}")
    label, directory = _get_string(section, row, "label"), _get_string(section, row, "folder")
    if profile == PROJECT and not re.fullmatch("[^=]+=.+", label):
        raise invalid(
            f'[{section}] profile = "project" requires label = "KEY=VALUE", the label on the project\'s objects'
        )
    if profile != PROJECT and (label or directory):
        raise invalid(f'[{section}] label and folder require profile = "project"')
    if directory and (posixpath.normpath(directory) != directory or not directory.startswith("/") or directory == "/"):
        raise invalid(f"[{section}] folder must be an absolute path such as /srv/ci, not {directory!r}")
    return DockerSocket(path, int(mode, 8), _get_string(section, row, "group"), profile, label, directory)


def _parse_container_permissions(containers: Mapping[str, object]) -> tuple[bool, tuple[str, ...]]:
    """Return the `allow-privileged` and `allow-devices` settings."""
    known = ("allow-privileged", "allow-devices", "volume-plugins", "runtime", "runtimes")
    _reject_unknown_keys("containers", containers, known)
    privileged, devices = _get_bool("containers", containers, "allow-privileged"), containers.get("allow-devices", [])
    if not isinstance(devices, list) or not all(isinstance(path, str) for path in devices):
        raise invalid('[containers] allow-devices must be a list of paths, such as ["/dev/fuse"]')
    return privileged, tuple(map(normalize_device_path, devices))


def _parse_volume_plugins(found: object) -> tuple[str, ...]:
    if isinstance(found, list) and all(isinstance(path, str) and path.startswith("/") for path in found):
        return tuple(found)
    raise invalid('[containers] volume-plugins must be a list of directories, such as ["/run/docker/plugins"]')


def _parse_runtimes(found: object) -> Mapping[str, str]:
    if isinstance(found, dict) and all(isinstance(program, str) and program for program in found.values()):
        return found
    raise invalid(
        '[containers.runtimes] must map names to programs, such as nvidia = "/usr/bin/nvidia-container-runtime"'
    )


def normalize_device_path(text: str) -> str:
    """Normalize the path of a device or device directory, so that it can be compared with what containers request.

    Raises:
        SwarmError: INVALID_ARGUMENT, the path is not absolute.
    """
    if not text.startswith("/"):
        raise invalid(f"an allowed device must be an absolute path such as /dev/fuse, not {text!r}")
    return posixpath.normpath(text)


def _reject_unknown_keys(section: str, content: Mapping[str, object], known: tuple[str, ...]) -> None:
    for key in content:
        if key not in known:
            raise invalid(f"[{section}] has an unknown key {key!r}; the valid keys are {', '.join(known)}")


def _get_bool(section: str, content: Mapping[str, object], key: str) -> bool:
    value = content.get(key, False)
    if not isinstance(value, bool):
        raise invalid(f"[{section}] {key} must be true or false")
    return value


def _get_string(section: str, content: Mapping[str, object], key: str) -> str:
    value = content.get(key, "")
    if not isinstance(value, str):
        raise invalid(f"[{section}] {key} must be a string")
    return value
