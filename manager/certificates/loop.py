"""The leader's certificate loop, which gives every host of a route its certificate and renews it."""

from __future__ import annotations

import asyncio
import hashlib
import math
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from swarmpy.errors import SwarmError
from swarmpy.manager.certificates.errors import IssuanceError
from swarmpy.manager.certificates.needs import HostCertificates, NeededCertificate
from swarmpy.manager.certificates.orders import AcmeOrders, acme_settings
from swarmpy.manager.certificates.renewal_info import RenewalInfoChecker
from swarmpy.manager.certificates.rows import (
    read_secret,
    seal_key,
    start_requested_renewal,
    store_certificate,
    store_failure,
    unseal_key,
    update_row,
)
from swarmpy.manager.certificates.schedule import (
    due_at,
    is_from_the_future,
    obsolete_rows,
    renewal_time,
    replacement_time,
)
from swarmpy.manager.certificates.status import replace_secret_fix
from swarmpy.manager.policy.drill import is_drill
from swarmpy.manager.policy.routes import ROUTE_TABLES, affects_routes, edge_settings, find_dns_secret, find_secret
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CERTIFICATES, ISSUER_KEYS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.manager.store.watch import Watch, keep_watching
from swarmpy.model.networking.certificate import INTERNAL_ROOT, IssuerKey
from swarmpy.model.networking.route import TlsMode
from swarmpy.security.server_certificates import issue_internal, new_internal_root, parse_bundle
from swarmpy.security.x509 import RootCaKeyPair, validity
from swarmpy.util.aio.stalls import must_finish
from swarmpy.util.clock import WALL_POLL_INTERVAL_S, Clock, wait_with_timeout
from swarmpy.util.ids import RandomBytes

MAX_CONCURRENT_ORDERS: Final = 4
PORT_POLL_S: Final = 1.0
"""How soon a failed ACME order is retried after another program has freed the HTTP port. The site is down until
then."""
BATCH_SIZE: Final = 20
"""The number of certificates that are issued or parsed without yielding, at about a millisecond each."""


class _Attempt(NamedTuple):
    """A running ACME attempt, and the digest of the settings that it uses."""

    settings: str
    task: asyncio.Task[None]


