"""Updates to the data of a config or secret, and their rollout to the services that use it.

The previous version is archived first in a separate transaction, because two payloads do not fit in one. Services are
then updated one by one, with the same checks as a user's update. If this is interrupted, the caller's retry completes
it.
"""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import sha256
from hmac import compare_digest
from typing import Generic, TypeVar

import msgspec

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import Code, InvalidSpecError, SwarmError, invalid
from swarmpy.manager.access.visibility import may_see, unfiltered
from swarmpy.manager.api.acme_dns import verify_new_dns_credentials
from swarmpy.manager.api.configs_secrets import ConfigOrSecretKind, without_data
from swarmpy.manager.api.payloads import encrypt_if_secret, read_plaintext, uses_object
from swarmpy.manager.api.preconditions import check_version
from swarmpy.manager.api.resolve import find_named
from swarmpy.manager.api.rollout_checks import promotion_warnings
from swarmpy.manager.api.route_options import check_new_page_data
from swarmpy.manager.api.routes import check_new_secret_data
from swarmpy.manager.api.secret_variables import check_new_variable_data
from swarmpy.manager.api.services import ServicesApi
from swarmpy.manager.certificates.dns_provider import DnsRunner, run_in_child
from swarmpy.manager.policy.restored_policy import read_payload
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import PAYLOADS, SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.spec.config import Config, ConfigSpec
from swarmpy.model.spec.payloads import Payload
from swarmpy.model.spec.secret import Secret, SecretSpec
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.model.workload.primary import has_primary_check
from swarmpy.model.workload.service import Service
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes

T = TypeVar("T", bound=Config | Secret)


@dataclass(frozen=True)
class ConfigOrSecretUpdateResult(Generic[T]):
    """An update's result: the config or secret without its data, the updated services' ids, and warnings."""

    row: T
    service_ids: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    equal_payloads: tuple[str, ...] = ()


