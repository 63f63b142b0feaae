"""The mail server and the addresses of a receiver that gets its alerts by email."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import quote, unquote, urlsplit

from swarmpy.errors import invalid
from swarmpy.util.addresses import Address, is_ip_address

MAX_RECIPIENTS: Final = 10
MAX_ADDRESS_LENGTH: Final = 254
MAX_CREDENTIAL_BYTES: Final = 512

STARTTLS: Final = "smtp"
IMPLICIT_TLS: Final = "smtps"
UNENCRYPTED: Final = "smtp+plain"
_DEFAULT_PORTS: Final = {STARTTLS: 587, IMPLICIT_TLS: 465, UNENCRYPTED: 25}
_SES_TLS_PORT: Final = 2465

_HOST: Final = r"(?=.{1,253}$)[A-Za-z0-9_-]{1,63}(?:\.[A-Za-z0-9_-]{1,63})*"
_ATOM: Final = r"[A-Za-z0-9!#$%&'*+/=^_`{|}~-]+"  # without "?", since mail programs decode "=?...?="
_ADDRESS: Final = re.compile(rf"{_ATOM}(?:\.{_ATOM})*@{_HOST}")
_NAMED_ADDRESS: Final = re.compile(r"(?P<name>[^<>]*)<(?P<address>[^<>]*)>")


@dataclass(frozen=True, slots=True, repr=False)
class MailServer:
    """An SMTP server and the login for it. `scheme` is `STARTTLS`, `IMPLICIT_TLS` or `UNENCRYPTED`."""

    scheme: str
    host: str
    port: int
    username: str = ""
    password: str = ""

    @property
    def url(self) -> str:
        """The server as a URL, which is sent to the managers and stored. The URL contains the password."""
        login = f"{quote(self.username, safe='')}:{quote(self.password, safe='')}@" if self.username else ""
        return f"{self.scheme}://{login}{Address(self.host, self.port)}"


def parse_mail_server(text: str, username: str = "", password: str = "") -> MailServer:
    """Parse `[SCHEME://][USER:PASSWORD@]HOST[:PORT]`. `username` and `password` replace those in the text.

    Raises:
        SwarmError: INVALID_ARGUMENT. The message does not quote the text, which may contain a password.
    """
    try:
        parts = urlsplit(text if "://" in text else f"{STARTTLS}://{text}")
        host, port = (parts.hostname or "").removesuffix("."), parts.port
        has_only_a_host = not (parts.path.strip("/") or parts.query or parts.fragment) and port != 0
        is_valid = parts.scheme in _DEFAULT_PORTS and has_only_a_host and text.isprintable()
    except ValueError:
        is_valid = False
    if not is_valid or not (is_ip_address(host) or re.fullmatch(_HOST, host)):
        raise invalid(
            "the mail server is not valid: use HOST[:PORT], smtps://HOST[:PORT] or smtp+plain://HOST[:PORT], "
            "and give the login with --smtp-user and --smtp-password"
        )
    username, password = username or unquote(parts.username or ""), password or unquote(parts.password or "")
    server = MailServer(parts.scheme, host, port or _DEFAULT_PORTS[parts.scheme], username, password)
    _check_login(server)
    is_ses_tls = server.port == _SES_TLS_PORT and "://" not in text  # a stored URL keeps its scheme
    is_implicit = server.scheme == STARTTLS and (server.port == _DEFAULT_PORTS[IMPLICIT_TLS] or is_ses_tls)
    return replace(server, scheme=IMPLICIT_TLS) if is_implicit else server


def _check_login(server: MailServer) -> None:
    if bool(server.username) != bool(server.password):
        raise invalid("the mail server's login needs both a user and a password: give --smtp-user and --smtp-password")
    if server.password and server.scheme == UNENCRYPTED:
        raise invalid(f"a password is never sent without TLS: leave out either {UNENCRYPTED}:// or the login")
    for text in (server.username, server.password):
        if not text.isprintable() or len(text.encode()) > MAX_CREDENTIAL_BYTES:
            raise invalid(
                f"the user and the password must each be one line of at most {MAX_CREDENTIAL_BYTES} bytes, without "
                "invisible characters; text that is copied from a web page may contain a no-break space"
            )


def parse_sender(text: str) -> tuple[str, str]:
    """Return the name and the address in `ADDRESS` or `NAME <ADDRESS>`. Raises INVALID_ARGUMENT if it is neither."""
    named = _NAMED_ADDRESS.fullmatch(text) if len(text) <= MAX_ADDRESS_LENGTH else None
    name, address = (named["name"].strip().strip('"'), named["address"]) if named else ("", text)
    if not is_mail_address(address) or not name.isprintable() or "=?" in name:
        raise invalid(f"the sender {text[:80]!r} is not valid: use the form alerts@example.com, or 'NAME <ADDRESS>'")
    return name, address


def check_recipients(recipients: Sequence[str]) -> None:
    """Raise INVALID_ARGUMENT unless there are 1 to `MAX_RECIPIENTS` recipients, each a plain email address."""
    if not 1 <= len(recipients) <= MAX_RECIPIENTS:
        raise invalid(f"an email receiver needs 1 to {MAX_RECIPIENTS} recipients: for more, use a mailing list")
    for address in recipients:
        if not is_mail_address(address):
            raise invalid(f"the recipient {address[:80]!r} is not valid: use an ASCII address such as ops@example.com")


def is_mail_address(text: str) -> bool:
    return len(text) <= MAX_ADDRESS_LENGTH and _ADDRESS.fullmatch(text) is not None
