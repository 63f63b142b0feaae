"""A dry run of a deploy against the managers' allow-list, so that a refused stack changes nothing."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from swarmpy.cli.stack.data import ConfigOrSecretVersion, Payloads, apply_data, list_data, with_payloads
from swarmpy.cli.stack.networks import with_network_ids
from swarmpy.cli.stack.preparation import resolve_images
from swarmpy.errors import not_found
from swarmpy.model.access import NO_QUOTA, Role, is_granted
from swarmpy.model.quota import quota_on
from swarmpy.model.spec import STACK_LABEL
from swarmpy.spec_diff.equivalence import are_equivalent
from swarmpy.stack.plan import DeployAction, plan_deploy
from swarmpy.stack.refusals import Declaration, check_steps, locate, refusal_error

if TYPE_CHECKING:
    from swarmpy.cli.service.images import ServiceImageResolver
    from swarmpy.cli.session import Session
    from swarmpy.client import Client
    from swarmpy.client.service_results import SpecCheck
    from swarmpy.model.service import Service
    from swarmpy.stack.configs_secrets import StackConfigOrSecret
    from swarmpy.stack.convert import ConvertedStack
    from swarmpy.stack.diagnostics import StackDiagnostic
    from swarmpy.stack.networks import StackNetwork
    from swarmpy.stack.order import StackService


async def admit_stack(
    session: Session,
    client: Client,
    name: str,
    desired: ConvertedStack,
    data: Sequence[StackConfigOrSecret],
    existing: Sequence[Service],
    resolver: ServiceImageResolver,
    *,
    prune: bool,
) -> ConvertedStack:
    """Return the stack as the managers would store it for this user. Only what a deploy would change is checked.

    Args:
        data: the stack's secrets and configs, with their contents loaded.

    Raises:
        SwarmError: PERMISSION_DENIED, with the file and line of every refused key.
    """
    if client.has_node:
        return desired  # whoever can open a node's socket is an admin
    ids = {network.name: network.id for network in await client.networks.list()}
    payloads, changed_data = await _plan_data(session, client, name, data)
    written: list[StackNetwork | StackConfigOrSecret] = [one for one in desired.networks if one.name not in ids]
    written += changed_data
    checks: list[tuple[Declaration, SpecCheck]] = [
        (one, await client.services.check(one.spec)) for one in written if one.spec is not None
    ]
    linked = (with_payloads(with_network_ids(one, ids), payloads) for one in desired.services)
    services = {one.spec.name: one for one in await resolve_images(resolver, linked, existing)}
    admitted = await _check_services(client, services, existing, checks)
    refusals = [one for declared, check in checks for one in locate(declared, check.refusals)]
    if checks:
        refusals += await _check_quota(client, name, admitted, existing, prune=prune)
    if refusals:
        raise refusal_error(checks[0][1].user, name, refusals)
    await _check_external(
        client, name, [one.name for one in desired.networks if one.spec is None and one.name not in ids], data
    )
    return replace(desired, services=admitted)


async def _check_external(
    client: Client, stack: str, missing_networks: Sequence[str], data: Sequence[StackConfigOrSecret]
) -> None:
    """Raise NOT_FOUND for a missing external object, with a command that a deployer of the stack may run."""
    known = await list_data(client, [one for one in data if one.spec is None])
    missing = [("network", name, "") for name in missing_networks]
    missing += (
        (one.kind.noun, one.name, " FILE")
        for one in data
        if one.spec is None and (one.kind.noun, one.name) not in known
    )
    if not missing:
        return
    noun, name, argument = missing[0]
    if name.startswith(f"{stack}_"):
        fix = f"create it first with `swarmpy {noun} create --label {STACK_LABEL}={stack} {name}{argument}`"
    else:
        fix = f"an admin can create it with `swarmpy {noun} create {name}{argument}`, and grant `--allow {noun}={name}`"
    raise not_found(f"{noun} {name} is declared as external but does not exist: {fix}")


async def _check_quota(
    client: Client, stack: str, services: Sequence[StackService], existing: Sequence[Service], *, prune: bool
) -> list[StackDiagnostic]:
    """Return where the deploy would exceed the user's quota. The managers see only one step at a time."""
    grants = (await client.users.whoami()).grants
    if is_granted(grants, Role.ADMIN, stack) or (quota := quota_on(grants, stack)) == NO_QUOTA:
        return []
    by_name = {one.spec.name: one for one in services}
    violations = check_steps(quota, plan_deploy(services, existing, prune=prune), existing, await client.nodes.list())
    return [found for one in violations for found in locate(by_name[one.service], [one.problem])]


async def _plan_data(
    session: Session, client: Client, stack: str, data: Sequence[StackConfigOrSecret]
) -> tuple[Payloads, list[StackConfigOrSecret]]:
    """Return the versions that the secrets and configs would have, and those that would be created or changed."""
    known = await list_data(client, data)
    own = {key: row for key, row in known.items() if row.spec.labels.get(STACK_LABEL) == stack}
    payloads = {(one.kind.noun, one.name): ConfigOrSecretVersion("", is_template=False) for one in data}
    present = [one for one in data if (one.kind.noun, one.name) in (known if one.spec is None else own)]
    payloads |= await apply_data(session, client, present, known, (), planned=[])
    unchanged = {key for key, row in own.items() if key in payloads and payloads[key].payload == row.payload}
    return payloads, [one for one in data if (one.kind.noun, one.name) not in unchanged]


async def _check_services(
    client: Client,
    services: Mapping[str, StackService],
    existing: Sequence[Service],
    checks: list[tuple[Declaration, SpecCheck]],
) -> list[StackService]:
    """Append the check of every step that writes a service, and return the services as they would be stored."""
    admitted = dict(services)
    for step in plan_deploy(list(services.values()), existing, prune=False):
        if step.spec is None or step.action is DeployAction.KEEP:
            continue
        result = await client.services.check(step.spec)
        assert result.service is not None, "the result of a service's check has its spec"
        if step.action is not DeployAction.FREE_PORTS:
            admitted[step.name] = replace(services[step.name], spec=result.service)
        if step.service is None or not are_equivalent(result.service, step.service.spec):
            checks.append((replace(services[step.name], spec=step.spec), result))
    return list(admitted.values())
