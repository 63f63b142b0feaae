"""When a certificate is requested, retried, renewed and deleted. Pure; all times are Unix times."""

from __future__ import annotations

import math
from collections.abc import Collection, Container
from typing import Final

from swarmpy.manager.certificates.acme_api import RenewalWindow
from swarmpy.manager.certificates.errors import IssuanceError
from swarmpy.manager.certificates.needs import ACME_PREFIX, NeededCertificate
from swarmpy.model.networking.certificate import Certificate, IssuanceFailure, PendingOrder
from swarmpy.model.networking.route import TlsMode
from swarmpy.security import x509
from swarmpy.security.server_certificates import CLOCK_SKEW_S
from swarmpy.util.backoff import exponential_s

HOUR_S: Final = 3600.0
DAY_S: Final = 24 * HOUR_S
MIN_RENEWAL_DELAY_S: Final = 5.0
MAX_RETRY_AFTER_S: Final = 7 * DAY_S
"""The longest `Retry-After` that is honored. A later retry time can only come from a wrong clock."""
MAX_RETRY_DELAY_S: Final = 6 * HOUR_S
MAX_ORDER_AGE_S: Final = 4 * HOUR_S
KEEP_UNUSED_S: Final = 30 * DAY_S
MAX_UNUSED: Final = 1000


def due_at(row: Certificate | None, need: NeededCertificate, settings: str, now: float) -> float:
    """Return when to request a host's next certificate: 0 for at once, infinity for never.

    Args:
        settings: a digest of the current settings. Changing the settings ends the back-off after a failure.
    """
    if not need.source:
        return math.inf
    if row is None:
        return 0.0
    due = 0.0
    if row.source == need.source and row.renewals_completed == row.renewals_started:
        due = math.inf if need.tls is TlsMode.SECRET else row.renew_at
        if need.tls is TlsMode.INTERNAL and is_from_the_future(row.chain_pem, now):
            due = 0.0
    failure = row.failure
    if failure is None or failure.source != need.source or failure.settings not in ("", settings):
        return due
    max_delay_s = MAX_RETRY_DELAY_S + CLOCK_SKEW_S if failure.settings else MAX_RETRY_AFTER_S
    return max(due, failure.retry_at) if failure.retry_at <= now + max_delay_s else due


def is_from_the_future(chain_pem: bytes, now: float) -> bool:
    """Return whether a certificate is not yet valid, which means that a clock is wrong or has been."""
    return bool(chain_pem) and now + CLOCK_SKEW_S < x509.valid_from(chain_pem)


def renewal_time(expires_at: float, now: float) -> float:
    """Return the time at which a certificate that was issued just now has a third of its lifetime left."""
    return now + max((expires_at - now) * 2 / 3, MIN_RENEWAL_DELAY_S)


def renewal_time_in_window(
    window: RenewalWindow, fraction: float, valid_from: float, expires_at: float, now: float
) -> float:
    """Return the time at `fraction` of the CA's renewal window, but early enough to allow retries before expiry."""
    suggested = window.start + (window.end - window.start) * fraction
    return max(now, min(suggested, latest_renewal_time(valid_from, expires_at)))


def latest_renewal_time(valid_from: float, expires_at: float) -> float:
    """Return the time that leaves a sixth of a certificate's lifetime for retries."""
    return expires_at - (expires_at - valid_from) / 6


def next_window_check(window: RenewalWindow, renew_at: float, now: float) -> float:
    """Return when to ask the CA again for the renewal window of a host's certificate.

    If the renewal is due before the next check, the check waits until an hour after the renewal. Otherwise a CA that
    wants every certificate renewed at once would get an order per check.
    """
    check_at = now + min(max(window.retry_after_s or 6 * HOUR_S, 60.0), DAY_S)
    return max(check_at, renew_at + HOUR_S) if renew_at <= check_at else check_at


def is_order_stuck(order: PendingOrder, failure: IssuanceFailure, now: float) -> bool:
    """Return whether to give up an order after a failed attempt. A CA may keep a hopeless order open for months."""
    return now - (order.placed_at or failure.since) >= MAX_ORDER_AGE_S


def is_http_fallback_due(last: IssuanceFailure | None, error: IssuanceError, now: float) -> bool:
    """Return whether to try HTTP-01 now that DNS-01 has failed with `error`, after the failure `last`.

    For a private host, HTTP-01 ends in a failed validation, and CAs rate-limit those. So only every third attempt falls
    back. A fallback also ends the order, so a TXT value that may still be propagating gets an hour first.
    """
    if last is None or error.retry_after_s or (last.count + 1) % 3:
        return False
    return not error.is_transient or now - last.since >= HOUR_S


def replacement_time(valid_from: float, expires_at: float) -> float:
    """Return the time from which the user is warned that a certificate from a secret will expire."""
    return expires_at - min(14 * DAY_S, (expires_at - valid_from) / 3)


def retry_delay_s(failures: int, *, is_transient: bool) -> float:
    """Return the delay after a number of consecutive failures.

    Let's Encrypt allows five failed validations per name and hour, and suspends names that fail for weeks.
    """
    if is_transient:
        return exponential_s(failures - 1, base_s=5.0, cap_s=HOUR_S)
    return exponential_s(2 * (failures - 1), base_s=60.0, cap_s=HOUR_S if failures <= 24 else MAX_RETRY_DELAY_S)


def obsolete_rows(rows: Collection[Certificate], needed: Container[str], now: float) -> list[Certificate]:
    """Return the rows to delete.

    CAs limit orders per name, so ACME certificates, orders and back-offs outlive their routes for a while.
    """
    unused = [row for row in rows if row.id not in needed]
    candidates = [row for row in unused if _is_worth_keeping(row, now)]
    candidates.sort(key=lambda row: (bool(row.chain_pem), row.unused_since or now), reverse=True)
    kept = {row.id for row in candidates[:MAX_UNUSED]}
    return [row for row in unused if row.id not in kept]


def _is_worth_keeping(row: Certificate, now: float) -> bool:
    if row.unused_since and now - row.unused_since >= KEEP_UNUSED_S:
        return False
    if row.chain_pem:
        return row.source.startswith(ACME_PREFIX) and now < row.expires_at
    failure = row.failure
    is_backing_off = failure is not None and failure.source.startswith(ACME_PREFIX) and now < failure.retry_at
    return is_backing_off or row.order is not None
