"""Validation of container-only fields: host name, mounts, DNS, capabilities and sysctls."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Iterator
from typing import Final

from swarmpy.errors import Problem, SwarmError
from swarmpy.model.networking.network import HOST_GATEWAY
from swarmpy.model.spec.kernel import capability_name, is_namespaced
from swarmpy.model.spec.service_spec import TMPFS_BOOLEAN_OPTIONS, TMPFS_NUMERIC_OPTIONS, ContainerSpec, Mount
from swarmpy.model.states import MountType
from swarmpy.model.storage.volume import find_option_error
from swarmpy.model.validate.checks import check_labels, check_no_nul
from swarmpy.util import units
from swarmpy.util.addresses import is_ip_address

_HOSTNAME: Final = re.compile(r"[a-z0-9_](?:[a-z0-9_.-]{0,62}[a-z0-9_])?", re.ASCII | re.IGNORECASE)
_WORD: Final = re.compile(r"[!-~]+", re.ASCII)
_VOLUME: Final = re.compile(r"[a-z0-9][a-z0-9_.-]{0,254}", re.ASCII | re.IGNORECASE)
_DRIVER: Final = re.compile(r"[a-z0-9][a-z0-9_.:/@-]*", re.ASCII | re.IGNORECASE)
_PERCENTAGE: Final = re.compile(r"[1-9]\d?%|100%", re.ASCII)
_MODE: Final = re.compile(r"0?[0-7]{1,4}", re.ASCII)
_PROPAGATIONS: Final = ("private", "rprivate", "shared", "rshared", "slave", "rslave")
_RECURSIVE: Final = {"disabled": False, "writable": True, "readonly": True}
"""Values of a bind mount's `recursive` option, and whether each requires a read-only mount."""
_OPTIONS: Final = {
    MountType.BIND: ("propagation", "recursive"),
    MountType.VOLUME: ("nocopy", "subpath"),
    MountType.TMPFS: ("mode", "size", *TMPFS_NUMERIC_OPTIONS, *TMPFS_BOOLEAN_OPTIONS),
}
MAX_DNS_SERVERS: Final = 3
_MAX_SEARCH_CHARACTERS: Final = 256


def check_isolation(path: str, container: ContainerSpec) -> Iterator[Problem]:
    """Check the fields that only a container has."""
    yield from _check_hostname(f"{path}.hostname", container.hostname)
    yield from _check_name_resolution(path, container)
    yield from _check_mounts(f"{path}.mounts", container.mounts)
    for field in ("cap_add", "cap_drop"):
        for number, name in enumerate(getattr(container, field)):
            if not capability_name(name):
                yield Problem(
                    f"{path}.{field}[{number}]", f"{name!r} is not a capability: use one such as NET_ADMIN, or ALL"
                )
    for name, value in sorted(container.sysctls.items()):
        at = f"{path}.sysctls[{name!r}]"
        if not is_namespaced(name):
            yield Problem(at, "is not namespaced and would affect the whole host: set it on the nodes, or remove it")
        yield from check_no_nul(at, value)


def is_hostname(text: str) -> bool:
    """Return whether the text is a valid host name, or a template that may expand to one."""
    return "{{" in text or _HOSTNAME.fullmatch(text) is not None


def _check_hostname(path: str, hostname: str) -> Iterator[Problem]:
    if hostname and not is_hostname(hostname):
        yield Problem(path, f"{hostname!r} is not a host name: use at most 64 letters, digits, '-', '_' and '.'")


def _check_name_resolution(path: str, container: ContainerSpec) -> Iterator[Problem]:
    for number, entry in enumerate(container.hosts):
        if not _is_hosts_entry(entry):
            yield Problem(f"{path}.hosts[{number}]", f"{entry!r} is not NAME:ADDRESS: write one such as db:10.0.0.5")
    for number, server in enumerate(container.dns):
        if not is_ip_address(server):
            yield Problem(f"{path}.dns[{number}]", f"{server!r} is not an IP address")
    if len(container.dns) > MAX_DNS_SERVERS:
        yield Problem(
            f"{path}.dns", f"{len(container.dns)} DNS servers are too many: resolvers use at most {MAX_DNS_SERVERS}"
        )
    for field in ("dns_search", "dns_options"):
        yield from _check_single_words(f"{path}.{field}", getattr(container, field))
    if len(" ".join(container.dns_search)) > _MAX_SEARCH_CHARACTERS:
        yield Problem(f"{path}.dns_search", f"is longer than {_MAX_SEARCH_CHARACTERS} characters: remove some domains")


def _check_single_words(path: str, words: Iterable[str]) -> Iterator[Problem]:
    for number, word in enumerate(words):
        if _WORD.fullmatch(word) is None:
            yield Problem(f"{path}[{number}]", f"{word!r} is not one word")


def _is_hosts_entry(entry: str) -> bool:
    """Return whether a hosts entry has the form `name:address` or, as in Docker's API, `address name...`."""
    address, *names = entry.split() or [""]
    if names:
        return is_ip_address(address) and all(_WORD.fullmatch(name) for name in names)
    name, colon, address = entry.partition(":")
    return bool(colon) and _HOSTNAME.fullmatch(name) is not None and (address == HOST_GATEWAY or is_ip_address(address))