class ConfigOrSecretUpdater(Generic[T]):
    """Updates either configs or secrets, depending on `kind`."""

    def __init__(
        self,
        kind: ConfigOrSecretKind[T],
        services: ServicesApi,
        store: ApiStore,
        clock: Clock,
        random_bytes: RandomBytes,
        run_dns: DnsRunner = run_in_child,
    ) -> None:
        self._kind, self._table = kind, kind.table
        self._services = services
        self._store = store
        self._clock = clock
        self._random_bytes = random_bytes
        self._run_dns = run_dns

    async def update(
        self, ref: str, version: int, spec: ConfigSpec | SecretSpec, options: pb.DataUpdate, request_id: str
    ) -> ConfigOrSecretUpdateResult[T]:
        """Update labels and data.

        Changed data creates a new version and rolls it out to services; identical data does not.

        Args:
            version: the row version that the change is based on; 0 skips the check.

        Raises:
            SwarmError: INVALID_ARGUMENT, NOT_FOUND, OUT_OF_SEQUENCE.
        """
        view, noun = self._store.view(), self._table.noun
        row = find_named(view, self._table, ref)
        if options.digest:
            return _compare(unfiltered(view), row, options.digest)
        if options.labels_only:
            if spec.data and not compare_digest(read_plaintext(view, row), spec.data):
                raise invalid(f"only updates to Labels are allowed: the data of {noun} {row.name} differs")
            kept = {"data": read_plaintext(view, row), "template_driver": row.spec.template_driver}
            spec = msgspec.structs.replace(spec, **kept)
        problems = self._kind.problems(spec)
        if problems:
            raise InvalidSpecError(problems)
        if spec.name != row.name:
            raise invalid(f"{noun} {row.name} cannot be renamed to {spec.name!r}: create a new {noun} instead")
        number = row.number + (not has_same_data(view, row, spec))
        if isinstance(row, Secret) and number != row.number:
            check_new_secret_data(view, row.name, spec.data, self._clock.now())
            check_new_variable_data(view, row.id, spec.data, options.excluded)
        elif number != row.number:
            check_new_page_data(view, row.name, spec.data)
        if options.dry_run:
            return ConfigOrSecretUpdateResult(without_data(msgspec.structs.replace(row, number=number)))
        warnings = await self._prepare_new_version(row, spec.data) if number != row.number else ()
        now_s = self._clock.now()

        def change(tx: Transaction) -> bool:
            current = find_named(tx, self._table, row.id)
            if version:
                check_version(f"{noun} {row.name}", version, current.version)
            if current.number != row.number:
                raise SwarmError(Code.OUT_OF_SEQUENCE, f"{noun} {row.name} was modified concurrently: retry the change")
            changed = msgspec.structs.replace(current, spec=spec, number=number, updated_at=now_s)
            if number != row.number or current.spec.labels != spec.labels:
                tx.update(self._table, encrypt_if_secret(tx, changed, self._random_bytes))
            return number != row.number

        is_new = await self._store.update(change, request_id=request_id)
        row = find_named(self._store.view(), self._table, row.id)
        if not is_new and not options.again:
            return ConfigOrSecretUpdateResult(without_data(row))
        return await self._roll_out(row, frozenset(options.excluded), request_id, warnings)

    async def _prepare_new_version(self, row: T, data: bytes) -> tuple[str, ...]:
        """Archive the current version before new data replaces it, and return warnings.

        If the row holds the DNS provider's credentials, the new data is tested first.
        """
        warnings = await verify_new_dns_credentials(self._store.view(), row.id, data, self._run_dns)
        await self._archive_version(row)
        return warnings

    async def _archive_version(self, row: T) -> None:
        """Archive the current version for services that still use it. `SecretAndConfigDataReaper` deletes it later."""

        def change(tx: Transaction) -> None:
            if tx.get(PAYLOADS, row.payload) is None:
                tx.create(PAYLOADS, Payload(id=row.payload, data=row.spec.data))

        await self._store.update(change)

    async def _roll_out(
        self, row: T, excluded: frozenset[str], request_id: str, earlier_warnings: tuple[str, ...]
    ) -> ConfigOrSecretUpdateResult[T]:
        """Update the services that use a config or secret to its current version."""
        users = [s for s in unfiltered(self._store.view()).all(SERVICES) if uses_object(s.spec.task, row.id)]
        updated_ids, warnings = [], list(earlier_warnings)
        if not all(map(may_see, users)):
            warnings.append("services of other stacks keep their current version until an admin updates them")
        # Services with a primary come first, so that the others' before-update commands find them updating, and wait.
        users.sort(key=lambda service: (not has_primary_check(service.spec), service.name))
        for service in filter(may_see, users):
            if service.name in excluded or is_helper(service.name):
                continue
            # An update would run a job at once, unless it has a schedule.
            if service.spec.mode.kind.is_job and service.spec.mode.schedule is None:
                warnings.append(_job_warning(service, self._table.noun))
                continue
            try:
                if await self._services.update_to_latest_payload(service.id, row.id, f"{request_id}/{service.id}"):
                    updated_ids.append(service.id)
                    warnings += promotion_warnings(service)
            except SwarmError as error:
                if error.retryable:
                    raise
                warnings.append(f"service {service.name} keeps its current version: {error.message}")
        return ConfigOrSecretUpdateResult(without_data(row), tuple(updated_ids), tuple(warnings))


def _compare(view: StoreView, row: T, digest: bytes) -> ConfigOrSecretUpdateResult[T]:
    """Return the result of a dry run with data that has this SHA-256 digest."""

    def matches(data: bytes | None) -> bool:
        return data is not None and compare_digest(sha256(data).digest(), digest)

    earlier = (payload.id for payload in view.all(PAYLOADS) if payload.id.startswith(f"{row.id}."))
    equal = tuple(payload for payload in earlier if matches(read_payload(view, payload)))
    number = row.number + (not matches(read_plaintext(view, row)))
    return ConfigOrSecretUpdateResult(without_data(msgspec.structs.replace(row, number=number)), equal_payloads=equal)


def has_same_data(view: StoreView, row: Config | Secret, spec: ConfigSpec | SecretSpec) -> bool:
    """Return whether the row already has the spec's data and template driver, so that no new version is needed."""
    return row.spec.template_driver == spec.template_driver and compare_digest(read_plaintext(view, row), spec.data)


def _job_warning(job: Service, noun: str) -> str:
    return (
        f"job {job.name} is not rerun and keeps its current {noun}: `swarmpy service update --force {job.name}` runs "
        "it with the new one"
    )
