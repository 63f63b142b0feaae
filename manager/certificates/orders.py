"""ACME orders, stored step by step so that a new leader continues an order instead of placing another."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import closing
from functools import partial
from typing import Final, Protocol, TypeVar, cast

import msgspec
import structlog

from swarmpy.errors import SwarmError
from swarmpy.manager.certificates.acme_api import AcmeApi, AcmeSettings, RenewalWindow
from swarmpy.manager.certificates.dns_challenges import DnsChallenges
from swarmpy.manager.certificates.dns_provider import DnsRunner, run_in_child
from swarmpy.manager.certificates.errors import IssuanceError
from swarmpy.manager.certificates.needs import acme_directory
from swarmpy.manager.certificates.rows import (
    last_failure,
    read_secret,
    seal_key,
    store_certificate,
    store_failure,
    unseal_key,
    update_row,
)
from swarmpy.manager.certificates.schedule import is_http_fallback_due, renewal_time
from swarmpy.manager.policy.routes import edge_settings
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CERTIFICATES, ISSUER_KEYS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.networking.certificate import (
    ACME_ACCOUNT,
    Certificate,
    ChallengeRecord,
    IssuanceFailure,
    IssuerKey,
    PendingOrder,
)
from swarmpy.model.networking.route_status import EdgeNodeStatus
from swarmpy.security.server_certificates import ServerCertificate, parse_bundle
from swarmpy.security.x509 import new_key_pem
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes

log = structlog.get_logger()

T = TypeVar("T")

CALL_TIMEOUT_S: Final = 90.0
ORDER_TIMEOUT_S: Final = 120.0
"""How long one attempt polls an order. The next attempt continues the same order."""
FIRST_POLL_DELAY_S: Final = 0.25
MAX_POLL_DELAY_S: Final = 5.0
MAX_SUGGESTED_DELAY_S: Final = 20.0
"""The limit on a `Retry-After` for a poll. Some CAs ask for a day, and have the result within a minute."""
SLOW_NODE_TIMEOUT_S: Final = 30.0
"""How long an ACME order waits for every node that serves routes to be ready for the challenge. After that, one ready
node is enough, so that a broken node blocks nothing."""

_RETRIED: Final = "check the CA and `--acme-directory`; the order is retried automatically"
_STILL_OPEN: Final = "wait, and check that the name points at nodes that serve routes, with port 80 open to the CA"


class EdgeNodes(Protocol):
    """The leader's knowledge of the nodes that serve routes."""

    def edge_revision(self) -> int:
        """Return a revision that includes everything in the store now."""

    def edge_nodes(self, revision: int) -> list[EdgeNodeStatus]:
        """Return the status of each node that serves routes and is not down.

        A status has `is_current` set if its node has applied `revision`.
        """


def connect(settings: AcmeSettings, account_key_pem: bytes) -> AcmeApi:
    """Return a client. The first call blocks while it imports the libraries."""
    from swarmpy.manager.certificates.acme_client import AcmeClient

    return AcmeClient(settings, account_key_pem)


def account_thumbprint(account_key_pem: bytes) -> str:
    """Return the base64url JWK thumbprint of an account key. The first call blocks while it imports a library."""
    from josepy import b64, jwk

    return b64.b64encode(jwk.JWKEC.load(account_key_pem).thumbprint()).decode()


