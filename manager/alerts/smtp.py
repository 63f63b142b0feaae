"""The SMTP client for email receivers. No error that it raises contains the password."""

from __future__ import annotations

import asyncio
import base64
import contextlib
import io
import itertools
import os
import smtplib
import socket
import ssl
from collections.abc import Sequence
from functools import partial
from typing import Final

from swarmpy.manager.alerts.messages import MailMessage
from swarmpy.manager.alerts.transport import DeliveryError, Endpoint
from swarmpy.model.alerts.mail import (
    IMPLICIT_TLS,
    STARTTLS,
    UNENCRYPTED,
    MailServer,
    is_mail_address,
    parse_mail_server,
)
from swarmpy.model.workload.masking import ValueMasker
from swarmpy.model.workload.task import sanitize_text
from swarmpy.security.tls_client import client_context
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread

CONNECT_TIMEOUT_S: Final = 15.0
SESSION_TIMEOUT_S: Final = 45.0
"""The time limit for sending one email. It is long because mail servers delay their greeting to deter spammers, and
scan a message before they accept it."""
REFUSED_RETRY_S: Final = 300.0
"""The delay after a 5xx reply. Servers ban an address that fails to log in a few times within ten minutes."""
_ADDRESS_TIMEOUT_S: Final = 5.0
_QUIT_TIMEOUT_S: Final = 2.0
_MAX_REPLY_LINES: Final = 1000
_PASSWORDS_DISABLED: Final = "5.7.30 "
"""The status with which Microsoft 365 rejects any login with a password."""
_NO_OAUTH: Final = "it requires OAuth, which is not supported: use a mail service with SMTP keys, a relay or a webhook"
_LOGIN: Final = "the login"


async def send_mail(endpoint: Endpoint, message: MailMessage, timeout_s: float = SESSION_TIMEOUT_S) -> str:
    """Send a message on a new connection, and return a description of the outcome.

    Raises:
        DeliveryError: it was not accepted for all of its recipients.
    """
    server = parse_mail_server(endpoint.url)
    try:
        tls = await asyncio.to_thread(client_context, ca_pem=endpoint.ca_pem or None)
        with await run_in_dedicated_thread(partial(_connect, server), CONNECT_TIMEOUT_S) as connection:
            try:
                session = _Session(server, connection.dup(), tls)
                return await run_in_dedicated_thread(partial(session.deliver, message), timeout_s)
            finally:
                with contextlib.suppress(OSError):  # the server may have reset the connection
                    connection.shutdown(socket.SHUT_RDWR)  # ends the thread after a timeout or a cancellation
    except OSError as error:  # this includes the errors of smtplib and ssl
        raise DeliveryError(_describe_failure(error, server)) from None


def _connect(server: MailServer) -> socket.socket:
    found = socket.getaddrinfo(server.host, server.port, type=socket.SOCK_STREAM)
    errors = []
    for address in alternate_families([str(entry[4][0]) for entry in found]):
        try:
            return socket.create_connection((address, server.port), _ADDRESS_TIMEOUT_S)
        except OSError as error:
            errors.append(error)
    # Prefer a timeout, which suggests a blocked port. Other addresses may fail only because this node has no IPv6.
    raise max(errors, key=lambda error: isinstance(error, TimeoutError))


def alternate_families(addresses: Sequence[str]) -> list[str]:
    """Order addresses so that IPv6 and IPv4 alternate. Some clouds drop mail traffic over only one of them."""
    positions = {False: itertools.count(), True: itertools.count()}
    return sorted(addresses, key=lambda address: next(positions[":" in address]))


class _ReplyReader(io.BufferedReader):
    """A reader that reports EOF after `_MAX_REPLY_LINES`, since smtplib does not limit the number of lines."""

    _lines = 0

    def readline(self, size: int | None = -1, /) -> bytes:
        self._lines += 1
        return super().readline(size) if self._lines <= _MAX_REPLY_LINES else b""


