"""The control loop that deletes former versions of secrets and configs once no service needs them any more."""

from __future__ import annotations

from typing import Final

from swarmpy.manager.policy.history import kept_specs
from swarmpy.manager.store.limits import MAX_CHANGES
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CONFIGS, PAYLOADS, SECRETS, SERVICE_VERSIONS, SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import Watch, keep_watching
from swarmpy.model.spec.payloads import file_references, split_payload_id
from swarmpy.model.spec.service_spec import TaskSpec
from swarmpy.util.clock import Clock

SCAN_DELAY_S: Final = 1.0
"""Pause between scans, which take several milliseconds with thousands of services."""


class SecretAndConfigDataReaper:
    """Deletes old versions of secret and config data that no service needs.

    It rescans after changes to services, their versions, secrets or configs.
    """

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock

    async def run(self) -> None:
        """Run until cancelled. Propagates the store's error when this manager loses leadership."""
        await keep_watching(
            "payload reaper", self._store, self._follow, CONFIGS, PAYLOADS, SECRETS, SERVICES, SERVICE_VERSIONS
        )

    async def _follow(self, watch: Watch) -> None:
        while True:
            while unused_payloads(self._store.view()):
                await self._store.update(_delete_unused)
            await watch.next()
            await self._clock.sleep(SCAN_DELAY_S)
            watch.drain()


def unused_payloads(view: StoreView) -> list[str]:
    """Return the ids of the secret and config versions that are old and unused, or whose object was removed."""
    stored = {payload.id for payload in view.all(PAYLOADS)}
    if not stored:
        return []
    current = {config.id: config.payload for config in view.all(CONFIGS)}
    current |= {secret.id: secret.payload for secret in view.all(SECRETS)}
    # The current data of a secret or config must remain while its next version is being written.
    needed = set(current.values())
    for service in view.all(SERVICES):
        needed |= _referenced_payloads(service.spec.task)
        needed |= _referenced_payloads(service.previous_spec.task) if service.previous_spec is not None else set()
    for spec in kept_specs(view):
        needed |= _referenced_payloads(spec.task)
    for version in view.all(SERVICE_VERSIONS):
        needed |= _referenced_payloads(version.task)
    return sorted(
        payload_id
        for payload_id in stored
        if payload_id not in needed or split_payload_id(payload_id)[0] not in current
    )


def _referenced_payloads(task: TaskSpec) -> set[str]:
    return {reference.payload for _, reference in file_references(task.container)}


def _delete_unused(tx: Transaction) -> None:
    for payload in unused_payloads(tx)[:MAX_CHANGES]:
        tx.delete(PAYLOADS, payload)
