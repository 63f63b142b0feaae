"""A stack's secrets and configs, which are created or updated before its services and removed after them."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec

from swarmpy.compose.configs_secrets import DATA_KINDS, SECRET, StackConfigOrSecret, StackConfigOrSecretKind
from swarmpy.compose.order import StackService
from swarmpy.compose.plan import DeployAction
from swarmpy.deploy.archives import restorable_parts, send_parts
from swarmpy.deploy.batches import call_for_each
from swarmpy.deploy.changes import PlannedChange
from swarmpy.model.spec.payloads import file_references
from swarmpy.model.spec.service_spec import STACK_LABEL, FileReference, ServiceSpec

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.workload.service import Service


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


async def with_payloads(
    client: Client,
    services: Iterable[StackService],
    data: Sequence[StackConfigOrSecret],
    payloads: Payloads,
    existing: Sequence[Service],
) -> list[StackService]:
    """Return the services with payload versions filled into their secret and config references, as in stored specs.

    A service keeps its deployed version if that has the declared data, as after a rollback, so its tasks keep running.
    """
    deployed = {
        (service.name, noun, reference.source): ConfigOrSecretVersion(reference.payload, reference.is_template)
        for service in existing
        for noun, reference in file_references(service.spec.task.container)
    }
    changed = {
        key[1:]
        for key, version in deployed.items()
        if payloads.get(key[1:], version).payload not in ("", version.payload)
    }
    compared = (item for item in data if item.spec is not None and (item.kind.noun, item.name) in changed)
    results = call_for_each(
        compared, lambda item: _data_api(client, item.kind).find_earlier_payloads(item.name, item.spec.data)
    )
    equal: set[str] = {payload async for _, found in results for payload in found}

    def with_version(name: str, noun: str, reference: FileReference) -> FileReference:
        latest = payloads[noun, reference.source]
        own = deployed.get((name, noun, reference.source), latest)
        version = own if own.payload in equal and own.is_template == latest.is_template else latest
        return msgspec.structs.replace(reference, **version._asdict())

    def with_versions(spec: ServiceSpec) -> ServiceSpec:
        container = spec.task.container
        secrets = tuple(with_version(spec.name, "secret", secret) for secret in container.secrets)
        configs = tuple(with_version(spec.name, "config", config) for config in container.configs)
        container = msgspec.structs.replace(container, secrets=secrets, configs=configs)
        return msgspec.structs.replace(spec, task=msgspec.structs.replace(spec.task, container=container))

    return [replace(service, spec=with_versions(service.spec)) for service in services]


async def list_stack_data(client: Client, stack: str) -> list[tuple[str, str]]:
    """Return (kind, name) for each secret and config that belongs to a stack."""
    from swarmpy.client import SecretFilter

    wanted = SecretFilter(labels={STACK_LABEL: stack})
    return [(kind.noun, row.name) for kind in DATA_KINDS for row in await _data_api(client, kind).list(wanted)]


async def unused_data(client: Client, request: DeployRequest) -> list[tuple[str, str]]:
    """Return the stack's secrets and configs that it no longer declares, except the files that a rollback needs."""
    declared = {(item.kind.noun, item.name) for item in request.data}
    unused = [key for key in await list_stack_data(client, request.name) if key not in declared]
    needed = await restorable_parts(client, request, [name for noun, name in unused if noun == SECRET.noun])
    return [(noun, name) for noun, name in unused if noun != SECRET.noun or name not in needed]
