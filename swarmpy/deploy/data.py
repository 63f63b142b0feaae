"""A stack's secrets and configs, which are created or updated before its services and removed after them."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from swarmpy.compose.configs_secrets import DATA_KINDS, SECRET, StackConfigOrSecret, StackConfigOrSecretKind
from swarmpy.compose.order import StackService
from swarmpy.compose.plan import DeployAction
from swarmpy.deploy.archives import restorable_parts, send_parts
from swarmpy.deploy.batches import call_for_each
from swarmpy.deploy.changes import PlannedChange
from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.service_spec import STACK_LABEL, FileReference

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.deploy.request import DeployRequest


class ConfigOrSecretVersion(NamedTuple):
    """The payload version of a secret or config and whether it is a template, as stored in a service spec."""

    payload: str
    is_template: bool


Payloads = dict[tuple[str, str], ConfigOrSecretVersion]
"""Payload versions keyed by (kind, name)."""


def _data_api(client: Client, kind: StackConfigOrSecretKind) -> Any:
    return getattr(client, kind.key)


async def list_data(client: Client, data: Collection[StackConfigOrSecret]) -> dict[tuple[str, str], Any]:
    """Return the cluster's secrets and configs by (kind, name), for the kinds that the stack uses."""
    found = {}
    for kind in {item.kind.noun: item.kind for item in data}.values():
        found.update({(kind.noun, row.name): row for row in await _data_api(client, kind).list()})
    return found


async def apply_data(
    listener: MessageListener,
    client: Client,
    data: Sequence[StackConfigOrSecret],
    existing: Mapping[tuple[str, str], Any],
    services: Collection[str],
    planned: list[PlannedChange] | None = None,
) -> Payloads:
    """Create or update a stack's secrets and configs, and return their versions.

    The services that use a changed secret or config are updated too.

    Args:
        data: the declarations, with their contents loaded.
        existing: the result of `list_data`.
        services: the stack's own service names. They are excluded because the deploy updates them itself.
        planned: if given, do a dry run and append the planned changes to this list.
    """

    def note(action: DeployAction, verb: str, declared: StackConfigOrSecret) -> None:
        if planned is None:
            listener.echo(f"{verb} {declared.kind.noun} {declared.name}")
        else:
            planned.append(PlannedChange(action, declared.kind.noun, declared.name))

    async def write(declared: StackConfigOrSecret) -> tuple[Any, Sequence[str]]:
        """Create or update one secret or config. Return the stored object and the warnings.

        The object is None if a dry run would create it.
        """
        api, row = _data_api(client, declared.kind), existing.get((declared.kind.noun, declared.name))
        if row is None:
            return await api.create(declared.spec) if planned is None else None, ()
        if declared.spec is None:
            return row, ()
        updated = await api.update(row.id, declared.spec, excluded=services, dry_run=planned is not None)
        return getattr(updated, declared.kind.noun), updated.warnings

    sent = await send_parts(listener, client, [item for item in data if item.archive], existing, planned)
    payloads = {
        (SECRET.noun, name): ConfigOrSecretVersion(payload, is_template=False) for name, payload in sent.items()
    }
    async for declared, (latest, warnings) in call_for_each((item for item in data if not item.archive), write):
        key = declared.kind.noun, declared.name
        if key not in existing:
            note(DeployAction.CREATE, "Creating", declared)
        elif latest.number != existing[key].number:
            note(DeployAction.UPDATE, "Updating", declared)
        for warning in warnings:
            listener.warn(f"Warning: {warning}")
        payload, spec = ("", declared.spec) if latest is None else (latest.payload, latest.spec)
        payloads[key] = ConfigOrSecretVersion(payload, bool(spec.template_driver))
    return payloads


def with_payloads(service: StackService, payloads: Mapping[tuple[str, str], ConfigOrSecretVersion]) -> StackService:
    """Return a service with payload versions filled into its secret and config references, as in a stored spec."""

    def with_versions(noun: str, references: tuple[FileReference, ...]) -> tuple[FileReference, ...]:
        return tuple(
            msgspec.structs.replace(reference, **payloads[noun, reference.source]._asdict()) for reference in references
        )

    task = service.spec.task
    changed = {kind.key: with_versions(kind.noun, getattr(task.container, kind.key)) for kind in DATA_KINDS}
    task = msgspec.structs.replace(task, container=msgspec.structs.replace(task.container, **changed))
    return replace(service, spec=msgspec.structs.replace(service.spec, task=task))


async def list_stack_data(client: Client, stack: str) -> list[tuple[str, str]]:
    """Return (kind, name) for each secret and config that belongs to a stack."""
    from swarmpy.client import SecretFilter

    wanted = SecretFilter(labels={STACK_LABEL: stack})
    return [(kind.noun, row.name) for kind in DATA_KINDS for row in await _data_api(client, kind).list(wanted)]


async def remove_data(listener: MessageListener, client: Client, data: Sequence[tuple[str, str]]) -> None:
    """Remove secrets and configs. Any that another service still uses is kept, with a warning."""
    for noun, name in sorted(data):
        listener.echo(f"Removing {noun} {name}")
        try:
            await getattr(client, f"{noun}s").remove(name)
        except SwarmError as error:
            if error.code is Code.FAILED_PRECONDITION:
                listener.warn(f"Warning: {error.message}")
            elif error.code is not Code.NOT_FOUND:
                raise


async def unused_data(client: Client, request: DeployRequest) -> list[tuple[str, str]]:
    """Return the stack's secrets and configs that it no longer declares, except the files that a rollback needs."""
    declared = {(item.kind.noun, item.name) for item in request.data}
    unused = [key for key in await list_stack_data(client, request.name) if key not in declared]
    needed = await restorable_parts(client, request, [name for noun, name in unused if noun == SECRET.noun])
    return [(noun, name) for noun, name in unused if noun != SECRET.noun or name not in needed]
