"""Following the rollout of a secret's or config's new data, for `secret rotate` and `config update`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from swarmpy.cli.service.wait_many import wait_for_each
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.spec.payloads import file_references

if TYPE_CHECKING:
    from swarmpy.cli.session import Session
    from swarmpy.client import Client
    from swarmpy.model.spec.config import Config
    from swarmpy.model.spec.secret import Secret
    from swarmpy.model.workload.service import Service


async def follow_rollout(
    session: Session,
    client: Client,
    noun: str,
    latest: Config | Secret,
    service_ids: Sequence[str],
    *,
    detach: bool,
    quiet: bool,
) -> None:
    """Print the services that are being updated to `latest`, and wait for their rollouts unless `detach` is set.

    Raises:
        SwarmError: the update of a service failed, or the managers refused to start it.
    """
    services = [(await client.services.get(service_id)).service for service_id in service_ids]
    for service in services:
        session.echo(f"Updating service {service.name}")
    session.out.flush()
    failures = []
    try:
        await wait_for_each(session, client, () if detach else services, quiet=quiet)
    except SwarmError as error:
        if error.retryable:
            raise
        failures.append(error.message)
    behind = sorted(
        service.service.name for service in await client.services.list() if _is_behind(service.service, latest)
    )
    if failures or behind:
        outcome = f"{noun} {latest.name} is at version {latest.number}"
        if behind:
            outcome += (
                f", but an earlier one is still used by {', '.join(behind)}: fix the cause, and repeat this command "
                "with the same data"
            )
        raise precondition("\n".join((*failures, outcome)))


def _is_behind(service: Service, latest: Config | Secret) -> bool:
    """Return whether a service still uses an older version of `latest`. Jobs without a schedule never count."""
    if service.spec.mode.kind.is_job and service.spec.mode.schedule is None:
        return False
    payloads = (reference.payload.rpartition(".") for _, reference in file_references(service.spec.task.container))
    return any(object_id == latest.id and int(number) < latest.number for object_id, _, number in payloads)