class AcmeOrders:
    """Obtains certificates from the configured CA, during one term.

    Args:
        connect: returns a client for an account key; may block.
        run_blocking: runs a function off the event loop, with a timeout in seconds.
    """

    def __init__(
        self,
        store: Store,
        clock: Clock,
        random_bytes: RandomBytes,
        edge: EdgeNodes,
        connect: Callable[[AcmeSettings, bytes], AcmeApi] = connect,
        run_blocking: Callable[[Callable[[], object], float], Awaitable[object]] = run_in_dedicated_thread,
        run_dns: DnsRunner = run_in_child,
    ) -> None:
        self._store, self._clock, self._random_bytes = store, clock, random_bytes
        self._edge, self._connect, self._run_blocking = edge, connect, run_blocking
        self.dns = DnsChallenges(store, clock, run_dns)
        self._account_lock = asyncio.Lock()
        self._account_urls: dict[AcmeSettings, str] = {}

    async def attempt(self, host: str, source: str, settings: AcmeSettings, settings_digest: str) -> None:
        """Try once to get a certificate, and store the outcome. Raises SwarmError only if a store write fails."""
        last = last_failure(self._store.view(), host, source, settings_digest)
        try:
            issued = await self._obtain(host, source, settings, last)
        except IssuanceError as error:
            log.warning("certificate_failed", host=host, reason=error.problem)
            self._account_urls.clear()  # the CA may have lost the account
            now = self._clock.now()
            await self._store.update(
                partial(store_failure, host=host, source=source, error=error, settings=settings_digest, now=now)
            )
            return
        renew_at = renewal_time(issued.expires_at, self._clock.now())
        await self._store.update(lambda tx: store_certificate(tx, host, source, issued, renew_at, self._random_bytes))
        log.info("certificate_issued", host=host, issuer=issued.issuer, expires_at=issued.expires_at)

    async def renewal_windows(
        self, settings: AcmeSettings, rows: Sequence[Certificate]
    ) -> AsyncGenerator[tuple[Certificate, RenewalWindow | None], None]:
        """Yield each certificate with its suggested renewal window. Raises IssuanceError if the CA cannot be asked."""
        with closing(await self._call(self._connect, settings, await self._account_key())) as api:
            for row in rows:
                yield row, await self._call(api.renewal_window, row.chain_pem)

    async def _obtain(
        self, host: str, source: str, settings: AcmeSettings, last: IssuanceFailure | None
    ) -> ServerCertificate:
        """Get a certificate with the DNS-01 challenge.

        Use HTTP-01 if the host cannot use DNS-01, or DNS-01 keeps failing.
        """
        if settings.eab_kid and not settings.eab_key:
            problem = "the secret for the external account binding is missing or empty"
            raise IssuanceError(problem, "put the CA's HMAC key into the secret of `--acme-eab-secret`")
        order = partial(self._run_order, host, source, settings, await self._account_key())
        revision = self._edge.edge_revision()
        try:
            if record_name := await self.dns.locate(host):
                return await order(record_name, last.count if last else 0)
        except IssuanceError as error:
            nodes = self._edge.edge_nodes(revision)
            can_use_http = not host.startswith("*.") and any(node.is_current for node in nodes)
            if not can_use_http or not is_http_fallback_due(last, error, self._clock.now()):
                raise
            log.warning("dns_challenge_failed", host=host, reason=error.problem)
            if error.ends_order:
                await self._store.update(lambda tx: update_row(tx, host, order=None))
            try:
                return await order()
            # HTTP-01 is expected to fail for a private host, so report the DNS-01 error, which the user must fix.
            except IssuanceError as http_error:
                log.info("http_fallback_failed", host=host, reason=http_error.problem)
                raise http_error.reworded(error.problem, error.fix) from http_error
        try:
            return await order()
        except IssuanceError as error:
            self._raise_for_closed_port(error)
            raise

    def nodes_without_port(self) -> list[str]:
        """Return the names of the serving nodes that cannot open the HTTP port, on which a CA expects its challenge."""
        port = edge_settings(self._store.view()).http_port
        return sorted(node.name for node in self._edge.edge_nodes(0) if port in node.closed_ports)

    def _raise_for_closed_port(self, error: IssuanceError) -> None:
        """Raise a more specific error if a node could not open the HTTP port.

        This is not checked before the order, because the program that occupies the port may forward the challenge.
        """
        port = edge_settings(self._store.view()).http_port
        if (names := self.nodes_without_port()) and error.is_unreachable:
            problem = f"port {port} could not be opened on {', '.join(names[:5])}, and {error.problem}"
            fix = "free that port, whose holder `swarmpy route ls` names; the order is then repeated at once"
            raise error.reworded(problem, fix) from error

    async def _run_order(
        self,
        host: str,
        source: str,
        settings: AcmeSettings,
        account_key: bytes,
        record_name: str = "",
        failures: int = 0,
    ) -> ServerCertificate:
        """Place or continue an order: with DNS-01 at `record_name`, or with HTTP-01 if that is empty."""
        if not record_name:
            await self._wait_for_nodes()
        with closing(await self._call(self._connect, settings, account_key)) as api:
            async with self._account_lock:
                self._account_urls = {settings: await self._call(api.log_in, self._account_urls.get(settings, ""))}
            url, key_pem = await self._open_order(api, host, source)
            if record_name and (value := await self._call(api.use_dns_challenge, url)):
                await self.dns.publish(ChallengeRecord(record_name, value, host, url), failures)
            chain_pem = await self._complete_order(api, url, host, key_pem)
        try:
            issued = parse_bundle(chain_pem + b"\n" + key_pem)
            issued.check_usable(host, self._clock.now())
        except SwarmError as error:
            problem = f"the CA returned an unusable certificate: {error.message}"
            raise IssuanceError(problem, "check the CA and the managers' clocks", ends_order=True) from error
        return issued

    async def _account_key(self) -> bytes:
        """Return the account key, creating it on first use. One key serves every CA, so its thumbprint is constant."""
        async with self._account_lock:
            view = self._store.view()
            if (row := view.get(ISSUER_KEYS, ACME_ACCOUNT)) is not None:
                return unseal_key(view, row.id, row.sealed_key)
            key_pem = new_key_pem()
            thumbprint = await self._call(account_thumbprint, key_pem)

            def create(tx: Transaction) -> bytes:
                if (stored := tx.get(ISSUER_KEYS, ACME_ACCOUNT)) is not None:  # stored by a cancelled attempt
                    return unseal_key(tx, stored.id, stored.sealed_key)
                sealed = seal_key(tx, ACME_ACCOUNT, key_pem, self._random_bytes)
                tx.create(ISSUER_KEYS, IssuerKey(id=ACME_ACCOUNT, sealed_key=sealed, thumbprint=thumbprint))
                return key_pem

            return await self._store.update(create)

    async def _wait_for_nodes(self) -> None:
        """Wait until the CA's request would be answered, whichever serving node it reaches."""
        revision, deadline_s = self._edge.edge_revision(), self._clock.monotonic() + SLOW_NODE_TIMEOUT_S
        while True:
            applied = [node.is_current for node in self._edge.edge_nodes(revision)]
            is_late = self._clock.monotonic() >= deadline_s
            if any(applied) and (all(applied) or is_late):
                return
            await self._clock.sleep(1.0 if is_late else 0.1)

    async def _open_order(self, api: AcmeApi, host: str, source: str) -> tuple[str, bytes]:
        """Return the URL and the private key of the host's ACME order. Place a new order if none is open."""
        view = self._store.view()
        row = view.get(CERTIFICATES, host)
        order = row.order if row is not None and row.order is not None and row.order.source == source else None
        if order is None:
            key_pem, url = new_key_pem(), ""

            def begin(tx: Transaction) -> PendingOrder:
                intent = PendingOrder(
                    source=source,
                    sealed_key=seal_key(tx, host, key_pem, self._random_bytes),
                    placed_at=self._clock.now(),
                )
                update_row(tx, host, order=intent)
                return intent

            order = await self._store.update(begin)
        else:
            key_pem = unseal_key(view, host, order.sealed_key)
            url = order.url or await self._call(api.find_order, host)
        if not order.url:
            replaced_pem = row.chain_pem if row is not None and row.source == source else b""
            url = url or await self._call(api.place_order, host, replaced_pem)
            placed = msgspec.structs.replace(order, url=url)
            await self._store.update(lambda tx: update_row(tx, host, order=placed))
        return url, key_pem

    async def _complete_order(self, api: AcmeApi, url: str, host: str, key_pem: bytes) -> bytes:
        deadline_s, delay_s = self._clock.monotonic() + ORDER_TIMEOUT_S, FIRST_POLL_DELAY_S
        while not (progress := await self._call(api.advance_order, url, host, key_pem)).chain_pem:
            wait_s = max(delay_s, min(progress.retry_after_s, MAX_SUGGESTED_DELAY_S))
            if self._clock.monotonic() + wait_s > deadline_s:
                raise IssuanceError("the CA has not completed the order yet", _STILL_OPEN, is_transient=True)
            await self._clock.sleep(wait_s)
            delay_s = min(delay_s * 1.5, MAX_POLL_DELAY_S)
        return progress.chain_pem

    async def _call(self, function: Callable[..., T], *args: object) -> T:
        """Run a blocking call to the CA in a thread. Raises only IssuanceError."""
        try:
            return cast(T, await self._run_blocking(partial(function, *args), CALL_TIMEOUT_S))
        except IssuanceError:
            raise
        except TimeoutError as error:
            problem = f"the CA did not respond within {CALL_TIMEOUT_S:g} s"
            raise IssuanceError(problem, _RETRIED, is_transient=True) from error
        except Exception as error:
            # The library raises almost any exception for a malformed response, which must fail only this order.
            log.warning("acme_call_failed", exc_info=error)
            raise IssuanceError(f"the request to the CA failed: {type(error).__name__}: {error}", _RETRIED) from error


def acme_settings(view: StoreView) -> AcmeSettings:
    edge = edge_settings(view)
    return AcmeSettings(
        directory=acme_directory(edge),
        email=edge.acme_email,
        ca_pem=edge.acme_ca_pem,
        eab_kid=edge.acme_eab_kid,
        eab_key=read_secret(view, edge.acme_eab_secret).decode(errors="replace").strip(),
    )
