"""The keys with which a Compose service refers to another one: `links` and `volumes_from`."""

from __future__ import annotations

import posixpath
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace

import msgspec

from swarmpy.compose import values
from swarmpy.compose.diagnostics import StackDiagnostics
from swarmpy.compose.files.tree import YamlNode
from swarmpy.compose.order import StackService
from swarmpy.model.validate.names import check_alias


def with_link_aliases(
    converted: Sequence[StackService], services: Mapping[str, YamlNode], diagnostics: StackDiagnostics
) -> list[StackService]:
    """Turn `links` into network aliases: the link `db:database` gives the service `db` the alias `database`.

    A link is visible only to the service that declares it, but an alias is visible on the whole network. An alias that
    would refer to two services is therefore left out, with a warning.
    """
    links = []
    for short, declared in services.items():
        for item, link in diagnostics.read_each(declared.mapping, "links", f"services.{short}", values.text):
            other, _, alias = link.partition(":")
            node, path = declared.mapping["links"], f"services.{short}.{item}"
            if other not in services:
                diagnostics.warn(node, path, f"is ignored: there is no service {other}")
            elif alias not in ("", other):
                links.append((node, path, other, alias))
    owners: defaultdict[str, set[str]] = defaultdict(set)
    for service in converted:
        for name in (name for network in service.spec.task.networks for name in network.aliases):
            owners[name].add(service.short)
    for _, _, other, alias in links:
        owners[alias].add(other)
    added: defaultdict[str, list[str]] = defaultdict(list)
    for node, path, other, alias in links:
        if problem := next(check_alias(path, alias), None):
            diagnostics.warn(node, path, f"is ignored: {problem.message}")
        elif rivals := owners[alias] - {other}:
            diagnostics.warn(node, path, f"is ignored: {alias} also stands for {min(rivals)}; connect to {other}")
        else:
            added[other].append(alias)
    return [_with_aliases(service, added[service.short]) for service in converted]


def _with_aliases(service: StackService, aliases: Sequence[str]) -> StackService:
    # Skip attachments without aliases: they are to predefined networks, such as `host`, which have no DNS.
    networks = tuple(
        msgspec.structs.replace(network, aliases=tuple(dict.fromkeys((*network.aliases, *aliases))))
        if network.aliases
        else network
        for network in service.spec.task.networks
    )
    task = msgspec.structs.replace(service.spec.task, networks=networks)
    return replace(service, spec=msgspec.structs.replace(service.spec, task=task))


def with_volumes_from(services: Mapping[str, YamlNode], diagnostics: StackDiagnostics) -> dict[str, YamlNode]:
    """Add to each service's `volumes` the named volumes and bind mounts of the services in its `volumes_from`.

    Volumes without a name belong to one service. Only a deploy can read those of an image, so it checks for them.
    """
    found = dict(services)
    for short, service in services.items():
        keys, shared = service.mapping, dict[str, YamlNode]()
        for item, entry in diagnostics.read_each(keys, "volumes_from", f"services.{short}", values.text):
            other, _, access = entry.partition(":")
            source, path = services.get(other), f"services.{short}.{item}"
            if source is None or "volumes_from" in source.mapping:
                diagnostics.error(keys["volumes_from"], path, "name the services that list the volumes themselves")
            elif mounts := {target: mount for target, (has_source, mount) in _mounts(source).items() if has_source}:
                shared |= {target: _read_only(mount) if access == "ro" else mount for target, mount in mounts.items()}
            else:
                diagnostics.error(keys["volumes_from"], path, f"{other} lists no named volume: mount one at its data")
        if added := [shared[target] for target in shared if target not in _mounts(service)]:
            own = diagnostics.read(keys, "volumes", f"services.{short}", lambda node: node.items) or []
            found[short] = replace(service, value={**keys, "volumes": YamlNode([*own, *added], service.location)})
    return found


def _mounts(service: YamlNode) -> dict[str, tuple[bool, YamlNode]]:
    """Return a service's `volumes` by target, each with whether it has a source. They are validated later."""
    listed, found = service.mapping["volumes"].value if "volumes" in service.mapping else None, {}
    for mount in listed if isinstance(listed, list) else ():
        if isinstance(mount.value, dict):
            source, target = (mount.value[key].value if key in mount.value else "" for key in ("source", "target"))
        else:
            source, target = text.split(":")[:2] if ":" in (text := str(mount.value)) else ("", text)
        found[posixpath.normpath(str(target))] = (bool(source), mount)
    return found


def _read_only(mount: YamlNode) -> YamlNode:
    if isinstance(mount.value, dict):
        return replace(mount, value={**mount.value, "read_only": YamlNode(True, mount.location)})
    return replace(mount, value=":".join((*str(mount.value).split(":")[:2], "ro")))
