"""A dry run of a deploy's writes on the managers, so that a refused stack changes nothing."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Any

import msgspec

from swarmpy.client.service_results import SpecCheck
from swarmpy.compose.diff.equivalence import are_equivalent
from swarmpy.compose.networks import StackNetwork
from swarmpy.compose.order import StackService
from swarmpy.compose.plan import DeployAction, plan_deploy
from swarmpy.compose.refusals import Declaration, check_steps, deploy_error, locate
from swarmpy.deploy.batches import call_for_each
from swarmpy.deploy.data import ConfigOrSecretVersion, Payloads, apply_data, list_data, with_payloads
from swarmpy.deploy.images import has_placeholder
from swarmpy.deploy.networks import with_network_ids
from swarmpy.deploy.preparation import resolve_images
from swarmpy.errors import InvalidSpecError, Problem
from swarmpy.model.access.users import NO_QUOTA, Role, is_granted
from swarmpy.model.deploys.quota import quota_on
from swarmpy.model.spec.service_spec import STACK_LABEL

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.configs_secrets import StackConfigOrSecret
    from swarmpy.compose.convert import ConvertedStack
    from swarmpy.compose.diagnostics import StackDiagnostic
    from swarmpy.deploy.image_resolver import ServiceImageResolver
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.model.access.users import Quota
    from swarmpy.model.networking.network import NetworkSpec
    from swarmpy.model.spec.config import ConfigSpec
    from swarmpy.model.spec.secret import SecretSpec
    from swarmpy.model.spec.service_spec import ServiceSpec
    from swarmpy.model.workload.service import Service


@dataclass
class StackReview:
    """The result of a dry run: the stack as the managers would store it for `user`, and their objections.

    `refusals` are problems that more permissions would fix. `errors` need a change to the file or to the swarm.
    `unuploaded` has the short names of the services whose images a plan has built but not uploaded.
    """

    stack: ConvertedStack
    unuploaded: Collection[str] = ()
    user: str = ""
    refusals: list[StackDiagnostic] = field(default_factory=list)
    errors: list[StackDiagnostic] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    def add(self, declared: Declaration, check: SpecCheck) -> None:
        lacks_image = isinstance(declared, StackService) and (
            has_placeholder(declared) or declared.short in self.unuploaded
        )
        conflicts = (
            conflict for conflict in check.conflicts if not (lacks_image and conflict.path == "task.container.image")
        )
        self.user = check.user or self.user
        self.refusals += locate(declared, check.refusals)
        self.errors += locate(declared, conflicts)
        self.notes += check.notes


async def admit_stack(
    listener: MessageListener,
    client: Client,
    name: str,
    desired: ConvertedStack,
    data: Sequence[StackConfigOrSecret],
    existing: Sequence[Service],
    resolver: ServiceImageResolver,
    *,
    prune: bool,
    unuploaded: Collection[str] = (),
) -> ConvertedStack:
    """Run the managers' checks again after the build, and return the stack as they would store it for this user.

    Raises:
        SwarmError: with the file and line of every problem.
    """
    if client.has_node:
        return desired  # whoever can open a node's socket is an admin, whose specs are stored as they are
    review = await review_stack(
        listener, client, name, desired, data, existing, resolver, prune=prune, unuploaded=unuploaded
    )
    if review.refusals or review.errors:
        raise deploy_error(review.user, name, review.refusals, review.errors)
    return review.stack


async def review_stack(
    listener: MessageListener,
    client: Client,
    name: str,
    desired: ConvertedStack,
    data: Sequence[StackConfigOrSecret],
    existing: Sequence[Service],
    resolver: ServiceImageResolver,
    *,
    prune: bool,
    unuploaded: Collection[str] = (),
    empty_directories: Collection[str] = (),
) -> StackReview:
    """Have the managers check what a deploy would change.

    Args:
        data: the stack's secrets and configs, with their contents loaded.
        empty_directories: the paths in which no node has files.

    Raises:
        SwarmError: PERMISSION_DENIED without the deployer role on the stack.
    """
    review = StackReview(desired, unuploaded)
    ids = {network.name: network.id for network in await client.networks.list()} if desired.networks else {}
    known = await list_data(client, data)
    payloads, changed_data = await _plan_data(listener, client, name, data, known)
    written: list[StackNetwork | StackConfigOrSecret] = [
        network for network in desired.networks if network.name not in ids
    ]
    for declared in written:
        if declared.spec is not None:
            review.add(declared, await _check(client, declared.spec))

    async def check_data(declared: StackConfigOrSecret) -> SpecCheck:
        # The data has been validated and may be large, so send a placeholder. The real data is needed only if the
        # object belongs to another stack, to compare the two.
        row = known.get((declared.kind.noun, declared.name))
        is_foreign = row is not None and row.spec.labels.get(STACK_LABEL) != name
        return await _check(client, declared.spec if is_foreign else msgspec.structs.replace(declared.spec, data=b"-"))

    async for declared, check in call_for_each((item for item in changed_data if item.spec is not None), check_data):
        review.add(declared, check)
    joined = (with_network_ids(service, ids) for service in desired.services)
    linked = await with_payloads(client, joined, data, payloads, existing)
    services = {service.spec.name: service for service in await resolve_images(resolver, linked, existing)}
    admitted = await _check_services(client, services, existing, review, sorted(empty_directories), prune=prune)
    review.stack = replace(desired, services=admitted)
    is_admin = client.has_node
    if not client.has_node:
        identity = await client.users.whoami()
        if not (is_admin := is_granted(identity.grants, Role.ADMIN, name)) and review.user:
            review.refusals += await _check_quota(client, quota_on(identity.grants, name), admitted, existing, prune)
    missing = [*written, *(item for item in data if (item.kind.noun, item.name) not in known)]
    for declared in missing:
        # An external object may exist but be hidden from this user. So if anything was refused, report only missing
        # objects that belong to this stack.
        if declared.spec is None and (not review.refusals or declared.name.startswith(f"{name}_")):
            review.errors += _missing_external(declared, name, is_admin=is_admin)
    return review


async def _check(
    client: Client,
    spec: ServiceSpec | NetworkSpec | SecretSpec | ConfigSpec,
    replaced: Sequence[str] = (),
    empty_directories: Sequence[str] = (),
) -> SpecCheck:
    """Have the managers check a spec, and return the result. Validation errors are returned in its `conflicts`."""
    try:
        return await client.services.check(spec, replaced=replaced, empty_directories=empty_directories)
    except InvalidSpecError as error:
        return SpecCheck(conflicts=error.problems)


def _missing_external(
    declared: StackNetwork | StackConfigOrSecret, stack: str, *, is_admin: bool
) -> Iterator[StackDiagnostic]:
    """Yield the error for an external object that does not exist, with a command that this user may run."""
    name = declared.name
    noun, argument = ("network", "") if isinstance(declared, StackNetwork) else (declared.kind.noun, " FILE")
    if is_admin:
        fix = f"create it first with `swarmpy {noun} create {name}{argument}`"
    elif name.startswith(f"{stack}_"):
        fix = f"create it first with `swarmpy {noun} create --label {STACK_LABEL}={stack} {name}{argument}`"
    else:
        fix = f"an admin can create it with `swarmpy {noun} create {name}{argument}`, and grant `--allow {noun}={name}`"
    return locate(declared, [Problem("external", f"{noun} {name} is declared as external but does not exist: {fix}")])


async def _check_quota(
    client: Client, quota: Quota, services: Sequence[StackService], existing: Sequence[Service], prune: bool
) -> list[StackDiagnostic]:
    """Return an error for each setting with which the deploy would exceed the user's quota.

    The client checks the deploy as a whole, because the managers see only one step at a time.
    """
    if quota == NO_QUOTA:
        return []
    by_name = {service.spec.name: service for service in services}
    violations = check_steps(quota, plan_deploy(services, existing, prune=prune), existing, await client.nodes.list())
    return [found for violation in violations for found in locate(by_name[violation.service], [violation.problem])]


async def _plan_data(
    listener: MessageListener,
    client: Client,
    stack: str,
    data: Sequence[StackConfigOrSecret],
    known: Mapping[tuple[str, str], Any],
) -> tuple[Payloads, list[StackConfigOrSecret]]:
    """Return the version that each secret and config would have, and the items that a deploy would create or change."""
    own = {key: row for key, row in known.items() if row.spec.labels.get(STACK_LABEL) == stack}
    payloads = {(item.kind.noun, item.name): ConfigOrSecretVersion("", is_template=False) for item in data}
    present = [item for item in data if (item.kind.noun, item.name) in (known if item.spec is None else own)]
    payloads |= await apply_data(listener, client, present, known, (), planned=[])
    unchanged = {key for key, row in own.items() if key in payloads and payloads[key].payload == row.payload}
    return payloads, [item for item in data if (item.kind.noun, item.name) not in unchanged]


async def _check_services(
    client: Client,
    services: Mapping[str, StackService],
    existing: Sequence[Service],
    review: StackReview,
    empty_directories: Sequence[str],
    *,
    prune: bool,
) -> list[StackService]:
    """Have the managers check each service that the deploy would write, and add the results to `review`.

    Return the services as the managers would store them.
    """
    admitted = dict(services)
    replaced = [service.name for service in existing if prune or service.name in services]
    for step in plan_deploy(list(services.values()), existing, prune=False):
        if step.spec is None or step.action is DeployAction.KEEP:
            continue
        result = await _check(client, step.spec, replaced, empty_directories)
        stored = result.service or step.spec
        if step.action is not DeployAction.FREE_PORTS:
            admitted[step.name] = replace(services[step.name], spec=stored)
        if step.service is None or not are_equivalent(stored, step.service.spec):
            review.add(replace(services[step.name], spec=step.spec), result)
    return list(admitted.values())
