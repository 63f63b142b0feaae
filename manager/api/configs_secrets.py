"""API operations on configs and secrets: create, get, list and remove. Data is returned only on request."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, Generic, TypeVar

import msgspec

from swarmpy.errors import Code, InvalidSpecError, Problem, SwarmError, precondition
from swarmpy.manager.access.admission import check_creation
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.stacks import stack_of
from swarmpy.manager.api.dependents import dependent_services, format_names
from swarmpy.manager.api.paging import NamesFilter, ResultPage, name_filter, read_page
from swarmpy.manager.api.payloads import encrypt_if_secret, uses_object
from swarmpy.manager.api.resolve import find_named
from swarmpy.manager.api.route_options import check_page_is_unused
from swarmpy.manager.api.routes import check_secret_is_unused
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import BACKUPS, CONFIGS, SECRETS, SERVICES, Table
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.volumes.location import has_stack_claims
from swarmpy.model.spec.config import Config, ConfigSpec
from swarmpy.model.spec.payloads import ARCHIVE_LABEL
from swarmpy.model.spec.secret import Secret, SecretSpec
from swarmpy.model.validate import validate_config_spec, validate_secret_spec
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id

T = TypeVar("T", bound=Config | Secret)


@dataclass(frozen=True)
class ConfigOrSecretKind(Generic[T]):
    """The table, row type and validator of either configs or secrets."""

    table: Table[T]
    row: Callable[..., T]
    problems: Callable[[Any], list[Problem]]


CONFIG: Final = ConfigOrSecretKind(CONFIGS, Config, validate_config_spec)
SECRET: Final = ConfigOrSecretKind(SECRETS, Secret, validate_secret_spec)


class ConfigOrSecretApi(Generic[T]):
    """Creates, reads and removes either configs or secrets, depending on `kind`."""

    def __init__(self, kind: ConfigOrSecretKind[T], store: ApiStore, clock: Clock, random_bytes: RandomBytes) -> None:
        self._kind, self._table = kind, kind.table
        self._store = store
        self._clock = clock
        self._random_bytes = random_bytes

    async def create(self, spec: ConfigSpec | SecretSpec, request_id: str) -> T:
        """Store a new object; return it without its data.

        Raises:
            SwarmError: INVALID_ARGUMENT, ALREADY_EXISTS.
        """
        problems = self._kind.problems(spec)
        if problems:
            raise InvalidSpecError(problems)
        now_s, noun = self._clock.now(), self._table.noun
        row = self._kind.row(id=new_id(self._random_bytes), spec=spec, created_at=now_s, updated_at=now_s)

        def change(tx: Transaction) -> str:
            check_creation(tx, self._table, spec)
            if tx.find(self._table, "name", spec.name):
                raise SwarmError(Code.ALREADY_EXISTS, f"{noun} {spec.name} already exists: choose another name")
            return tx.create(self._table, encrypt_if_secret(tx, row, self._random_bytes)).id

        return without_data(self.get(await self._store.update(change, request_id=request_id)))

    def get(self, ref: str) -> T:
        """Return an object as it is stored."""
        return find_named(self._store.view(), self._table, ref)

    def list(self, wanted: NamesFilter, page: Any) -> ResultPage[T]:
        """Return one page of the objects that pass the filter, as they are stored."""
        return read_page(self._store.view(), self._table, page, name_filter(wanted))

    async def remove(self, ref: str, request_id: str) -> str:
        """Remove an object and return its id. Raises FAILED_PRECONDITION if services use it."""
        return await self._store.update(lambda tx: remove_config_or_secret(tx, self._table, ref), request_id=request_id)


def remove_config_or_secret(tx: Transaction, table: Table[T], ref: str) -> str:
    row, noun = find_named(tx, table, ref), table.noun
    users = dependent_services(tx, lambda task: uses_object(task, row.id))
    if users:
        raise precondition(
            f"{noun} {row.name} is in use by {format_names('service', users)}: remove each such service, or "
            f"detach the {noun} with `swarmpy service update --{noun}-rm {row.name}`"
        )
    if isinstance(row, Secret):
        check_secret_is_unused(tx, row.name)
        stack = "" if current_caller().is_admin or ARCHIVE_LABEL in row.spec.labels else stack_of(row)
        if stack and _has_data(tx, stack):
            raise precondition(f"secret {row.name} stays, since its stack's data may need it: have an admin remove it")
    else:
        check_page_is_unused(tx, row.name)
    tx.delete(table, row.id)
    return row.id


def _has_data(tx: Transaction, stack: str) -> bool:
    """Return whether a stack writes to volumes or directories, or has left data or backups of any."""
    has_left_data = has_stack_claims(tx, stack)
    has_backups = any(status.stack == stack and status.latest for status in tx.all(BACKUPS))
    return has_left_data or has_backups or any(service.mounts.written for service in tx.find(SERVICES, "stack", stack))


def without_data(row: T) -> T:
    """Return a config or secret with its data removed, as lists and watches show it."""
    return msgspec.structs.replace(row, spec=msgspec.structs.replace(row.spec, data=b""))
