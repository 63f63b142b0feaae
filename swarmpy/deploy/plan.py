"""The dry run of `swarmpy stack plan`, which finds what a deploy would change."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from swarmpy.client.manager_check import require_current_managers
from swarmpy.compose.diff.diff import diff_specs, replaces_tasks
from swarmpy.compose.plan import DeployAction, DeployStep, plan_deploy
from swarmpy.compose.warning_format import join_words
from swarmpy.deploy.changes import PlannedChange
from swarmpy.deploy.checks import check_stack
from swarmpy.deploy.data import apply_data, list_data, unused_data
from swarmpy.deploy.databases import UnsavedDatabases, carried_paths
from swarmpy.deploy.kept_images import KeptImages
from swarmpy.deploy.networks import changes_ipv6, list_stack_networks, unused_networks, warn_about_difference
from swarmpy.deploy.preparation import report_removals
from swarmpy.deploy.review import review_final
from swarmpy.deploy.state import fetch_stack_state
from swarmpy.deploy.table import table_rows
from swarmpy.model.states import ModeKind, enum_name
from swarmpy.model.storage.services.project_files import changed_directories

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.convert import ConvertedStack
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.deploys.stack_plan import ServiceBehavior
    from swarmpy.model.networking.network import Network
    from swarmpy.model.spec.service_spec import ServiceSpec


class StackPlan(NamedTuple):
    """What a deploy would change. `steps` has all services, including those that are up to date."""

    changes: Sequence[PlannedChange]
    steps: Sequence[DeployStep]
    behaviors: Mapping[str, ServiceBehavior]

    def as_text(self) -> str:
        return "\n".join((*(line for change in self.changes for line in change.lines()), _summary(self.steps)))

    def as_document(self) -> dict[str, Any]:
        return {
            "Changes": [change.as_document() for change in self.changes],
            "UpToDate": [step.name for step in self.steps if step.action is DeployAction.KEEP],
            "Services": [
                {"Name": name, "Data": behavior.data, "Failover": behavior.failover, "Update": behavior.update}
                for name, behavior in self.behaviors.items()
            ],
        }


async def plan_stack(
    listener: MessageListener, client: Client, request: DeployRequest, *, show_values: bool
) -> StackPlan:
    """Return what a deploy would change, and report its warnings.

    Raises:
        SwarmError: the deploy would be rejected.
    """
    resolver = request.resolver_factory(client)
    cluster = (await client.cluster.get()).cluster
    require_current_managers(cluster.feature_level)
    checked = await check_stack(listener, client, cluster, request, resolver)
    name, desired, data, prune = checked.name, checked.desired, checked.data, checked.prune
    with_images = await checked.images.provide(client, desired)
    existing, tasks = await fetch_stack_state(client, name)
    kept = KeptImages(listener, client, checked, resolver)
    stack = await kept.apply(with_images, existing)
    review = await review_final(listener, client, cluster, checked, stack, existing, resolver)
    services, networks = review.stack.services, await client.networks.list()
    planned = list(_network_changes(listener, desired, networks))
    await apply_data(listener, client, data, await list_data(client, data), (), planned)
    removed = []
    if prune:
        removed = [
            ("network", network.name) for network in unused_networks(await list_stack_networks(client, name), desired)
        ]
        removed += sorted(await unused_data(client, checked))
    steps = await kept.pin_new_tasks(plan_deploy(services, existing, prune=prune, tasks=tasks))
    for note in kept.notes:
        listener.warn(note)
    report_removals(listener, services, existing, prune=prune)
    for service_name, service in review.plan.services.items():
        for warning in service.warnings:
            listener.warn(f"Warning: {service_name}: {warning}")
    databases = UnsavedDatabases(listener, client, name)
    await databases.inspect_before(steps)
    databases.report_warnings()
    names = {network.id: network.name for network in networks}
    changes = [
        *planned,
        *(change for step in steps for change in _service_change(step, names, show_values=show_values)),
        *(PlannedChange(DeployAction.REMOVE, kind, name) for kind, name in removed),
    ]
    return StackPlan(changes, steps, table_rows(review.plan, services, kept))


def _network_changes(
    listener: MessageListener, desired: ConvertedStack, networks: Sequence[Network]
) -> Iterator[PlannedChange]:
    existing = {network.name: network for network in networks}
    for network in desired.networks:
        if network.name not in existing:
            yield PlannedChange(DeployAction.CREATE, "network", network.name)
        elif network.spec is not None:
            warn_about_difference(listener, network.spec, existing[network.name])
            if changes_ipv6(network.spec, existing[network.name]):
                effect = "enable_ipv6 changes; no task restarts"
                yield PlannedChange(DeployAction.UPDATE, "network", network.name, effect)


def _summary(steps: Sequence[DeployStep]) -> str:
    count = Counter(step.action for step in steps)
    labels = {
        DeployAction.CREATE: "to create",
        DeployAction.UPDATE: "to change",
        DeployAction.RETRY: "to retry",
        DeployAction.REMOVE: "to remove",
    }
    parts = [f"{count[action]} {label}" for action, label in labels.items() if count[action]]
    exited = sum(step.action is DeployAction.KEEP and bool(step.reason) for step in steps)
    parts += [f"{exited} exited and not restarted"] if exited else []
    return f"Services: {', '.join([*parts, f'{count[DeployAction.KEEP] - exited} up to date'])}"


def _service_change(step: DeployStep, networks: Mapping[str, str], *, show_values: bool) -> Iterator[PlannedChange]:
    match step:
        case DeployStep(DeployAction.CREATE, name, _, spec) if spec is not None:
            yield PlannedChange(step.action, "service", name, _describe_tasks(spec))
        case DeployStep(DeployAction.RETRY, name, reason=reason):
            yield PlannedChange(step.action, "service", name, f"is retried because {reason}")
        case DeployStep(DeployAction.REMOVE, name):
            yield PlannedChange(step.action, "service", name)
        case DeployStep(DeployAction.UPDATE, name, service, spec) if service is not None and spec is not None:
            replaces = replaces_tasks(service.spec, spec)
            effect = "its tasks are replaced" if replaces else "its tasks keep running"
            effect += "".join(f", and {path} is carried over into a new volume" for path in carried_paths(step))
            if merged := [files.directory.target for files in changed_directories(service, spec)]:
                effect += f", and running tasks see the new files in {join_words(merged)} at once"
            keys = diff_specs(service.spec, spec, networks, hide_values=not show_values)
            yield PlannedChange(step.action, "service", name, effect, replaces, keys)


def _describe_tasks(spec: ServiceSpec) -> str:
    container = spec.task.container
    what = container.image or (*container.command, *container.args)[0]
    mode = spec.mode
    count_text = f"{mode.replicas} task{'' if mode.replicas == 1 else 's'}"
    if spec.autoscaling is not None and spec.follows_load and mode.replicas:
        count_text = f"{spec.autoscaling.clamp(1)} to {spec.autoscaling.max_replicas} tasks"
    return f"{count_text if mode.kind is ModeKind.REPLICATED else enum_name(mode.kind)} of {what}"