def _check_mounts(path: str, mounts: tuple[Mount, ...]) -> Iterator[Problem]:
    targets: dict[str, int] = {}
    for number, mount in enumerate(mounts):
        at = f"{path}[{number}]"
        for field in ("source", "target"):
            yield from check_no_nul(f"{at}.{field}", getattr(mount, field))
        if not mount.target.startswith("/") or posixpath.normpath(mount.target).strip("/") == "":
            yield Problem(f"{at}.target", f"{mount.target!r} is not an absolute path below /: use one such as /data")
        first = targets.setdefault(posixpath.normpath(mount.target), number)
        if first != number:
            yield Problem(f"{at}.target", f"{mount.target} is also the target of another mount: remove one")
        yield from _check_mount_source(at, mount)
        yield from _check_mount_options(at, mount)
        yield from _check_driver_options(f"{at}.driver_options", mount)
        if mount.driver and (mount.type is not MountType.VOLUME or _DRIVER.fullmatch(mount.driver) is None):
            yield Problem(f"{at}.driver", f"{mount.driver!r} is not a volume driver: use a plugin's name")
        yield from check_labels(f"{at}.labels", mount.labels)
        if mount.labels and mount.type is not MountType.VOLUME:
            yield Problem(
                f"{at}.labels", f"apply only to volumes, not to a {mount.type.name.lower()} mount: remove them"
            )


def _check_mount_source(path: str, mount: Mount) -> Iterator[Problem]:
    match mount.type:
        case MountType.BIND if not mount.source.startswith(("/", "{{")):
            yield Problem(
                f"{path}.source", f"{mount.source!r} is not an absolute path on the node: it must start with /"
            )
        case MountType.VOLUME if mount.driver:
            return  # plugins have their own naming rules, and may use paths
        case MountType.VOLUME if mount.source and "{{" not in mount.source and not _VOLUME.fullmatch(mount.source):
            yield Problem(
                f"{path}.source",
                f"{mount.source!r} is not a volume name: use letters, digits, _ . and -, starting with a letter or "
                "digit",
            )
        case MountType.TMPFS if mount.source:
            yield Problem(f"{path}.source", "a tmpfs has no source: remove it")
        case MountType.TMPFS if mount.read_only:
            yield Problem(
                f"{path}.read_only", "a read-only tmpfs would always be empty: remove the option or the mount"
            )
        case _:
            return


def _check_mount_options(path: str, mount: Mount) -> Iterator[Problem]:
    for name, value in sorted(mount.options.items()):
        at = f"{path}.options[{name!r}]"
        if name not in _OPTIONS[mount.type]:
            known = ", ".join(_OPTIONS[mount.type])
            yield Problem(at, f"is not an option of a {mount.type.name.lower()} mount: use {known}")
        elif name == "propagation" and value not in _PROPAGATIONS:
            yield Problem(at, f"{value!r} is not one of {', '.join(_PROPAGATIONS)}")
        elif name == "recursive":
            yield from _check_recursive(at, value, mount)
        elif name in ("nocopy", *TMPFS_BOOLEAN_OPTIONS) and value not in ("true", "false"):
            yield Problem(at, f"{value!r} is neither true nor false")
        elif name == "subpath":
            yield from _check_subpath(at, value, mount)
        elif name == "mode" and _MODE.fullmatch(value) is None:
            yield Problem(at, f"{value!r} is not an octal number such as 1777")
        elif name in TMPFS_NUMERIC_OPTIONS and not units.is_whole_number(value):
            yield Problem(at, f"{value!r} is not a number")
        elif name == "size" and _PERCENTAGE.fullmatch(value) is None:
            yield from _check_size(at, value)


def _check_recursive(path: str, value: str, mount: Mount) -> Iterator[Problem]:
    if value not in _RECURSIVE:
        yield Problem(path, f"{value!r} is not one of enabled, {', '.join(_RECURSIVE)}")
    elif _RECURSIVE[value] and not mount.read_only:
        yield Problem(path, f"{value!r} requires a read-only mount: add readonly")


def _check_subpath(path: str, value: str, mount: Mount) -> Iterator[Problem]:
    """Check a volume mount's `subpath` option."""
    if not mount.source:
        yield Problem(path, "requires a named volume: an anonymous volume starts empty")
    if not value or value.startswith("/") or ".." in value.split("/"):
        yield Problem(path, f"{value!r} is not inside the volume: use a relative path such as logs/app")
    yield from check_no_nul(path, value)


def _check_driver_options(path: str, mount: Mount) -> Iterator[Problem]:
    if mount.driver_options and mount.type is not MountType.VOLUME:
        yield Problem(path, f"apply only to volumes, not to a {mount.type.name.lower()} mount: remove them")
    elif not mount.driver and (fault := find_option_error(mount.driver_options)):
        yield Problem(path, fault)
    for name, value in sorted(mount.driver_options.items()):
        yield from check_no_nul(f"{path}[{name!r}]", value)


def _check_size(path: str, value: str) -> Iterator[Problem]:
    try:
        size = units.parse_memory_bytes(value)
    except SwarmError as error:
        yield Problem(path, error.message)
        return
    if size <= 0:
        yield Problem(path, f"{value!r} is not a size above 0: use a value such as 64m")