class _Session:
    """One blocking conversation with a server. It closes `connection`, and ends early if that is shut down."""

    def __init__(self, server: MailServer, connection: socket.socket, tls: ssl.SSLContext) -> None:
        self._server, self._connection, self._tls = server, connection, tls
        self._own_name = ehlo_name(socket.gethostname(), connection.getsockname()[0])
        self._smtp = smtplib.SMTP(local_hostname=self._own_name)

    def deliver(self, message: MailMessage) -> str:
        with self._connection, contextlib.closing(self._smtp):
            self._connection.settimeout(None)
            self._open()
            try:
                if self._server.username:
                    self._log_in()
                self._submit(message)
            finally:
                with contextlib.suppress(OSError):  # the outcome is known, whatever the server does now
                    if self._smtp.sock is not None:
                        self._smtp.sock.settimeout(_QUIT_TIMEOUT_S)
                        self._smtp.quit()
        return f"a confirmation for {', '.join(message.recipients)}"

    def _open(self) -> None:
        self._use_connection(with_tls=self._server.scheme == IMPLICIT_TLS)
        self._expect(220, "the connection", self._smtp.getreply())
        self._expect(250, "EHLO", self._smtp.ehlo())
        if self._server.scheme != STARTTLS:
            return
        if not self._smtp.has_extn("starttls"):
            raise DeliveryError(
                "the mail server does not offer STARTTLS, so nothing was sent; use a port with TLS, "
                f"or {UNENCRYPTED}://HOST for a relay on a private network"
            )
        self._expect(220, "STARTTLS", self._smtp.docmd("STARTTLS"))
        self._use_connection(with_tls=True)
        self._expect(250, "EHLO", self._smtp.ehlo())

    def _use_connection(self, *, with_tls: bool) -> None:
        """Give the client a copy of the connection. Any data that it buffered before TLS started is discarded."""
        self._smtp.close()
        copy = self._connection.dup()
        self._smtp.sock = self._tls.wrap_socket(copy, server_hostname=self._server.host) if with_tls else copy
        self._smtp.file = _ReplyReader(self._smtp.sock.makefile("rb", buffering=0))

    def _log_in(self) -> None:
        """Log in with a single attempt.

        `SMTP.login` would try every mechanism, and cannot send a non-ASCII password.
        """
        username, password = self._server.username, self._server.password
        mechanisms = self._smtp.esmtp_features.get("auth", "").upper().split()
        if "PLAIN" in mechanisms:
            reply = self._smtp.docmd("AUTH PLAIN", _base64(_plain_login(self._server)))
        elif "LOGIN" in mechanisms:
            self._expect(334, _LOGIN, self._smtp.docmd("AUTH LOGIN"))
            self._expect(334, _LOGIN, self._smtp.docmd(_base64(username)))
            reply = self._smtp.docmd(_base64(password))
        else:
            hint = _NO_OAUTH if "XOAUTH2" in mechanisms else "a relay may need no login"
            raise DeliveryError(f"the mail server offers neither AUTH PLAIN nor AUTH LOGIN; {hint}")
        self._expect(235, _LOGIN, reply)

    def _submit(self, message: MailMessage) -> None:
        try:
            refused = self._smtp.sendmail(message.sender, message.recipients, message.body)
        except smtplib.SMTPSenderRefused as error:
            raise self._refusal(f"the sender {message.sender}", error.smtp_code, error.smtp_error) from None
        except smtplib.SMTPRecipientsRefused as error:
            refused = error.recipients
        except smtplib.SMTPDataError as error:
            raise self._refusal("the message", error.smtp_code, error.smtp_error, is_about_content=True) from None
        if refused:
            raise self._refusal(f"the mail to {', '.join(refused)}", *next(iter(refused.values())))

    def _expect(self, code: int, what: str, reply: tuple[int, bytes]) -> None:
        if reply[0] != code:
            raise self._refusal(what, *reply)

    def _refusal(self, what: str, code: int, text: bytes | str, *, is_about_content: bool = False) -> DeliveryError:
        if code < 0:
            return DeliveryError(f"the server on port {self._server.port} does not speak SMTP")
        secrets = (self._server.password, _base64(self._server.password), _base64(_plain_login(self._server)))
        reply = sanitize_text(text if isinstance(text, str) else text.decode(errors="replace"))
        hint = f"; {_NO_OAUTH}" if reply.startswith(_PASSWORDS_DISABLED) else ""
        is_final = code >= 500
        verb = "rejected" if is_final else "deferred"
        return DeliveryError(
            f"the mail server {verb} {what}: {code} {ValueMasker(secrets).mask(reply)}{hint}",
            is_permanent=is_final and is_about_content,
            is_about_login=what == _LOGIN,
            retry_after_s=REFUSED_RETRY_S if is_final else 0.0,
        )


def ehlo_name(hostname: str, own_address: str) -> str:
    """Return the name for EHLO: the hostname if it is fully qualified, else the IP address.

    Servers reject other names.
    """
    if "." in hostname and not hostname.startswith("localhost") and is_mail_address(f"root@{hostname}"):
        return hostname
    return f"[IPv6:{own_address}]" if ":" in own_address else f"[{own_address}]"


def _plain_login(server: MailServer) -> str:
    return f"\0{server.username}\0{server.password}"


def _base64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def _describe_failure(error: OSError, server: MailServer) -> str:
    match error:
        case TimeoutError():
            hint = "; for a port with TLS from the start, add smtps://" if server.scheme == STARTTLS else ""
            return (
                f"the mail server timed out on port {server.port}; cloud providers often block ports 25 and 465, "
                "and some also 587, so use another port of your mail provider, such as 2525, or 2587 for Amazon SES, "
                f"or a webhook{hint}"
            )
        case socket.gaierror():
            return "the DNS lookup of the mail server failed"
        case ssl.SSLCertVerificationError():
            return (
                f"the mail server's TLS certificate is not trusted ({error.verify_message}); "
                "use the host name in the certificate, and --ca-file for a private CA"
            )
        case ssl.SSLError():
            hint = "; for a port with STARTTLS, leave out smtps://" if server.scheme == IMPLICIT_TLS else ""
            return f"the TLS handshake with the mail server failed{hint}"
        case smtplib.SMTPException() | OSError(errno=None):
            return "the mail server closed the connection"
    return f"cannot reach the mail server on port {server.port}: {os.strerror(error.errno or 0).lower()}"
