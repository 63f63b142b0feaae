"""The secrets that hold the parts of a stack's uploaded files: finding the changed parts, and sending them."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from swarmpy.client import SecretFilter
from swarmpy.compose.plan import DeployAction
from swarmpy.compose.warning_format import join_words
from swarmpy.deploy.changes import PlannedChange
from swarmpy.deploy.state import list_stack_services
from swarmpy.model.spec.payloads import ARCHIVE_LABEL, payload_id
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.util.units import human_bytes

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.configs_secrets import StackConfigOrSecret
    from swarmpy.compose.diagnostics import StackDiagnostics
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.spec.secret import Secret


async def with_stored_payloads(
    client: Client, stack: str, parts: Sequence[StackConfigOrSecret], found: StackDiagnostics
) -> list[StackConfigOrSecret]:
    """Return the parts of the uploaded files, with `stored_payload` set for those that need not be sent again.

    `stored_payload` is the version of the part's secret that already holds the same data.
    """
    rows = {row.name: row for row in await client.secrets.list()} if parts else {}
    marked = []
    for part in parts:
        row, payload = rows.get(part.name), ""
        if row is not None and (row.spec.labels.get(STACK_LABEL) != stack or ARCHIVE_LABEL not in row.spec.labels):
            owner = row.spec.labels.get(STACK_LABEL, stack)
            cause = f"belongs to stack {owner}" if owner != stack else "was created for something else"
            message = f"its files need the secret {part.name}, which {cause}: remove that secret, or rename the source"
            found.error(part.node, part.path, message)
        elif row is not None:
            payload = await client.secrets.find_payload(row, part.spec.data)
        marked.append(replace(part, stored_payload=payload))
    return marked


async def send_parts(
    listener: MessageListener,
    client: Client,
    parts: Sequence[StackConfigOrSecret],
    existing: Mapping[tuple[str, str], Secret],
    planned: list[PlannedChange] | None,
) -> dict[str, str]:
    """Store the changed parts of a stack's uploaded files, and return the version of each part by name.

    No service is updated.

    Args:
        planned: if given, do a dry run and append the planned changes to this list.
    """
    payloads, changed = {}, []
    for part in parts:
        row = existing.get((part.kind.noun, part.name))
        if row is not None and row.payload == part.stored_payload:
            payloads[part.name] = row.payload
            if planned is None and not part.spec.labels.items() <= row.spec.labels.items():
                await client.secrets.update(row.id, part.spec, labels_only=True)
            continue
        changed.append(part)
        if planned is not None:
            payloads[part.name] = "" if row is None else payload_id(row.id, row.number + 1)
        elif row is None:
            payloads[part.name] = (await client.secrets.create(part.spec)).payload
        else:
            payloads[part.name] = (await client.secrets.update(row.id, part.spec)).secret.payload
    sources = list(dict.fromkeys(part.archive for part in changed))
    if planned is not None:
        planned += (PlannedChange(DeployAction.UPDATE, "files", source) for source in sources)
    elif changed:
        size = human_bytes(sum(len(part.spec.data) for part in changed))
        listener.echo(f"Sent {size}: {join_words(sources)}")
    return payloads


async def restorable_parts(client: Client, request: DeployRequest, secrets: Collection[str]) -> set[str]:
    """Return the names among `secrets` that hold uploaded files which a rollback of the stack would need."""
    if not secrets or not await client.secrets.list(
        SecretFilter(labels={STACK_LABEL: request.name, ARCHIVE_LABEL: ""})
    ):
        return set()
    staying = {service.spec.name for service in request.desired.services}
    services = [service for service in await list_stack_services(client, request.name) if service.name in staying]
    specs = [entry.spec for service in services for entry in await client.services.history(service.id)]
    return {secret.source for spec in specs for secret in spec.task.container.secrets if secret.archive_part} & set(
        secrets
    )
