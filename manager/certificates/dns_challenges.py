"""The TXT records of DNS-01 challenges, and the periodic check of the DNS provider.

A TXT value is recorded in the store before it is added to the zone, and deleted from the store after it has been
removed from the zone. It stays for as long as its ACME order is open, so a new leader neither disturbs a validation nor
leaves a value behind.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

import structlog
from msgspec.structs import replace

from swarmpy.manager.certificates.dns_provider import DnsAccess, DnsAction, DnsRequest, DnsRunner
from swarmpy.manager.certificates.errors import IssuanceError
from swarmpy.manager.certificates.rows import next_failure, read_secret
from swarmpy.manager.certificates.schedule import DAY_S
from swarmpy.manager.policy.routes import edge_settings, find_dns_secret
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CERTIFICATES, DNS_ZONES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model.networking.certificate import ChallengeRecord, DnsZone
from swarmpy.util.aio.cancellation import race
from swarmpy.util.clock import Clock

log = structlog.get_logger()

PROPAGATION_TIMEOUT_S: Final = 150.0
"""How long one attempt waits for a TXT value to reach the name servers. The next attempt waits for the same value."""
CHECK_TIMEOUT_S: Final = 1800.0
SETTLE_S: Final = (2.0, 30.0, 90.0, 180.0)
"""How long to wait after a TXT value has appeared, indexed by the number of earlier failures. The CA may query other
instances of an anycast server, which may not have the value yet."""
FIRST_REMOVAL_RETRY_S: Final = 5.0
MAX_REMOVAL_RETRY_S: Final = 300.0
MAX_RECORDS: Final = 200
"""The most TXT values to track. Older values are forgotten and stay in the zone. Values pile up like this only if the
provider keeps failing to remove them."""


class DnsChallenges:
    """Adds and removes challenge records in the DNS zone, and tracks them in the store, for one leader term."""

    def __init__(self, store: Store, clock: Clock, run: DnsRunner) -> None:
        self._store, self._clock, self._run = store, clock, run
        self._writing = asyncio.Lock()  # some providers replace all values of a name, or the whole zone
        self._access: DnsAccess | None = None
        self._former_access: DnsAccess | None = None
        self._access_changed = asyncio.Event()
        self._check: asyncio.Task[None] | None = None
        self._removal: asyncio.Task[None] | None = None

    async def locate(self, host: str) -> str:
        """Return the name of a host's challenge record, or "" if it should use HTTP-01. Raises IssuanceError.

        Adding the record can stop a wildcard DNS record from matching the host, which takes the host offline for a
        while. In that case DNS-01 is used only after an attempt has failed.
        """
        access, is_wildcard = dns_access(self._store.view()), host.startswith("*.")
        if access is None:
            return ""
        row = self._store.view().get(CERTIFICATES, host)
        action = DnsAction.LOCATE if row is not None and row.failure else DnsAction.LOCATE_IF_HARMLESS
        try:
            name = await self._run(DnsRequest(access, action, host))
        except IssuanceError as error:
            if is_wildcard or access.spec.contains(host):
                raise
            log.info("dns_delegation_unknown", host=host, reason=error.problem)
            return ""
        if is_wildcard and not name:
            own, zone = f"_acme-challenge.{host[2:]}", access.spec.zone
            problem = f"a wildcard needs the DNS-01 challenge, but {own} does not lead into the zone {zone}"
            raise IssuanceError(problem, f"make {own} a CNAME for a name in that zone, or use `tls=secret:NAME`")
        return name

    async def publish(self, record: ChallengeRecord, failures: int) -> None:
        """Add a TXT value, and wait until a CA would find it. The wait grows with `failures`. Raises IssuanceError."""
        access = dns_access(self._store.view())
        if access is None:
            raise IssuanceError("the DNS provider was removed during the order", "wait for the next attempt")
        async with self._writing:
            await self._store.update(partial(_store_record, zone=access.spec.zone, record=record))
            await self._run(DnsRequest(access, DnsAction.ADD, record.name, record.value))
        await self._run(DnsRequest(access, DnsAction.WAIT, record.name, record.value, PROPAGATION_TIMEOUT_S))
        await self._clock.sleep(SETTLE_S[min(failures, len(SETTLE_S) - 1)])

    def start_due_work(self, group: asyncio.TaskGroup, on_done: Callable[[], None]) -> bool:
        """Start the provider check and the removal of old records, if due.

        Return whether more work can fall due later.
        """
        view = self._store.view()
        if (access := dns_access(view)) != self._access:
            self._access, self._former_access = access, self._access
            self._access_changed.set()
        if access is not None and _is_idle(self._check) and _is_check_due(view, self._clock.now()):
            self._access_changed.clear()
            self._check = group.create_task(self._check_provider(access, _credentials_version(view)))
            self._check.add_done_callback(lambda _: on_done())
        if _is_idle(self._removal) and any(_obsolete(view)):
            self._removal = group.create_task(self._remove_obsolete())
        return access is not None or bool(view.all(DNS_ZONES))

    async def _check_provider(self, access: DnsAccess, version: str) -> None:
        """Test the provider: add a TXT value, wait for it, remove it, and store the result.

        The value is always the same, so the next check removes it if this check leaves it behind.
        """
        value = f"swarmpy-check-{get_cluster(self._store.view()).id}"
        request, error = DnsRequest(access, DnsAction.ADD, access.test_name, value), None
        try:
            await self._write(request)
            try:
                waiting = self._run(replace(request, action=DnsAction.WAIT, timeout_s=CHECK_TIMEOUT_S))
                await race(waiting, self._access_changed.wait())
            except IssuanceError as cause:
                error = cause
            await self._write(replace(request, action=DnsAction.REMOVE))
        except IssuanceError as cause:
            error = cause
        if error is not None:
            log.warning("dns_provider_failed", zone=access.spec.zone, reason=error.problem)
        if not self._access_changed.is_set():
            now = self._clock.now()
            await self._store.update(
                partial(_store_check, zone=access.spec.zone, version=version, error=error, now=now)
            )

    async def _write(self, request: DnsRequest) -> None:
        async with self._writing:
            await self._run(request)

    async def _remove_obsolete(self) -> None:
        """Remove all obsolete TXT values. If a removal fails, try the other values, and then retry after a delay."""
        delay_s = FIRST_REMOVAL_RETRY_S
        while obsolete := list(_obsolete(self._store.view())):
            if not all([await self._remove(zone, record) for zone, record in obsolete]):
                await self._clock.sleep(delay_s)
                delay_s = min(2 * delay_s, MAX_REMOVAL_RETRY_S)

    async def _remove(self, zone: str, record: ChallengeRecord | None) -> bool:
        """Remove an obsolete TXT value, unless a new order uses it again.

        Return False if the removal must be retried.
        """
        async with self._writing:
            if (zone, record) not in _obsolete(self._store.view()):
                return True
            if record is not None:
                current = dns_access(self._store.view())
                access = next(
                    (
                        candidate
                        for candidate in (current, self._former_access)
                        if candidate and candidate.spec.zone == zone
                    ),
                    None,
                )
                try:
                    if access is None:
                        raise IssuanceError("the zone is no longer set", "")
                    await self._run(DnsRequest(access, DnsAction.REMOVE, record.name, record.value))
                except IssuanceError as error:
                    log.warning("dns_record_not_removed", name=record.name, value=record.value, reason=error.problem)
                    if access is not None and access is current:
                        return False
            await self._store.update(partial(_forget, zone=zone, record=record))
            return True


def dns_access(view: StoreView) -> DnsAccess | None:
    spec = edge_settings(view).acme_dns
    return DnsAccess(spec, read_secret(view, spec.secret)) if spec.provider else None


def _credentials_version(view: StoreView) -> str:
    secret = find_dns_secret(view)
    return f"{edge_settings(view).acme_dns.provider}/{secret.payload if secret else ''}"


def _is_check_due(view: StoreView, now: float) -> bool:
    row = view.get(DNS_ZONES, edge_settings(view).acme_dns.zone)
    return row is None or row.checked_version != _credentials_version(view) or not now < row.check_at <= now + DAY_S


def _obsolete(view: StoreView) -> Iterator[tuple[str, ChallengeRecord | None]]:
    """Yield (zone, record) for each TXT record that should be removed.

    The record is None for a zone that is no longer configured and has no records left. That zone's row should be
    deleted.
    """
    for row in view.all(DNS_ZONES):
        is_current = row.id == edge_settings(view).acme_dns.zone
        yield from ((row.id, record) for record in row.records if not (is_current and _has_open_order(view, record)))
        if not is_current and not row.records:
            yield row.id, None


def _has_open_order(view: StoreView, record: ChallengeRecord) -> bool:
    row = view.get(CERTIFICATES, record.host)
    return row is not None and not row.unused_since and row.order is not None and row.order.url == record.order_url


def _update_zone(tx: Transaction, zone: str, **fields: Any) -> None:
    if (row := tx.get(DNS_ZONES, zone)) is None:
        tx.create(DNS_ZONES, DnsZone(id=zone, **fields))
    else:
        tx.update(DNS_ZONES, replace(row, **fields))


def _store_record(tx: Transaction, zone: str, record: ChallengeRecord) -> None:
    """Store a challenge record.

    It replaces any record with the same value: a CA may reuse a challenge for a new order.
    """
    row = tx.get(DNS_ZONES, zone) or DnsZone(id=zone)
    others = [other for other in row.records if (other.name, other.value) != (record.name, record.value)]
    _update_zone(tx, zone, records=(*others, record)[-MAX_RECORDS:])


def _forget(tx: Transaction, zone: str, record: ChallengeRecord | None) -> None:
    if record is None:
        tx.delete(DNS_ZONES, zone)
    elif (row := tx.get(DNS_ZONES, zone)) is not None:
        _update_zone(tx, zone, records=tuple(other for other in row.records if other != record))


def _store_check(tx: Transaction, zone: str, version: str, error: IssuanceError | None, now: float) -> None:
    last = (tx.get(DNS_ZONES, zone) or DnsZone(id=zone)).failure
    failure = error and next_failure(last, "", error, version, now)
    check_at = failure.retry_at if failure else now + DAY_S
    _update_zone(tx, zone, checked_version=version, check_at=check_at, failure=failure)


def _is_idle(task: asyncio.Task[None] | None) -> bool:
    return task is None or task.done()
