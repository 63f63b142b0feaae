"""The keys with which a Compose service refers to another one: `links` and `volumes_from`."""

from __future__ import annotations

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
            if alias not in ("", other):
                links.append((declared.mapping["links"], f"services.{short}.{item}", other, alias))
    owners: defaultdict[str, set[str]] = defaultdict(set)
    for service in converted:
        for name in (name for network in service.spec.task.networks for name in network.aliases):
            owners[name].add(service.short)
    for _, _, other, alias in links:
        owners[alias].add(other)
    added: defaultdict[str, list[str]] = defaultdict(list)
    for node, path, other, alias in links:
        if other not in services:
            diagnostics.warn(node, path, f"is ignored: there is no service {other}")
        elif problem := next(check_alias(path, alias), None):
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


def reject_volumes_from(services: Mapping[str, YamlNode], diagnostics: StackDiagnostics) -> None:
    """Record an error for each `volumes_from`, with the mounts that the user should write instead.

    Copying the mounts automatically could lose data unnoticed, because `volumes_from` also shares anonymous volumes,
    including those that the image declares.
    """
    for short, service in services.items():
        for item, entry in diagnostics.read_each(service.mapping, "volumes_from", f"services.{short}", values.text):
            other, _, access = entry.partition(":")
            mounts = _short_mounts(services[other], read_only=access == "ro") if other in services else []
            own = {mount.split(":")[1] for mount in _short_mounts(service, read_only=False)}
            if missing := [mount for mount in mounts if mount.split(":")[1] not in own]:
                fix = f"and add {', '.join(missing)} to the volumes of {short}"
            else:
                fix = (
                    f"since {short} has its own mounts at all of those paths"
                    if mounts
                    else "and mount a named volume in both"
                )
            message = f"is not supported, and the data would be missing: remove it, {fix}"
            diagnostics.error(service.mapping["volumes_from"], f"services.{short}.{item}", message)


def _short_mounts(service: YamlNode, *, read_only: bool) -> list[str]:
    """Return a service's `volumes` entries if all have the short form `SOURCE:TARGET`, and otherwise an empty list."""
    listed = service.mapping["volumes"].value if "volumes" in service.mapping else None
    entries = [item.value for item in listed] if isinstance(listed, list) else []
    mounts = [entry for entry in entries if isinstance(entry, str) and ":" in entry]
    if len(mounts) < len(entries):
        return []
    return [":".join((*mount.split(":")[:2], "ro")) if read_only else mount for mount in mounts]
