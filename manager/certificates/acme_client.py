"""A blocking ACME client for HTTP-01 and DNS-01, built on certbot's `acme` library.

The library's own order methods sleep and cannot continue from an order's URL, so this uses its requests and its
signing transport, and takes one step per call. Its classes reject a whole object for a status that they do not list,
such as `expired`, or for a field that we never use, so the structs here (RFC 8555, section 7.1; RFC 9773) replace them.
"""

from __future__ import annotations

import datetime
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from http import HTTPStatus
from typing import Any, Final, TypeVar

import msgspec
import requests
import structlog
from acme import challenges, client, crypto_util, errors, messages
from cryptography import x509
from josepy import b64, json_util, jwa, jwk
from requests.adapters import HTTPAdapter

from swarmpy import __version__
from swarmpy.manager.certificates.acme_api import AcmeSettings, OrderProgress, RenewalWindow
from swarmpy.manager.certificates.errors import IssuanceError
from swarmpy.outbound_http import retry_after_s
from swarmpy.security.tls_client import client_context

log = structlog.get_logger()

T = TypeVar("T")

REQUEST_TIMEOUT_S: Final = 20
MAX_ORDER_PAGES: Final = 20
MAX_ORDERS_SEARCHED: Final = 50

_POINT_DNS: Final = "point the name's A and AAAA records at nodes that serve routes, and open their port 80 to the CA"
_CHECK_ZONE: Final = "check that `--acme-dns-zone` is the public zone of the name, and that its name servers are up"
_CHECK_EMAIL: Final = "have an admin set another address with `swarmpy swarm update --acme-email`"
_OTHER_NAME: Final = "use a public host name that the CA accepts, or `--tls internal` or `--tls secret:NAME`"
_FOLLOW_LINK: Final = (
    "waiting does not help: open the link in the CA's message, and point the name at nodes that serve routes or remove "
    "it from its route"
)
_WAIT: Final = "wait: the order is retried when the CA allows it"
_FIXES: Final[Mapping[str, str]] = {
    "caa": "allow this CA in the domain's CAA records",
    "externalAccountRequired": "have an admin run `swarmpy swarm update` with `--acme-eab-kid` and `--acme-eab-secret`",
    "invalidContact": _CHECK_EMAIL,
    "invalidEmail": _CHECK_EMAIL,
    "rejectedIdentifier": _OTHER_NAME,
    "unsupportedContact": _CHECK_EMAIL,
    "unsupportedIdentifier": _OTHER_NAME,
    "userActionRequired": "open the link in the CA's message, and do what it asks for",
}
_CHECK_SETTINGS: Final = "have an admin check the `--acme-*` settings of `swarmpy swarm update`"
_CHECK_CA: Final = "check that the CA is up and that every manager can reach it; the order is retried automatically"
_UNREACHABLE_CODES: Final = ("connection", "incorrectResponse", "tls", "unauthorized")
_OPEN_STATUSES: Final = ("pending", "processing")


class Problem(msgspec.Struct, frozen=True):
    """An error (RFC 7807). Some CAs send an empty error for a challenge that has not failed."""

    type: str | None = None
    detail: str | None = None
    instance: str | None = None
    subproblems: tuple[Problem, ...] | None = None

    def __bool__(self) -> bool:
        return bool(self.type or self.detail)

    @property
    def code(self) -> str:
        """The last part of the type, such as `rateLimited`."""
        return (self.type or "").rpartition(":")[2]

    def describe(self) -> str:
        text = self.detail or self.type or ""
        causes = [
            subproblem.detail
            for subproblem in self.subproblems or ()
            if subproblem.detail and subproblem.detail not in text
        ]
        link = f" ({self.instance})" if self.code == "userActionRequired" and self.instance else ""
        return ": ".join([text, *causes]) + link


class Identifier(msgspec.Struct, frozen=True):
    value: str


class Order(msgspec.Struct, frozen=True):
    status: str
    identifiers: tuple[Identifier, ...] | None = None
    authorizations: tuple[str, ...] | None = None
    finalize: str | None = None
    certificate: str | None = None
    error: Problem | None = None


class Challenge(msgspec.Struct, frozen=True):
    type: str = ""
    url: str = ""
    token: str = ""
    status: str = "pending"
    error: Problem | None = None


