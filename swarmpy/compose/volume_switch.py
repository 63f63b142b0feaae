"""Guard against a deploy that switches a stack to another volume only because of how its files are merged.

Earlier releases merged a repeated volume declaration by key, as Compose does. Now the later one replaces it, so the
same files can name a different volume than the one that holds the stack's data.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from swarmpy.compose.diagnostics import StackDiagnostics
from swarmpy.compose.files.tree import SourceLocation, YamlNode
from swarmpy.compose.service.volumes import StackVolume, StackVolumes, parse_stack_volumes
from swarmpy.errors import precondition
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.volume import LOCAL, LocalVolume


@dataclass(frozen=True)
class AmbiguousVolume:
    """A volume that two stack files declare, where the way of combining the declarations matters.

    `replaced` is the volume if the later declaration replaces the earlier one, and `merged` if their keys are merged.
    """

    short: str
    location: SourceLocation
    replaced: StackVolume
    merged: StackVolume


def ambiguous_volumes(volumes: StackVolumes, compose_volumes: Mapping[str, YamlNode]) -> Iterator[AmbiguousVolume]:
    """Yield the redeclared volumes whose name, driver or options differ between replacing and merging."""
    for short, node in compose_volumes.items():
        document = YamlNode({"volumes": YamlNode({short: node}, node.location)}, node.location)
        # Ignore errors in the merged variant, which is not deployed.
        merged = _identity(parse_stack_volumes(document, volumes.stack, StackDiagnostics()).declared[short])
        if short in volumes.declared and (replaced := _identity(volumes.declared[short])) != merged:
            yield AmbiguousVolume(short, node.location, replaced, merged)


def check_no_switch(
    stack: str,
    ambiguous: Iterable[AmbiguousVolume],
    desired: Sequence[ServiceSpec],
    deployed: Sequence[ServiceSpec],
    on_node: Iterable[LocalVolume],
) -> None:
    """Reject a deploy that would switch the stack away from its data because of an ambiguous volume declaration.

    Args:
        on_node: this node's volumes, which outlive `stack rm`.

    Raises:
        SwarmError: FAILED_PRECONDITION, explaining how to keep the volume or confirm the switch.
    """
    wanted, present = _mounted_volumes(desired), _mounted_volumes(deployed)
    leftover = [
        StackVolume(volume.name, "" if volume.driver == LOCAL else volume.driver, volume.options)
        for volume in on_node
        if volume.labels.get(STACK_LABEL) == stack
    ]
    problems = []
    for switch in ambiguous:
        mount_keys = [mount_key for mount_key, volume in wanted.items() if volume == switch.replaced]
        used = [present[mount_key] for mount_key in mount_keys if mount_key in present]
        if (
            mount_keys
            and not used
            and switch.merged in (*present.values(), *leftover)
            and switch.merged not in wanted.values()
        ):
            used = [switch.merged]
        if other := next((volume for volume in used if volume != switch.replaced), None):
            problems.append(
                f"{switch.location}: volumes.{switch.short} replaces the earlier file's declaration, which would switch"
                f" stack {stack} from volume {_describe(other)} to {_describe(switch.replaced)}, without its data."
                " To keep the volume, repeat the earlier file's keys here;"
                f" to switch, write `{switch.short}: !override` or remove the earlier declaration"
            )
    if problems:
        raise precondition("\n".join(problems))


def _mounted_volumes(specs: Iterable[ServiceSpec]) -> dict[tuple[str, str], StackVolume]:
    """Return the volumes that services mount, by service name and target."""
    return {
        (spec.name, record.target): StackVolume(record.volume, record.mount.driver, record.mount.driver_options)
        for spec in specs
        for record in mounts_of(spec.task).all
        if record.volume
    }


def _identity(volume: StackVolume) -> StackVolume:
    return StackVolume(volume.name, volume.driver, volume.options)


def _describe(volume: StackVolume) -> str:
    """Describe a volume by name, driver and device. Other options are omitted because they may hold passwords."""
    details = [volume.driver, volume.options.get("device", "with driver_opts" if volume.options else "")]
    return f"{volume.name} ({', '.join(filter(None, details))})" if any(details) else volume.name