class CertificateLoop:
    """Issues and renews the certificates of routes. A new instance runs each time this manager becomes the leader."""

    def __init__(self, store: Store, clock: Clock, random_bytes: RandomBytes, orders: AcmeOrders) -> None:
        self._store, self._clock, self._random_bytes = store, clock, random_bytes
        self._orders = orders
        self._attempts: dict[str, _Attempt] = {}
        self._renewal_info = RenewalInfoChecker(store, clock, orders)
        self._renewal_check: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._watch_store())
            while True:
                await self._changed.wait()
                self._changed.clear()
                next_at = await self._reconcile(group)
                if next_at is not None:
                    delay_s = min(max(0.0, next_at - self._clock.now()), WALL_POLL_INTERVAL_S)
                    await wait_with_timeout(self._clock, delay_s, self._changed.wait())
                    self._changed.set()

    async def _watch_store(self) -> None:
        await keep_watching("certificates", self._store, self._follow, *ROUTE_TABLES)

    async def _follow(self, watch: Watch) -> None:
        self._changed.set()
        while True:
            if affects_routes(await watch.next()):
                self._changed.set()

    @must_finish
    async def _reconcile(self, group: asyncio.TaskGroup) -> float | None:
        """Start the certificate work that is due.

        Return the Unix time at which more is due, or None if none is expected.
        """
        await self._start_requested_renewals()
        view, now = self._store.view(), self._clock.now()
        needs = HostCertificates(view).needed()
        blocked = self._orders.nodes_without_port() if any(need.tls is TlsMode.ACME for need in needs.values()) else []
        settings = _settings_digest(view, blocked)
        self._cancel_outdated_attempts(needs, settings)
        may_order = not is_drill(view)  # a drill shares the original's DNS zone, ACME account and rate limits
        uses_dns = may_order and self._orders.dns.start_due_work(group, self._changed.set)
        if not needs and not view.all(CERTIFICATES) and not uses_dns:
            return None
        times = {host: due_at(view.get(CERTIFICATES, host), need, settings, now) for host, need in needs.items()}
        due = sorted((host for host, at in times.items() if at <= now), key=times.__getitem__)
        if may_order:
            self._start_attempts(group, [host for host in due if needs[host].tls is TlsMode.ACME], needs, settings)
            self._start_renewal_check(group, needs, now)
        await self._update_unused(needs, now)
        local = [host for host in due if needs[host].tls is not TlsMode.ACME][:BATCH_SIZE]
        if any(need.tls is TlsMode.INTERNAL for need in needs.values()) and not _has_valid_root(view, now):
            await self._store.update(self._create_root)
        await self._store.update_each(local, lambda tx, host: self._issue_locally(tx, host, needs[host], settings))
        awaits_port = blocked and any(row.failure for row in view.all(CERTIFICATES) if row.id in needs)
        return min((now + PORT_POLL_S if awaits_port else math.inf, *(at for at in times.values() if at > now)))

    async def _start_requested_renewals(self) -> None:
        rows = self._store.view().all(CERTIFICATES)
        hosts = [row.id for row in rows if row.renewals_requested > row.renewals_started]
        for host in self._attempts.keys() & hosts:
            self._attempts[host].task.cancel()  # a requested renewal needs a new key, and this attempt has an older one
        await self._store.update_each(hosts, start_requested_renewal)

    def _start_renewal_check(
        self, group: asyncio.TaskGroup, needs: Mapping[str, NeededCertificate], now: float
    ) -> None:
        is_idle = self._renewal_check is None or self._renewal_check.done()
        if is_idle and (rows := self._renewal_info.due_rows(needs, now)):
            self._renewal_check = group.create_task(self._renewal_info.check(rows))

    def _cancel_outdated_attempts(self, needs: Mapping[str, NeededCertificate], settings: str) -> None:
        for host, attempt in self._attempts.items():
            if host not in needs or needs[host].tls is not TlsMode.ACME or attempt.settings != settings:
                attempt.task.cancel()

    def _start_attempts(
        self, group: asyncio.TaskGroup, hosts: Sequence[str], needs: Mapping[str, NeededCertificate], settings: str
    ) -> None:
        self._attempts = {host: attempt for host, attempt in self._attempts.items() if not attempt.task.done()}
        waiting = [host for host in hosts if host not in self._attempts]
        for host in waiting[: MAX_CONCURRENT_ORDERS - len(self._attempts)]:
            acme = acme_settings(self._store.view())
            task = group.create_task(self._orders.attempt(host, needs[host].source, acme, settings))
            task.add_done_callback(lambda _: self._changed.set())
            self._attempts[host] = _Attempt(settings, task)

    async def _update_unused(self, needs: Mapping[str, NeededCertificate], now: float) -> None:
        """Mark the certificates that no route needs as unused, and delete those that are not worth keeping."""
        rows = self._store.view().all(CERTIFICATES)
        obsolete = {row.id for row in obsolete_rows(rows, needs, now)}
        changed = [row.id for row in rows if row.id in obsolete or bool(row.unused_since) == (row.id in needs)]

        def write(tx: Transaction, host: str) -> None:
            if host in obsolete:
                tx.delete(CERTIFICATES, host)
            else:
                update_row(tx, host, unused_since=0.0 if host in needs else now)

        await self._store.update_each(changed, write)

    def _create_root(self, tx: Transaction) -> None:
        """Create the internal root certificate, or sign it again if its dates came from a wrong clock."""
        row = tx.get(ISSUER_KEYS, INTERNAL_ROOT)
        key_pem = b"" if row is None else unseal_key(tx, row.id, row.sealed_key)
        root = new_internal_root(get_cluster(tx).id, self._clock.now(), key_pem)
        if row is None:
            sealed = seal_key(tx, INTERNAL_ROOT, root.key_pem, self._random_bytes)
            tx.create(ISSUER_KEYS, IssuerKey(id=INTERNAL_ROOT, sealed_key=sealed, cert_pem=root.cert_pem))
        elif key_pem:
            tx.update(ISSUER_KEYS, msgspec.structs.replace(row, cert_pem=root.cert_pem))

    def _issue_locally(self, tx: Transaction, host: str, need: NeededCertificate, settings: str) -> None:
        """Store a certificate from the internal CA or from a secret, or store why the secret cannot be used."""
        now = self._clock.now()
        if need.tls is TlsMode.INTERNAL:
            row = tx.get(ISSUER_KEYS, INTERNAL_ROOT)
            assert row is not None, "the root is created first and never deleted"
            issued = issue_internal(RootCaKeyPair(row.cert_pem, unseal_key(tx, row.id, row.sealed_key)), host, now)
            renew_at = renewal_time(issued.expires_at, now)
        else:
            try:
                issued = parse_bundle(read_secret(tx, need.secret_name))
                issued.check_usable(host, now)
            except SwarmError as cause:
                problem = f"secret {need.secret_name}: {cause.message}"
                error = IssuanceError(problem, replace_secret_fix(need.secret_name))
                store_failure(tx, host, need.source, error, settings, now)
                return
            renew_at = replacement_time(issued.valid_from, issued.expires_at)
        store_certificate(tx, host, need.source, issued, renew_at, self._random_bytes)


def _has_valid_root(view: StoreView, now: float) -> bool:
    root = view.get(ISSUER_KEYS, INTERNAL_ROOT)
    return root is not None and not is_from_the_future(root.cert_pem, now) and now < validity(root.cert_pem)[1]


def _settings_digest(view: StoreView, blocked: Sequence[str]) -> str:
    """Return a digest of everything that a user could change to fix a failed ACME order.

    `blocked` lists the nodes that could not open the HTTP port.
    """
    settings = edge_settings(view)
    secrets = (find_secret(view, settings.acme_eab_secret), find_dns_secret(view))
    payloads = [secret and secret.payload for secret in secrets]
    return hashlib.sha256(msgspec.msgpack.encode((settings, *payloads, *blocked))).hexdigest()[:16]
