"""Defers root's ownership of a deployed secret or config until a deploy replaces the service's tasks anyway. Pure.

COMPAT(0.11.0): 0.9.0 stored an explicit `uid: "0"` like an omitted one, so the task's user may own such a file. The
same stack file must not restart the tasks after the upgrade. A program that can then no longer read the file fails in a
rollout, which is rolled back, rather than at some later restart.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.compose.diff.equivalence import normalize_spec
from swarmpy.model.spec.payloads import file_references
from swarmpy.model.spec.service_spec import EXPLICIT_ROOT, ServiceSpec
from swarmpy.model.workload.template import target_ports, task_template


def keep_file_owners(spec: ServiceSpec, deployed: ServiceSpec) -> ServiceSpec:
    """Return `spec` without `EXPLICIT_ROOT`, if that is all for which it would replace the deployed tasks."""
    container = spec.task.container
    secrets, configs = (
        tuple(replace(file, uid="0") if file.uid == EXPLICIT_ROOT else file for file in files)
        for files in (container.secrets, container.configs)
    )
    kept = replace(spec, task=replace(spec.task, container=replace(container, secrets=secrets, configs=configs)))
    if kept == spec:
        return spec
    old, new = (task_template(version.task, target_ports(version)) for version in map(normalize_spec, (deployed, kept)))
    return kept if old == new else spec


def owner_notes(spec: ServiceSpec, deployed: ServiceSpec) -> Iterator[str]:
    """Yield a note for each deployed file that is to become root's."""
    stored = {(file.source, file.uid, file.gid) for _, file in file_references(deployed.task.container)}
    for noun, file in file_references(spec.task.container):
        if file.uid == EXPLICIT_ROOT and (file.source, "0", "0") in stored:
            flag = f"--{noun}-add source={file.source},target={file.target},uid=0,mode=0{file.mode:o}"
            yield (
                f"root will own {noun} {file.source} once a deploy replaces the tasks of {spec.name}: "
                f"to have that at once, run `swarmpy service update {flag} {spec.name}`"
            )
