"""A blocking ACME client for HTTP-01, built on certbot's `acme` library.

The library's own order methods sleep and cannot continue from an order's URL, so this uses its messages and its
signing transport, and takes one step per call.
"""

from __future__ import annotations

import email.utils
import ssl
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from http import HTTPStatus
from typing import Any, Final

import requests
import structlog
from acme import challenges, client, crypto_util, errors, messages
from cryptography import x509
from josepy import jwa, jwk
from requests.adapters import HTTPAdapter

from swarmpy import __version__
from swarmpy.manager.certificates.acme_api import AcmeSettings, OrderProgress
from swarmpy.manager.certificates.errors import IssuanceError

log = structlog.get_logger()

REQUEST_TIMEOUT_S: Final = 20
MAX_ORDER_PAGES: Final = 20
MAX_ORDERS_SEARCHED: Final = 50

_POINT_DNS: Final = "point the name's A and AAAA records at nodes that serve routes, and open their port 80 to the CA"
_CHECK_EMAIL: Final = "have an admin set another address with `swarmpy swarm update --acme-email`"
_OTHER_NAME: Final = "use a public host name that the CA accepts, or `--tls internal` or `--tls secret:NAME`"
_FIXES: Final[Mapping[str | None, str]] = {
    "caa": "allow this CA in the domain's CAA records",
    "externalAccountRequired": "have an admin run `swarmpy swarm update` with `--acme-eab-kid` and `--acme-eab-secret`",
    "invalidContact": _CHECK_EMAIL,
    "invalidEmail": _CHECK_EMAIL,
    "rateLimited": "wait: the order is retried when the CA allows it",
    "rejectedIdentifier": _OTHER_NAME,
    "unsupportedContact": _CHECK_EMAIL,
    "unsupportedIdentifier": _OTHER_NAME,
}
_CHECK_SETTINGS: Final = "have an admin check the `--acme-*` settings of `swarmpy swarm update`"
_CHECK_CA: Final = "check that the CA is up and that every manager can reach it; the order is retried automatically"


class _TrustAdapter(HTTPAdapter):
    """Verifies servers with the system's roots and those in `ca_pem`, in addition to the roots of `requests`."""

    def __init__(self, ca_pem: str) -> None:
        self._context = ssl.create_default_context()
        if ca_pem:
            self._context.load_verify_locations(cadata=ca_pem)
        super().__init__()

    def build_connection_pool_key_attributes(self, request: Any, verify: Any, cert: Any = None) -> Any:
        host, pool = super().build_connection_pool_key_attributes(request, verify, cert)
        return host, {**pool, "ssl_context": self._context}


