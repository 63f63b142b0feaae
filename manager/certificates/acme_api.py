"""The interface to an ACME CA. It is separate from its implementation, whose libraries are imported only if needed."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Protocol


@dataclass(frozen=True)
class AcmeSettings:
    """The settings for an account at an ACME CA.

    `ca_pem` has extra root certificates for verifying the CA's HTTPS server. `eab_key` is the key for external account
    binding, encoded as base64url.
    """

    directory: str
    email: str
    ca_pem: str = ""
    eab_kid: str = ""
    eab_key: str = field(default="", repr=False)


@dataclass(frozen=True)
class OrderProgress:
    """The certificate chain of a completed order, or else the delay that the CA suggests until the next poll."""

    chain_pem: bytes = b""
    retry_after_s: float = 0.0


@dataclass(frozen=True)
class RenewalWindow:
    """The period in which a CA wants a certificate renewed, in Unix times.

    `retry_after_s` is how long to wait before asking the CA for this period again.
    """

    start: float
    end: float
    retry_after_s: float = 0.0


class AcmeApi(Protocol):
    """One account at one CA. Every method blocks, and only one may run at a time.

    They raise IssuanceError for failures that the protocol defines, and other exceptions for malformed responses.
    """

    def log_in(self, account_url: str) -> str:
        """Return the account's URL. If `account_url` is empty, look up or create the account first."""

    def find_order(self, host: str) -> str:
        """Return the URL of an order for `host` that has not been finalized, or "" if the CA lists none."""

    def place_order(self, host: str, replaced_pem: bytes) -> str:
        """Place an order and return its URL. `replaced_pem` is the current chain from this CA, or empty."""

    def use_dns_challenge(self, url: str) -> str:
        """Answer DNS-01 instead of HTTP-01 from now on. Return the order's TXT value, or "" if it needs none."""

    def advance_order(self, url: str, host: str, key_pem: bytes) -> OrderProgress:
        """Take the next step of an order. The step depends only on the status at the CA, so any manager can take it."""

    def renewal_window(self, chain_pem: bytes) -> RenewalWindow | None:
        """Return when the CA suggests renewing a certificate, or None if it has no suggestion. This needs no login."""

    def close(self) -> None: ...