class Authorization(msgspec.Struct, frozen=True):
    status: str
    challenges: tuple[Challenge, ...] | None = None

    @property
    def error(self) -> Problem | None:
        return next((challenge.error for challenge in self.challenges or () if challenge.error), None)


class Window(msgspec.Struct, frozen=True):
    start: datetime.datetime
    end: datetime.datetime


class RenewalInfo(msgspec.Struct, frozen=True, rename="camel"):
    suggested_window: Window


class _NewOrder(messages.NewOrder):
    replaces: str | None = json_util.field("replaces", omitempty=True)


class _TrustAdapter(HTTPAdapter):
    """Verifies servers with the system's roots and those in `ca_pem`, in addition to the roots of `requests`."""

    def __init__(self, ca_pem: str) -> None:
        self._context = client_context()
        if ca_pem:
            self._context.load_verify_locations(cadata=ca_pem)
        super().__init__()

    def build_connection_pool_key_attributes(self, request: Any, verify: Any, cert: Any = None) -> Any:
        host, pool = super().build_connection_pool_key_attributes(request, verify, cert)
        return host, {**pool, "ssl_context": self._context}


class AcmeClient:
    """A blocking client for one ACME account. It fetches nonces as needed, so each attempt can use a new client."""

    def __init__(self, settings: AcmeSettings, account_key_pem: bytes) -> None:
        self._settings = settings
        self._key = jwk.JWKEC.load(account_key_pem)
        self._net = client.ClientNetwork(
            self._key, alg=jwa.ES256, user_agent=f"swarmpy/{__version__}", timeout=REQUEST_TIMEOUT_S
        )
        self._net.session.mount("https://", _TrustAdapter(settings.ca_pem))
        self._net.session.hooks["response"].append(self._record_response)
        self._directory = messages.Directory({})
        self._has_directory = False
        self._account_url = ""
        self._challenge_type = challenges.HTTP01.typ
        self._answered: set[str] = set()
        self._last_response = requests.Response()

    def close(self) -> None:
        self._net.session.close()

    def log_in(self, account_url: str) -> str:
        with self._translating_errors():
            self._load_directory()
            self._account_url = account_url or self._register()
        self._net.account = messages.RegistrationResource(uri=self._account_url, body=messages.Registration())
        return self._account_url

    def _load_directory(self) -> None:
        if not self._has_directory:
            self._directory = client.ClientV2.get_directory(self._settings.directory, self._net)
            self._has_directory = True

    def _register(self) -> str:
        acme = client.ClientV2(self._directory, self._net)
        contact = (f"mailto:{self._settings.email}",)
        try:
            # Look up the account before creating it, because some CAs accept the credentials of an external account
            # binding only once.
            account = acme.query_registration(messages.RegistrationResource(body=messages.Registration()))
        except messages.Error as error:
            if error.code != "accountDoesNotExist":
                raise
            registration = messages.NewRegistration.from_data(
                contact=contact, terms_of_service_agreed=True, external_account_binding=self._account_binding()
            )
            return acme.new_account(registration).uri
        if account.body.contact and account.body.contact != contact:  # some CAs do not store contacts
            # Post the update directly. The library's `update_registration` fails if the CA has returned an external
            # account binding with the account.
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
                    order = self._fetch(url, Order)
                    if order.status in ("pending", "ready") and [
                        identifier.value for identifier in order.identifiers or ()
                    ] == [host]:
                        return url
        except msgspec.DecodeError as error:
            log.info("acme_orders_not_listed", reason=str(error))
        except IssuanceError as error:
            if error.is_transient:
                raise
            # A failure to list the orders must not block new orders.
            log.info("acme_orders_not_listed", reason=error.problem)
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

    def place_order(self, host: str, replaced_pem: bytes) -> str:
        if replaced_pem and self._renewal_info_url and (replaces := certificate_id(replaced_pem)):
            try:
                return self._new_order(host, replaces)
            except IssuanceError as error:
                if error.retry_after_s or not isinstance(error.__cause__, errors.Error):
                    raise
                # The CA may refuse to replace the certificate, for example if an abandoned order already names the
                # certificate, or another account ordered it.
                log.info("acme_replacement_refused", host=host, reason=error.problem)
        return self._new_order(host, None)

    def _new_order(self, host: str, replaces: str | None) -> str:
        order = _NewOrder(
            identifiers=[messages.Identifier(typ=messages.IDENTIFIER_FQDN, value=host)], replaces=replaces
        )
        with self._translating_errors():
            return self._post(self._directory["newOrder"], order).headers["Location"]

    def use_dns_challenge(self, url: str) -> str:
        self._challenge_type = challenges.DNS01.typ
        with self._translating_errors(rejection_ends_order=True):
            order = self._fetch(url, Order)
            for authorization_url in order.authorizations or () if order.status == "pending" else ():
                authorization = self._fetch(authorization_url, Authorization)
                if authorization.status in _OPEN_STATUSES:
                    token = b64.b64decode(self._challenge_of(authorization).token)
                    return challenges.DNS01(token=token).validation(self._key)
        return ""

    def _challenge_of(self, authorization: Authorization) -> Challenge:
        challenge = next(
            (challenge for challenge in authorization.challenges or () if challenge.type == self._challenge_type), None
        )
        if challenge is None:
            problem = f"the CA offers no {self._challenge_type.upper()} challenge for this name"
            raise IssuanceError(problem, _OTHER_NAME, ends_order=True)
        return challenge

    def advance_order(self, url: str, host: str, key_pem: bytes) -> OrderProgress:
        with self._translating_errors(rejection_ends_order=True):
            order = self._fetch(url, Order)
            if order.status == "valid":
                return OrderProgress(chain_pem=self._post(str(order.certificate)).content)
            if order.status == "pending":
                for authorization_url in order.authorizations or ():
                    self._answer_challenge(self._fetch(authorization_url, Authorization))
            elif order.status == "ready":
                csr = x509.load_pem_x509_csr(crypto_util.make_csr(key_pem, [host]))
                self._post(str(order.finalize), messages.CertificateRequest(csr=csr))
            elif order.status != "processing":
                raise self._validation_failure(self._find_cause(order), f"the order is {order.status}")
        return OrderProgress(retry_after_s=self._retry_after_s)

    def _answer_challenge(self, authorization: Authorization) -> None:
        """Ask the CA to validate a challenge, once per attempt.

        Raises IssuanceError if the validation has failed, even if the CA would retry it.
        """
        if authorization.status == "valid":
            return
        if authorization.status not in _OPEN_STATUSES:
            raise self._validation_failure(authorization.error, f"the name's authorization is {authorization.status}")
        challenge = self._challenge_of(authorization)
        # A CA may keep a failed challenge open. Answering it again requests another validation (RFC 8555, 8.2).
        needs_answer = challenge.status == "pending" or (challenge.status == "processing" and challenge.error)
        if needs_answer and challenge.url not in self._answered:
            self._answered.add(challenge.url)
            try:
                # The request body is the same for every challenge type.
                empty = challenges.HTTP01Response(key_authorization="")
                challenge = self._fetch(challenge.url, Challenge, empty)
            except errors.Error as error:
                if not challenge.error or self._is_overloaded:
                    raise
                raise self._validation_failure(challenge.error, "") from error  # the CA refuses to validate again
        if challenge.status == "invalid":
            raise self._validation_failure(challenge.error, "the challenge is invalid")
        if challenge.error and challenge.status in _OPEN_STATUSES:
            raise self._validation_failure(challenge.error, "", is_final=False)

    def _find_cause(self, order: Order) -> Problem | None:
        """Return why an order has failed. The order ends even if its authorizations cannot be read."""
        try:
            causes = (self._fetch(url, Authorization).error for url in order.authorizations or ())
            return next(filter(None, causes), order.error)
        except (errors.Error, requests.RequestException, ValueError) as error:
            log.info("acme_authorization_unreadable", reason=_root_cause(error))
            return order.error

    def renewal_window(self, chain_pem: bytes) -> RenewalWindow | None:
        with self._translating_errors():
            self._load_directory()
            if not self._renewal_info_url or not (name := certificate_id(chain_pem)):
                return None
            try:
                response = self._net.get(f"{self._renewal_info_url}/{name}")
                window = msgspec.json.decode(response.content, type=RenewalInfo).suggested_window
            except (errors.Error, msgspec.DecodeError) as error:
                if self._is_overloaded:
                    raise
                log.info("acme_renewal_info_missing", certificate=name, reason=str(error))
                return None
        start, end = window.start.timestamp(), window.end.timestamp()
        return RenewalWindow(start, end, self._retry_after_s) if start < end else None

    @property
    def _renewal_info_url(self) -> str:
        return str(getattr(self._directory, "renewalInfo", None) or "").rstrip("/")

    def _fetch(self, url: str, kind: type[T], body: Any = None) -> T:
        return msgspec.json.decode(self._post(url, body).content, type=kind)

    def _post(self, url: str, body: Any = None) -> requests.Response:
        """Send a signed request; without a body, a POST-as-GET."""
        return self._net.post(url, body, new_nonce_url=self._directory["newNonce"])

    def _record_response(self, response: requests.Response, **_options: Any) -> None:
        """Keep the response, since the library's exceptions lack its status, its headers and parts of its body."""
        self._last_response = response

    @property
    def _retry_after_s(self) -> float:
        return retry_after_s(self._last_response.headers.get("Retry-After", ""), time.time()) or 0.0

    @property
    def _is_overloaded(self) -> bool:
        return self._last_response.status_code in (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE)

    @contextmanager
    def _translating_errors(self, *, rejection_ends_order: bool = False) -> Iterator[None]:
        try:
            yield
        except requests.exceptions.SSLError as error:
            fix = "for a private CA, have an admin pass its root certificate to `swarmpy swarm update --acme-ca-file`"
            raise IssuanceError(f"TLS to the CA failed: {_root_cause(error)}", fix, is_transient=True) from error
        except (requests.ConnectionError, requests.Timeout) as error:
            problem = f"cannot reach the CA at {self._settings.directory}: {_root_cause(error)}"
            raise IssuanceError(problem, _CHECK_CA, is_transient=True) from error
        except errors.Error as error:
            raise self._response_failure(rejection_ends_order) from error

    def _response_failure(self, rejection_ends_order: bool) -> IssuanceError:
        status, problem = self._last_response.status_code, _parse_problem(self._last_response.content)
        is_limited = status == HTTPStatus.TOO_MANY_REQUESTS or problem.code == "rateLimited"
        is_transient = status >= HTTPStatus.INTERNAL_SERVER_ERROR or problem.code in ("badNonce", "orderNotReady")
        if is_limited:
            # Let's Encrypt reports a name that it has paused as a rate limit; only the link tells the two apart.
            fix = _FOLLOW_LINK if "/unpause" in problem.describe() else _WAIT
        else:
            fix = _FIXES.get(problem.code, _CHECK_CA if is_transient else _CHECK_SETTINGS)
        return IssuanceError(
            f"the CA responded with status {status}: {problem.describe() or 'not an ACME response'}",
            fix,
            is_transient=is_transient,
            retry_after_s=self._retry_after_s if is_limited or self._is_overloaded else 0.0,
            ends_order=rejection_ends_order and not is_transient and not is_limited,
        )

    def _validation_failure(self, cause: Problem | None, state: str, *, is_final: bool = True) -> IssuanceError:
        """Return the error for a failed order. `state` describes the failure if the CA gives no cause."""
        if not cause:
            return IssuanceError(f"{state}, and the CA gives no reason", _CHECK_CA, ends_order=True)
        problem = f"the CA could not validate the name: {cause.describe()}"
        uses_http = self._challenge_type == challenges.HTTP01.typ
        fix = _FIXES.get(cause.code, _POINT_DNS if uses_http else _CHECK_ZONE)
        is_unreachable = uses_http and cause.code in _UNREACHABLE_CODES
        return IssuanceError(
            problem, fix, is_transient=not is_final, ends_order=is_final, is_unreachable=is_unreachable
        )


def _parse_problem(body: bytes) -> Problem:
    try:
        return msgspec.json.decode(body, type=Problem)
    except ValueError:
        return Problem()


def certificate_id(chain_pem: bytes) -> str:
    """Return the name by which a CA knows a certificate (RFC 9773, 4.1), or "" if it has no authority key id."""
    leaf = x509.load_pem_x509_certificate(chain_pem)
    try:
        key_id = leaf.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value.key_identifier
    except x509.ExtensionNotFound:
        return ""
    serial = leaf.serial_number.to_bytes(leaf.serial_number.bit_length() // 8 + 1, signed=True)  # as in DER
    return f"{b64.b64encode(key_id).decode()}.{b64.b64encode(serial).decode()}" if key_id else ""


def _root_cause(error: BaseException) -> str:
    """Return the innermost error's text, without the wrappers of `requests` and `urllib3`."""
    while (inner := error.__cause__ or error.__context__) is not None:
        error = inner
    return str(error) or type(error).__name__
