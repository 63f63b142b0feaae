"""Repeatable service flags: adding and removing items in a spec's lists and maps."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import chain
from pathlib import Path
from types import MappingProxyType
from typing import Final

import msgspec

from swarmpy.cli.flags import isolation
from swarmpy.cli.flags.flag import Flag
from swarmpy.cli.flags.values import FlagValues
from swarmpy.errors import invalid
from swarmpy.model.cluster.constraints import normalize_constraint
from swarmpy.model.deploys.restrictions import keep_sources
from swarmpy.model.networking.endpoints import Transport, addresses_conflict
from swarmpy.model.spec.kernel import capability_name
from swarmpy.model.spec.payloads import CONFIGS_DIR, SECRETS_DIR
from swarmpy.model.spec.secret_variables import variable_name
from swarmpy.model.spec.service_spec import ContainerSpec, Mount, PortSpec, ServiceSpec
from swarmpy.parsing.file_references import merge_file_references, parse_file_reference
from swarmpy.parsing.mounts import parse_mount
from swarmpy.parsing.networks import merge_networks, parse_network, resolve_network_name, with_network_names
from swarmpy.parsing.pairs import merge_env, normalize_host_entry, parse_env, parse_labels
from swarmpy.parsing.ports import deduplicate_ports, parse_expose, parse_publish, parse_target
from swarmpy.parsing.ulimits import merge_ulimits, parse_ulimit
from swarmpy.util.units import is_whole_number

_RESET: Final = "RESET"
NO_NETWORK_NAMES: Final[Mapping[str, str]] = MappingProxyType({})

LIST_FLAGS: Final = (
    *isolation.LIST_FLAGS,
    Flag("config", "CONFIG", "Config to mount: NAME, or source=NAME,target=PATH,uid=0,gid=0,mode=0444", many=True),
    Flag("dns", "ADDRESS", "DNS server", many=True),
    Flag("dns-option", "OPTION", "DNS resolver option", many=True),
    Flag("dns-search", "DOMAIN", "DNS search domain", many=True),
    Flag("host", "NAME:ADDRESS", "Host-to-IP mapping in /etc/hosts", many=True),
    Flag("mount", "MOUNT", "Filesystem mount: type=bind|volume|tmpfs,source=...,target=...", many=True),
    Flag(
        "secret",
        "SECRET",
        "Secret to mount: NAME, or source=NAME,target=PATH,uid=0,gid=0,mode=0444; as a variable: source=NAME,env=VAR",
        many=True,
    ),
    Flag("sysctl", "NAME=VALUE", "Namespaced kernel parameter", many=True),
    Flag("constraint", "EXPRESSION", "Placement constraint, such as node.labels.zone==a", many=True),
    Flag(
        "placement-pref",
        "spread=LABEL",
        "Placement preference: spread tasks evenly over the values of node.labels.NAME",
        many=True,
    ),
    Flag("container-label", "KEY=VALUE", "Container label", many=True),
    Flag("env", "KEY[=VALUE]", "Environment variable", short="e", many=True),
    Flag("expose", "PORT[/PROTOCOL]", "Unpublished port, reachable only through the service name", many=True),
    Flag(
        "generic-resource", "KIND=NUMBER", "Generic resource to reserve, as declared in a node's node.toml", many=True
    ),
    Flag("group", "GROUP", "Supplementary group of the task's user", many=True),
    Flag("label", "KEY=VALUE", "Service label", short="l", many=True),
    Flag("network", "NETWORK", "Network to attach to: NAME, or name=NAME,alias=ALIAS", many=True),
    Flag("publish", "PORT", "Published port: [PUBLISHED:]TARGET[/PROTOCOL][,OPTION=VALUE...]", short="p", many=True),
    Flag("ulimit", "NAME=SOFT[:HARD]", "Ulimit for the task's processes", many=True),
)

# These have no -add/-rm pairs: --cap-add undoes --cap-drop, and vice versa.
CAPABILITY_FLAGS: Final = (
    Flag("cap-add", "CAPABILITY", "Add a Linux capability, or ALL", many=True),
    Flag("cap-drop", "CAPABILITY", "Drop a Linux capability, or ALL", many=True),
)


def apply_list_flags(
    spec: ServiceSpec,
    flags: FlagValues,
    environ: Mapping[str, str],
    *,
    added: str = "",
    removed: str = "",
    networks: Mapping[str, str] = NO_NETWORK_NAMES,
) -> ServiceSpec:
    """Return `spec` with the items from repeatable flags added and removed.

    Args:
        added, removed: flag name suffixes: empty for create, `-add` and `-rm` for update.
        networks: network names by ID. Flags use names, but stored specs use IDs.
    """
    to_remove = _removal_lookup(flags, removed)

    constraints = _merge_items(
        spec.task.placement.constraints,
        map(normalize_constraint, flags.items(f"constraint{added}")),
        map(_strip_whitespace, to_remove("constraint")),
    )
    preferences = _merge_items(
        spec.task.placement.preferences, flags.items(f"placement-pref{added}"), to_remove("placement-pref")
    )
    placement = msgspec.structs.replace(spec.task.placement, constraints=constraints, preferences=preferences)
    return msgspec.structs.replace(
        spec,
        labels=_merge_labels(spec.labels, flags, f"label{added}", to_remove("label")),
        task=msgspec.structs.replace(
            spec.task,
            container=_apply_container_flags(spec.task.container, flags, environ, added, removed),
            placement=placement,
            reservations=msgspec.structs.replace(
                spec.task.reservations,
                generic=_merge_generic_resources(
                    spec.task.reservations.generic, flags, added, to_remove("generic-resource")
                ),
            ),
            networks=merge_networks(
                with_network_names(spec.task.networks, networks),
                flags.parse_items(f"network{added}", parse_network),
                [resolve_network_name(ref, networks) for ref in to_remove("network")],
            ),
        ),
        endpoint=msgspec.structs.replace(spec.endpoint, ports=_merge_ports(spec.endpoint.ports, flags, added, removed)),
    )


def _apply_container_flags(
    container: ContainerSpec, flags: FlagValues, environ: Mapping[str, str], added: str, removed: str
) -> ContainerSpec:
    to_remove = _removal_lookup(flags, removed)

    return msgspec.structs.replace(
        container,
        env=merge_env(container.env, _parse_env_flag(flags, f"env{added}", environ), to_remove("env")),
        labels=_merge_labels(container.labels, flags, f"container-label{added}", to_remove("container-label")),
        groups=_merge_items(container.groups, flags.items(f"group{added}"), to_remove("group")),
        dns=_merge_items(container.dns, flags.items(f"dns{added}"), to_remove("dns")),
        dns_options=_merge_items(container.dns_options, flags.items(f"dns-option{added}"), to_remove("dns-option")),
        dns_search=_merge_items(container.dns_search, flags.items(f"dns-search{added}"), to_remove("dns-search")),
        hosts=_merge_hosts(container.hosts, flags.items(f"host{added}"), to_remove("host")),
        mounts=_merge_mounts(
            container.mounts,
            flags.parse_items(f"mount{added}", lambda text: parse_mount(text, Path.cwd())),
            to_remove("mount"),
        ),
        secrets=merge_file_references(
            (
                secret
                for secret in container.secrets
                if not (name := variable_name(secret)) or name not in to_remove("env")
            ),
            flags.parse_items(f"secret{added}", parse_file_reference),
            to_remove("secret"),
            SECRETS_DIR,
        ),
        configs=merge_file_references(
            container.configs,
            flags.parse_items(f"config{added}", parse_file_reference),
            to_remove("config"),
            CONFIGS_DIR,
        ),
        sysctls=_merge_labels(container.sysctls, flags, f"sysctl{added}", _strip_values(to_remove("sysctl"))),
        isolation=isolation.apply_isolation_flags(container.isolation, flags, added=added, removed=removed),
        **_merge_capabilities(container, flags),
        ulimits=merge_ulimits(
            container.ulimits, flags.parse_items(f"ulimit{added}", parse_ulimit), _strip_values(to_remove("ulimit"))
        ),
    )


def _strip_values(removed: Iterable[str]) -> list[str]:
    """Strip values from the items to remove, so that `nofile=1024` removes `nofile`."""
    return [text.partition("=")[0] for text in removed]


def _removal_lookup(flags: FlagValues, removed: str) -> Callable[[str], tuple[str, ...]]:
    """Return a function that maps a flag name to the values of its `-rm` flag."""
    return lambda name: flags.items(name + removed) if removed else ()


def _parse_env_flag(flags: FlagValues, flag: str, environ: Mapping[str, str]) -> tuple[str, ...]:
    entries = flags.parse_items(flag, lambda text: parse_env((text,), environ, keep_unset=True))
    return merge_env((), chain.from_iterable(entries))


def _merge_generic_resources(
    current: Mapping[str, int], flags: FlagValues, added: str, removed: Iterable[str]
) -> dict[str, int]:
    """Return the generic resource amounts by kind, with flags such as `gpu=2` applied."""
    amounts = {kind: amount for kind, amount in current.items() if kind not in set(removed)}
    return {**amounts, **dict(flags.parse_items(f"generic-resource{added}", _parse_generic_resource))}


def _parse_generic_resource(text: str) -> tuple[str, int]:
    kind, _, number = text.partition("=")
    if not kind or not is_whole_number(number):
        raise invalid(f'invalid generic resource "{text}": use KIND=NUMBER, such as gpu=2')
    return kind, int(number)


def _merge_labels(current: Mapping[str, str], flags: FlagValues, flag: str, removed: Iterable[str]) -> dict[str, str]:
    labels = {key: value for key, value in current.items() if key not in set(removed)}
    for item in flags.parse_items(flag, lambda text: parse_labels((text,))):
        labels.update(item)
    return labels


def _merge_hosts(current: Iterable[str], added: Iterable[str], removed: Iterable[str]) -> tuple[str, ...]:
    """Return the updated `NAME:ADDRESS` host entries. Removing a bare name removes all of its addresses."""
    to_remove = set(map(normalize_host_entry, removed))
    kept = [entry for entry in current if entry not in to_remove and entry.partition(":")[0] not in to_remove]
    return tuple(dict.fromkeys((*kept, *map(normalize_host_entry, added))))


def _merge_mounts(current: Iterable[Mount], added: Sequence[Mount], removed: Iterable[str]) -> tuple[Mount, ...]:
    """Return the updated mounts. An added mount replaces the existing mount with the same target.

    If two added mounts have the same target, both are kept, so that spec validation rejects them.
    """
    to_remove = set(removed)
    by_target = {mount.target: mount for mount in added}
    kept = [by_target.get(mount.target, mount) for mount in current if mount.target not in to_remove]
    return (*kept, *(mount for mount in added if mount not in kept))


def _merge_capabilities(container: ContainerSpec, flags: FlagValues) -> dict[str, tuple[str, ...]]:
    """Return the updated `cap_add` and `cap_drop` lists. A flag that reverses an existing entry only removes it.

    So `--cap-drop ALL` after `--cap-add ALL` leaves the default set, as in Docker. RESET clears the list.
    """
    if not flags.any("cap-add", "cap-drop"):
        return {}  # keep the names as a stack file spelled them: normalizing them would replace the tasks
    added, dropped = (list(map(_normalize_capability, flags.items(flag))) for flag in ("cap-add", "cap-drop"))
    now_added = [] if _RESET in added else list(map(_normalize_capability, container.cap_add))
    now_dropped = [] if _RESET in dropped else list(map(_normalize_capability, container.cap_drop))
    for names, same_list, opposite_list in (
        ([name for name in dropped if name not in added], now_dropped, now_added),
        (added, now_added, now_dropped),
    ):
        for name in dict.fromkeys(names):
            if name in opposite_list:
                opposite_list.remove(name)
            elif name not in (_RESET, *same_list):
                same_list.append(name)
    return {"cap_add": tuple(now_added), "cap_drop": tuple(now_dropped)}


def _normalize_capability(name: str) -> str:
    """Return a capability's canonical name, or RESET. Unknown names are left for spec validation to reject."""
    return capability_name(name) or (_RESET if name.upper() == _RESET else name)


