"""ACME Renewal Information (ARI, RFC 9773): a CA can ask for an early renewal, for example before a revocation."""

from __future__ import annotations

import hashlib
import math
from collections.abc import Mapping, Sequence
from contextlib import aclosing
from functools import partial

import structlog

from swarmpy.manager.certificates.acme_api import RenewalWindow
from swarmpy.manager.certificates.errors import IssuanceError
from swarmpy.manager.certificates.needs import NeededCertificate
from swarmpy.manager.certificates.orders import AcmeOrders, acme_settings
from swarmpy.manager.certificates.rows import update_row
from swarmpy.manager.certificates.schedule import (
    DAY_S,
    HOUR_S,
    latest_renewal_time,
    next_window_check,
    renewal_time_in_window,
)
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CERTIFICATES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.networking.certificate import Certificate
from swarmpy.model.networking.route import TlsMode
from swarmpy.security.x509 import valid_from
from swarmpy.util.clock import Clock

log = structlog.get_logger()


class RenewalInfoChecker:
    """Keeps each ACME certificate's `renew_at` in the window that its CA suggests, during one term.

    The times of the next checks are not stored, so a new leader checks every certificate once.
    """

    def __init__(self, store: Store, clock: Clock, orders: AcmeOrders) -> None:
        self._store, self._clock, self._orders = store, clock, orders
        self._check_at: dict[str, float] = {}

    def due_rows(self, needs: Mapping[str, NeededCertificate], now: float) -> list[Certificate]:
        """Return the certificates to check now, and forget the hosts that have lost their route."""
        latest = now + DAY_S + HOUR_S  # a later check time can only come from a clock that was ahead
        self._check_at = {host: at for host, at in self._check_at.items() if host in needs and at <= latest}
        rows = self._store.view().all(CERTIFICATES)
        return [
            row
            for row in rows
            if (need := needs.get(row.id)) is not None
            and need.tls is TlsMode.ACME
            and row.source == need.source
            and row.chain_pem
            and self._check_at.get(row.id, -math.inf) <= now < row.renew_at
        ]

    async def check(self, rows: Sequence[Certificate]) -> None:
        """Ask the CA about each certificate. A failure leaves the renewal time as it is."""
        self._check_at |= {row.id: self._clock.now() + HOUR_S for row in rows}
        try:
            async with aclosing(self._orders.renewal_windows(acme_settings(self._store.view()), rows)) as windows:
                async for row, window in windows:
                    await self._follow(row, window)
        except IssuanceError as error:
            log.warning("renewal_info_unavailable", reason=error.problem)

    async def _follow(self, row: Certificate, window: RenewalWindow | None) -> None:
        now, start = self._clock.now(), valid_from(row.chain_pem)
        if window is None:
            # A renewal time that was set by a clock that was ahead may leave too little time for retries. Move it up.
            latest = latest_renewal_time(start, row.expires_at)
            renew_at = latest if now < latest < row.renew_at else row.renew_at
            self._check_at[row.id] = now + DAY_S / 4
        else:
            # Derive the position in the renewal window from the certificate, so that repeated checks write nothing.
            fraction = int.from_bytes(hashlib.sha256(row.chain_pem).digest()[:4]) / 2**32
            renew_at = renewal_time_in_window(window, fraction, start, row.expires_at, now)
            self._check_at[row.id] = next_window_check(window, renew_at, now)
        if renew_at != row.renew_at:
            log.info("certificate_renewal_moved", host=row.id, renew_at=renew_at)
            await self._store.update(partial(_move_renewal, checked=row, renew_at=renew_at))


def _move_renewal(tx: Transaction, checked: Certificate, renew_at: float) -> None:
    row = tx.get(CERTIFICATES, checked.id)
    if row is not None and row.chain_pem == checked.chain_pem:
        update_row(tx, row.id, renew_at=renew_at)
