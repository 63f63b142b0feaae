"""The request for the managers' plan of a stack, and their findings by file and line."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, Final

import msgspec

from swarmpy.compose.configs_secrets import SECRET
from swarmpy.compose.plan import with_deployed_values
from swarmpy.compose.refusals import Declaration, deploy_error, locate
from swarmpy.deploy.data import ConfigOrSecretVersion, Payloads, apply_data, list_data, with_payloads
from swarmpy.deploy.images import has_placeholder
from swarmpy.deploy.networks import with_network_ids
from swarmpy.deploy.packing.bind_mounts import bind_mounts
from swarmpy.deploy.packing.project_volumes import SHARED_LABEL
from swarmpy.errors import Problem
from swarmpy.model.deploys.deploy_run import DesiredService, StackObject
from swarmpy.model.deploys.stack_plan import DryRunResult, PlanRequest, Severity
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.storage.sent_directories import ROOT_LABEL

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.configs_secrets import StackConfigOrSecret
    from swarmpy.compose.convert import ConvertedStack
    from swarmpy.compose.diagnostics import StackDiagnostic
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.workload.service import Service

_ARCHIVE_HEAD_BYTES: Final = 4096
"""How much of an upload a plan gets. The managers only read whether its first entry is a directory."""


@dataclass(frozen=True)
class StackReview:
    """The managers' plan, the stack as they would store it for this user, and their findings by severity."""

    plan: DryRunResult
    stack: ConvertedStack
    found: defaultdict[Severity, list[StackDiagnostic]]
    image_volumes: Mapping[str, tuple[str, ...] | None]

    def raise_errors(self, stack: str) -> None:
        """Raise one error with the file and line of every problem, if there are any."""
        if self.found[Severity.DENIAL] or self.found[Severity.ERROR]:
            raise deploy_error(self.plan.user, stack, self.found[Severity.DENIAL], self.found[Severity.ERROR])


async def review_stack(
    listener: MessageListener,
    client: Client,
    request: DeployRequest,
    desired: ConvertedStack,
    existing: Sequence[Service],
    image_volumes: Mapping[str, tuple[str, ...] | None],
) -> StackReview:
    """Have the managers plan the deploy of `desired`. For `image_volumes`, see `PlanRequest`.

    Raises:
        SwarmError: the stack exceeds a limit; PERMISSION_DENIED without the deployer role on the stack.
    """
    name, data, deployed = request.name, request.data, {service.name: service for service in existing}
    ids = {network.name: network.id for network in await client.networks.list()} if desired.networks else {}
    known = await list_data(client, data)
    payloads, changed = await _plan_data(listener, client, name, data, known)
    joined = (with_network_ids(service, ids) for service in desired.services)
    linked = await with_payloads(client, joined, data, payloads, existing)
    services = {service.short: replace(service, spec=with_deployed_values(service, deployed)) for service in linked}
    declared: dict[tuple[str, str], Declaration] = {
        **{("service", service.spec.name): service for service in (*request.whole, *services.values())},
        **{("network", network.name): network for network in desired.networks},
        **{(item.kind.noun, item.name): item for item in data},
    }
    secrets, configs = _data_specs(request, changed, known)
    is_only_built = request.images.build and not request.images.upload
    only_built = {short for image in desired.images for short in image.services if is_only_built}
    unsent = (service for service in linked if has_placeholder(service) or service.short in only_built)
    binds = (bind for service in linked for bind in bind_mounts(service))
    plan = await client.services.plan(
        PlanRequest(
            name,
            tuple(DesiredService(service.spec, _dependencies(service, services)) for service in services.values()),
            unchosen=tuple(service.spec for service in request.whole if service.short not in services),
            prune=request.prune,
            networks=tuple(network.spec for network in desired.networks if network.spec and network.name not in ids),
            secrets=secrets,
            configs=configs,
            external=tuple(StackObject(*key) for key, declaration in declared.items() if declaration.spec is None),
            unsent_images=frozenset(service.spec.task.container.image for service in unsent),
            relative_paths=frozenset(bind.source for bind in binds if bind.relative_source),
            data_roots=data_roots(request),
            image_volumes=dict(image_volumes),
        )
    )
    planned = replace(desired, services=[_as_planned(service, plan) for service in services.values()])
    return StackReview(plan, planned, _locate_findings(plan, declared), image_volumes)


def _locate_findings(
    plan: DryRunResult, declared: Mapping[tuple[str, str], Declaration]
) -> defaultdict[Severity, list[StackDiagnostic]]:
    found: defaultdict[Severity, list[StackDiagnostic]] = defaultdict(list)
    for finding in plan.findings:
        (diagnostic,) = locate(declared[finding.noun, finding.name], [Problem(finding.path, finding.message)])
        if finding.severity is Severity.STRICT_WARNING:
            diagnostic = replace(diagnostic, message=finding.message)
        found[finding.severity].append(replace(diagnostic, is_remark=finding.severity > Severity.ERROR))
    return found


def data_roots(request: DeployRequest) -> frozenset[str]:
    """Return the project directories in which the files name a data directory."""
    parts = (item.spec.labels for item in request.data if item.archive)
    return frozenset(labels.get(ROOT_LABEL, "") for labels in parts if SHARED_LABEL in labels)


def _dependencies(service: StackService, chosen: Mapping[str, StackService]) -> tuple[str, ...]:
    return tuple(chosen[short].spec.name for short in service.after if short in chosen)


def _as_planned(service: StackService, plan: DryRunResult) -> StackService:
    if (planned := plan.services.get(service.spec.name)) is None:
        return service
    spec = planned.spec or service.spec
    return replace(service, spec=spec, sent_directories=planned.sent_directories, data_image=planned.data_image)


def _data_specs(
    request: DeployRequest, changed: Collection[tuple[str, str]], known: Mapping[tuple[str, str], Any]
) -> tuple[tuple[Any, ...], tuple[Any, ...]]:
    """Return the secrets and the configs to plan with. Data may be large, so it is sent only if a rule reads it."""
    routes = [route for service in request.desired.services for route in service.spec.routes]
    in_routes = {name for route in routes for name in (*route.secret_names, *route.config_names)}
    secrets, configs = list[Any](), list[Any]()
    for item in (item for item in request.data if item.spec is not None):
        row = known.get(key := (item.kind.noun, item.name))
        if key not in changed:
            data = b""
        elif item.name in in_routes or (row is not None and row.spec.labels.get(STACK_LABEL) != request.name):
            data = item.spec.data
        else:
            data = item.spec.data[:_ARCHIVE_HEAD_BYTES] if item.archive else b"-"
        (secrets if item.kind is SECRET else configs).append(msgspec.structs.replace(item.spec, data=data))
    return tuple(secrets), tuple(configs)


async def _plan_data(
    listener: MessageListener,
    client: Client,
    stack: str,
    data: Sequence[StackConfigOrSecret],
    known: Mapping[tuple[str, str], Any],
) -> tuple[Payloads, set[tuple[str, str]]]:
    """Return the version that each secret and config would have, and the keys of those that a deploy would write."""
    own = {key: row for key, row in known.items() if row.spec.labels.get(STACK_LABEL) == stack}
    payloads = {(item.kind.noun, item.name): ConfigOrSecretVersion("", is_template=False) for item in data}
    present = [item for item in data if (item.kind.noun, item.name) in (known if item.spec is None else own)]
    payloads |= await apply_data(listener, client, present, known, (), planned=[])
    unchanged = {key for key, row in own.items() if key in payloads and payloads[key].payload == row.payload}
    return payloads, payloads.keys() - unchanged
