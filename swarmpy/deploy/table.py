"""The table of a plan or a deploy, in which the managers say how each service treats data, failures and updates."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.model.storage.image_volumes import can_keep_volumes

if TYPE_CHECKING:
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.image_resolver import ServiceImageResolver
    from swarmpy.deploy.kept_images import KeptImages
    from swarmpy.deploy.listener import DeployListener
    from swarmpy.model.deploys.stack_plan import DryRunResult, ServiceBehavior
    from swarmpy.model.workload.service import Service

_HEADINGS: Final = ("SERVICE", "KEEPS", "IF ITS NODE FAILS", "UPDATES")


async def find_image_volumes(
    resolver: ServiceImageResolver, services: Iterable[StackService], existing: Sequence[Service]
) -> dict[str, tuple[str, ...] | None]:
    """Return `PlanRequest.image_volumes`. Only the client has the credentials to read the images."""
    deployed, found = {service.name: service.spec for service in existing}, {}
    for spec in (service.spec for service in services):
        image, before = spec.task.container.image, deployed.get(spec.name)
        is_reported = before is not None and all(
            version.task.container.image == image and can_keep_volumes(version) for version in (before, spec)
        )
        found[spec.name] = () if is_reported or not image else await resolver.predict_volumes(image)
    return found


def table_rows(plan: DryRunResult, services: Iterable[StackService], kept: KeptImages) -> dict[str, ServiceBehavior]:
    """Return the planned behaviors by service name, with the pull policy, which the client applies."""
    staying, rows = set(kept.staying({name for name, planned in plan.services.items() if planned.has_data})), {}
    images = {service.spec.name: service.spec.task.container.image for service in services}
    for name, planned in plan.services.items():
        if name not in images or (behavior := planned.behavior) is None:
            continue
        if name in staying and not is_swarm_image(images[name]):
            behavior = behavior._replace(update=f"{behavior.update}; the image stays until you ask")
        rows[name] = behavior
    return rows


def report_table(listener: DeployListener, stack: str, rows: Mapping[str, ServiceBehavior]) -> None:
    """Report the table, unless it would have no rows."""
    if rows:
        listener.table([_HEADINGS, *sorted((name.removeprefix(f"{stack}_"), *cells) for name, cells in rows.items())])