def _merge_items(current: Iterable[str], added: Iterable[str], removed: Iterable[str]) -> tuple[str, ...]:
    to_remove = set(removed)
    kept = [item for item in current if item not in to_remove and _strip_whitespace(item) not in to_remove]
    return tuple(dict.fromkeys((*kept, *added)))


def _strip_whitespace(expression: str) -> str:
    return "".join(expression.split())


def _merge_ports(current: Sequence[PortSpec], flags: FlagValues, added: str, removed: str) -> tuple[PortSpec, ...]:
    """Return the updated ports. An added port replaces one with the same published port or auto-assigned target.

    Unless it has an `allow` list, it inherits that of the port which it replaces, even if the flags remove that port.
    Conflicts between added ports are left to spec validation.
    """
    ports = list(current)
    if removed:
        for named in flags.parse_items(f"publish{removed}", parse_publish):  # matched by target port, as in Docker
            for unwanted in named:
                ports = [p for p in ports if not _is_target(p, unwanted.target, unwanted.transport, publish=True)]
        for target, transport in flags.parse_items(f"expose{removed}", parse_target):
            ports = [p for p in ports if not _is_target(p, target, transport, publish=False)]
    new = tuple(
        chain.from_iterable(
            (*flags.parse_items(f"publish{added}", parse_publish), *flags.parse_items(f"expose{added}", parse_expose))
        )
    )
    kept = (old for old in ports if not any(_ports_conflict(old, port) for port in new))
    return keep_sources(current, deduplicate_ports((*kept, *new)))


def _is_target(port: PortSpec, target: int, transport: Transport, *, publish: bool) -> bool:
    return port.publish is publish and port.target == target and port.transport is transport


def _ports_conflict(old: PortSpec, new: PortSpec) -> bool:
    if old.transport is not new.transport:
        return False
    if new.published:
        return old.published == new.published and addresses_conflict(old.address, new.address)
    return (old.target, old.published, old.publish, old.mode) == (new.target, 0, new.publish, new.mode)
