"""The table of a plan or a deploy that says how each service treats its data, a failed node and an update."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import msgspec

from swarmpy.compose.behavior import HEADINGS, ServiceBehavior, StackDirectories, describe_service
from swarmpy.compose.plan import DeployAction, DeployStep
from swarmpy.deploy.compose_defaults import new_service
from swarmpy.deploy.databases import new_engine_volumes
from swarmpy.deploy.packing.project_volumes import SHARED_LABEL
from swarmpy.deploy.shared_volumes import other_stacks_writers
from swarmpy.deploy.state import list_stack_services, task_nodes
from swarmpy.model.deploys.single_writers import has_remote_database, is_single_database
from swarmpy.model.placement.shared_volumes import GROUP_LABEL, gathering_mounts, listed_in
from swarmpy.model.spec.payloads import writable_archives
from swarmpy.model.storage.image_volumes import can_keep_volumes, inherited_paths, unnamed_data_paths
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.sent_directories import ROOT_LABEL
from swarmpy.model.workload.service import Service

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.image_resolver import ServiceImageResolver
    from swarmpy.deploy.listener import DeployListener
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.cluster.cluster import Cluster
    from swarmpy.model.cluster.node import Node
    from swarmpy.model.spec.service_spec import ServiceSpec


def report_behaviors(listener: DeployListener, stack: str, behaviors: Sequence[ServiceBehavior]) -> None:
    """Report a table of the services' behaviors, unless it would have no rows."""
    rows = sorted((name.removeprefix(f"{stack}_"), *cells) for name, *cells in behaviors)
    if rows:
        listener.table([HEADINGS, *rows])


class StackBehavior:
    """Describes how each service of a plan or a deploy handles its data, a node failure and an update."""

    def __init__(
        self, client: Client, cluster: Cluster, request: DeployRequest, resolver: ServiceImageResolver
    ) -> None:
        self._client, self._cluster, self._resolver, self._stack = client, cluster, resolver, request.name
        self._request = request
        self._policies = {
            service.spec.name: service.pull_policy for service in request.whole or request.desired.services
        }
        self._sent = {service.spec.name: service.sent_directories for service in request.desired.services}
        shared = {path for service in request.desired.services for path in listed_in(service.spec, GROUP_LABEL)}
        parts = (item.spec.labels for item in request.data if item.archive and item.spec is not None)
        with_data = {labels.get(ROOT_LABEL, "") for labels in parts if SHARED_LABEL in labels}
        self._directories = StackDirectories(request.directories, shared, with_data=with_data)
        self._nodes: Sequence[Node] = ()
        self._declared: dict[str, tuple[str, ...] | None] = {}  # the VOLUME paths of each service's image
        self._expected: list[Service] = []

    async def predict(self, steps: Sequence[DeployStep], existing: Sequence[Service]) -> list[ServiceBehavior]:
        """Return the behavior that each service of the files will have after these steps."""
        self._nodes = await self._client.nodes.list()
        after = {service.name: service for service in existing}
        for step in steps:
            if step.action is DeployAction.REMOVE:
                del after[step.name]
            elif step.action is not DeployAction.FREE_PORTS and step.spec is not None:
                after[step.name] = await self._with_spec(step.service, step.spec)
        self._expected = list(after.values())
        writers = await other_stacks_writers(self._client, self._request, [service.spec for service in self._expected])
        self._directories = self._directories._replace(spread=await self._spread_services(existing), writers=writers)
        return list(self._describe(self._expected).values())

    async def changes(self, steps: Sequence[DeployStep], existing: Sequence[Service]) -> list[ServiceBehavior]:
        """Return the new behavior of each service whose behavior these steps change.

        If any new service has data, all new services are included.
        """
        await self.predict(steps, existing)
        return self._changed(existing, self._expected)

    async def corrections(self) -> list[ServiceBehavior]:
        """Return the corrected behavior of the services whose images have `VOLUME` paths that were not predicted."""
        expected = {service.name: set(service.image_volumes) for service in self._expected}
        stored = await list_stack_services(self._client, self._stack)
        found = {
            service.name
            for service in stored
            if not expected.get(service.name, set()).issuperset(service.image_volumes)
        }
        self._declared |= dict.fromkeys(found & self._declared.keys(), ())
        return self._changed(self._expected, stored) if found else []

    async def _spread_services(self, existing: Sequence[Service]) -> set[str]:
        sharing = (service for service in existing if gathering_mounts(service.effective_spec, self._directories.local))
        return {name for name, node_ids in (await task_nodes(self._client, sharing)).items() if len(node_ids) > 1}

    async def _with_spec(self, deployed: Service | None, spec: ServiceSpec) -> Service:
        image, paths = spec.task.container.image, set(inherited_paths(spec, deployed.image_volumes if deployed else ()))
        paths.update(new_engine_volumes(deployed, spec))
        is_reported = deployed is not None and all(
            version.task.container.image == image and can_keep_volumes(version) for version in (deployed.spec, spec)
        )
        declared = () if is_reported or not image else await self._resolver.predict_volumes(image)
        self._declared[spec.name] = declared
        if can_keep_volumes(spec):
            paths.update(unnamed_data_paths(spec.task, declared or ()))
        service = deployed or new_service(self._cluster, spec)
        service = msgspec.structs.replace(
            service, spec=spec, image_volumes=tuple(sorted(paths)), sent_directories=self._sent[spec.name]
        )
        is_remote = service.has_remote_database or has_remote_database(service.effective_spec)
        return msgspec.structs.replace(service, has_remote_database=is_remote and is_single_database(spec))

    def _describe(self, services: Sequence[Service]) -> dict[str, ServiceBehavior]:
        return {
            service.name: describe_service(
                service,
                services,
                self._nodes,
                self._policies[service.name],
                self._declared[service.name],
                self._directories,
            )
            for service in services
            if service.name in self._declared
        }

    def _changed(self, before: Sequence[Service], after: Sequence[Service]) -> list[ServiceBehavior]:
        old, new = self._describe(before), self._describe(after)
        adds_data = any(self._has_data(service) for service in after if service.name in new.keys() - old.keys())
        return [behavior for name, behavior in new.items() if (behavior != old[name] if name in old else adds_data)]

    def _has_data(self, service: Service) -> bool:
        spec = service.effective_spec
        declared = self._declared.get(service.name)
        # If the image's `VOLUME` paths are unknown, and the swarm would not create volumes for them, assume that the
        # service has data. No node reports those paths later, so a wrong guess would never be corrected.
        may_lose_data = declared is None and not spec.mode.kind.is_job and not can_keep_volumes(service.spec)
        unkept = may_lose_data or unnamed_data_paths(service.spec.task, declared or ())
        is_written = mounts_of(spec.task).written or writable_archives(spec.task.container)
        return bool(is_written or unkept or GROUP_LABEL in spec.labels)