class AcmeClient:
    """Implements `AcmeApi`. Nonces are fetched as needed, so nothing here has to outlive an attempt."""

    def __init__(self, settings: AcmeSettings, account_key_pem: bytes) -> None:
        self._settings = settings
        self._key = jwk.JWKEC.load(account_key_pem)
        self._net = client.ClientNetwork(
            self._key, alg=jwa.ES256, user_agent=f"swarmpy/{__version__}", timeout=REQUEST_TIMEOUT_S
        )
        self._net.session.mount("https://", _TrustAdapter(settings.ca_pem))
        self._net.session.hooks["response"].append(self._record_response)
        self._directory = messages.Directory({})
        self._account_url = ""
        self._answered: set[str] = set()
        self._last_status, self._retry_after_s = 0, 0.0

    def close(self) -> None:
        self._net.session.close()

    def log_in(self, account_url: str) -> str:
        with self._translating_errors():
            self._directory = client.ClientV2.get_directory(self._settings.directory, self._net)
            self._account_url = account_url or self._register()
        self._net.account = messages.RegistrationResource(uri=self._account_url, body=messages.Registration())
        return self._account_url

    def _register(self) -> str:
        acme = client.ClientV2(self._directory, self._net)
        contact = (f"mailto:{self._settings.email}",)
        try:
            # Look first, because some CAs accept the credentials of an external account binding only once.
            account = acme.query_registration(messages.RegistrationResource(body=messages.Registration()))
        except messages.Error as error:
            if error.code != "accountDoesNotExist":
                raise
            registration = messages.NewRegistration.from_data(
                contact=contact, terms_of_service_agreed=True, external_account_binding=self._account_binding()
            )
            return acme.new_account(registration).uri
        if account.body.contact and account.body.contact != contact:  # some CAs do not store contacts
            # Not `update_registration`, which fails on the binding that a CA may have returned with the account.
            self._post(account.uri, messages.UpdateRegistration(contact=contact))
        return account.uri

    def _account_binding(self) -> dict[str, Any] | None:
        kid, key = self._settings.eab_kid, self._settings.eab_key
        if not kid:
            return None
        try:
            return messages.ExternalAccountBinding.from_data(self._key.public_key(), kid, key, self._directory)
        except ValueError as error:
            problem = "the key for the external account binding is not base64url"
            raise IssuanceError(problem, "put the CA's HMAC key into the secret of `--acme-eab-secret`") from error

    def find_order(self, host: str) -> str:
        try:
            with self._translating_errors():
                for url in reversed(self._order_urls()[-MAX_ORDERS_SEARCHED:]):
                    order = messages.Order.from_json(self._post(url).json())
                    is_open = order.status in (messages.STATUS_PENDING, messages.STATUS_READY)
                    if is_open and [one.value for one in order.identifiers] == [host]:
                        return url
        except IssuanceError as error:
            if error.is_transient:
                raise
            log.info("acme_orders_not_listed", reason=error.problem)  # must not prevent a new order forever
        return ""

    def _order_urls(self) -> list[str]:
        urls: list[str] = []
        page = self._post(self._account_url).json().get("orders")
        for _ in range(MAX_ORDER_PAGES):
            if not page:
                break
            response = self._post(page)
            urls += response.json().get("orders") or ()
            page = response.links.get("next", {}).get("url")
        return urls

    def place_order(self, host: str) -> str:
        order = messages.NewOrder(identifiers=[messages.Identifier(typ=messages.IDENTIFIER_FQDN, value=host)])
        with self._translating_errors():
            return self._post(self._directory["newOrder"], order).headers["Location"]

    def advance_order(self, url: str, host: str, key_pem: bytes) -> OrderProgress:
        with self._translating_errors(rejection_ends_order=True):
            order = messages.Order.from_json(self._post(url).json())
            if order.status == messages.STATUS_VALID:
                return OrderProgress(chain_pem=self._post(str(order.certificate)).content)
            if order.status == messages.STATUS_INVALID:
                raise self._order_failure(order)
        with self._translating_errors():
            if order.status == messages.STATUS_PENDING:
                for authorization_url in order.authorizations:
                    self._answer_challenge(self._authorization(authorization_url))
            elif order.status == messages.STATUS_READY:
                csr = x509.load_pem_x509_csr(crypto_util.make_csr(key_pem, [host]))
                self._post(order.finalize, messages.CertificateRequest(csr=csr))
        return OrderProgress(retry_after_s=self._retry_after_s)

    def _authorization(self, url: str) -> messages.Authorization:
        authorization: messages.Authorization = messages.Authorization.from_json(self._post(url).json())
        return authorization

    def _answer_challenge(self, authorization: messages.Authorization) -> None:
        if authorization.status != messages.STATUS_PENDING:
            return
        challenge = next((one for one in authorization.challenges if isinstance(one.chall, challenges.HTTP01)), None)
        if challenge is None:
            raise IssuanceError("the CA offers no HTTP-01 challenge for this name", _OTHER_NAME, ends_order=True)
        if challenge.status == messages.STATUS_PENDING and challenge.uri not in self._answered:
            self._post(challenge.uri, challenge.chall.response(self._key))
            self._answered.add(challenge.uri)

    def _order_failure(self, order: messages.Order) -> IssuanceError:
        attempts = (one for url in order.authorizations for one in self._authorization(url).challenges)
        cause = next((one.error for one in attempts if one.error is not None), order.error)
        if cause is None:
            return IssuanceError("the order expired or was rejected without a reason", _CHECK_CA, ends_order=True)
        problem = f"the CA could not validate the name: {_describe(cause)}"
        return IssuanceError(problem, _FIXES.get(cause.code, _POINT_DNS), ends_order=True)

    def _post(self, url: str, body: Any = None) -> requests.Response:
        """Send a signed request; without a body, a POST-as-GET."""
        return self._net.post(url, body, new_nonce_url=self._directory["newNonce"])

    def _record_response(self, response: requests.Response, **_options: Any) -> None:
        """Keep the status and `Retry-After`, which the library's exceptions do not carry."""
        self._last_status = response.status_code
        self._retry_after_s = parse_retry_after(response.headers.get("Retry-After", ""), time.time())

    @contextmanager
    def _translating_errors(self, *, rejection_ends_order: bool = False) -> Iterator[None]:
        try:
            yield
        except requests.exceptions.SSLError as error:
            fix = "if the CA is private, have an admin pass its root certificate to `swarmpy swarm update --acme-ca`"
            raise IssuanceError(f"TLS to the CA failed: {_root_cause(error)}", fix, is_transient=True) from error
        except (requests.ConnectionError, requests.Timeout) as error:
            problem = f"cannot reach the CA at {self._settings.directory}: {_root_cause(error)}"
            raise IssuanceError(problem, _CHECK_CA, is_transient=True) from error
        except errors.Error as error:
            raise self._response_failure(error, rejection_ends_order) from error

    def _response_failure(self, error: errors.Error, rejection_ends_order: bool) -> IssuanceError:
        status = self._last_status
        code, detail = (error.code, _describe(error)) if isinstance(error, messages.Error) else (None, "")
        is_limited = status == HTTPStatus.TOO_MANY_REQUESTS or code == "rateLimited"
        is_transient = status >= HTTPStatus.INTERNAL_SERVER_ERROR or code in ("badNonce", "orderNotReady")
        fix = _FIXES.get("rateLimited" if is_limited else code, _CHECK_CA if is_transient else _CHECK_SETTINGS)
        return IssuanceError(
            f"the CA responded with status {status}: {detail or 'not an ACME response'}",
            fix,
            is_transient=is_transient,
            retry_after_s=self._retry_after_s,
            ends_order=rejection_ends_order and not is_transient and not is_limited,
        )


def parse_retry_after(header: str, now: float) -> float:
    """Return the delay in a `Retry-After` header, which has seconds or a date; 0 if it is absent or malformed."""
    try:
        if header.isdecimal():
            return float(header)
        return max(0.0, email.utils.parsedate_to_datetime(header).timestamp() - now)
    except (ValueError, OverflowError):
        return 0.0


def _describe(error: messages.Error) -> str:
    return str(error.detail or error.description or error.typ)


def _root_cause(error: BaseException) -> str:
    """Return the innermost error's text, without the wrappers of `requests` and `urllib3`."""
    while (inner := error.__cause__ or error.__context__) is not None:
        error = inner
    return str(error) or type(error).__name__
